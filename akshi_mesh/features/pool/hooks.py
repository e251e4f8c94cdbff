"""After `restore`, keep pools and batches from repeating tasks that ran since the backup."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_place_nothing_again)
    hooks.on_loss.append(_doubt_unsent)


def _doubt_unsent(database: Database, _incomplete: frozenset[str] = frozenset()) -> str:
    from sync.tasks.unsent import UnsentTasks

    UnsentTasks(database).discard_open()
    return ""


def _place_nothing_again(database: Database) -> None:
    from akshi_mesh.process.machine_clock import wall_ms
    from sync.tasks.marks import invalidate_marks
    from sync.tasks.placing import end_restored_orders
    from sync.tasks.store import TaskStore

    with database.transaction():
        _doubt_unsent(database)
        end_restored_orders(TaskStore(database), wall_ms())
        invalidate_marks(database)
