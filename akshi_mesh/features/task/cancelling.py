"""Decide whether `task cancel` lets a task clean up. Spec: docs/spec/cleanup.md."""

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import Caller
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.tasks.receiver import BY_OWNER, BY_SENDER
from sync.tasks.views import TaskView


def cancel_task(
    mesh: SyncEngine, view: TaskView, now: Moment, *, caller: Caller, skips_cleanup: bool
) -> None:
    """Cancel a task that `caller` may see. Only the owner of its agent may skip the cleanup."""
    tasks = mesh.tasks
    is_owner = caller.client is None
    if skips_cleanup and not (is_owner and (view.role != "sent" or view.peer == mesh.me)):
        raise Denied(
            "nothing was cancelled: only the owner of the agent's node can skip a task's cleanup",
            hint=f"akshi-node task cancel {view.id.hex()[:8]}",
        )
    # A paused task would only clean up when it is resumed.
    is_aborted = skips_cleanup or (is_owner and tasks.views.paused(view.id) is not None)
    with mesh.transaction():
        if is_aborted:
            effects = tasks.abort(view.id, BY_SENDER if view.role == "sent" else BY_OWNER, now)
        elif (received := tasks.views.of_own_device(view.id)) is not None:
            effects = tasks.receiver.cancel_here(received, now)
        else:
            effects = tasks.cancel(view.id, now)
        mesh.after_commit(effects)
