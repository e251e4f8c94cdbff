"""Read effects, tasks and logs directly from the databases, without the engines."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from sync.journal.entry import Entry, EntryPlace
from sync.tasks.states import DeliveryStatus
from sync.tasks.views import TaskView
from testnet.world.site import JOURNALS, READINGS, Site

LogFact = tuple[str, bytes, bytes, int, int, bytes, int | None]


@dataclass(frozen=True, slots=True)
class AuthoredEntry:
    """A stored journal entry, with its author and the task that wrote it."""

    journal: str
    author: bytes
    text: str
    task_id: bytes | None


def entries(site: Site, journals: tuple[str, ...] = JOURNALS) -> Iterator[AuthoredEntry]:
    """Yield all visible journal entries on a simulated node, ordered by journal and time."""
    rows = site.disk.execute(
        "SELECT n.name, l.author, e.data FROM journal_entries e"
        " JOIN journal_logs l ON l.id = e.log JOIN journal_names n ON n.id = e.journal"
        " WHERE e.seq < l.visible ORDER BY n.name, e.time, l.author, l.epoch, e.seq"
    )
    for journal, author, data in rows:
        if journal in journals:
            entry = Entry.parse(data)
            yield AuthoredEntry(journal, author, entry.text, entry.task_id)


def by_place(site: Site, journal: str) -> dict[EntryPlace, bytes]:
    rows = site.disk.rows(
        "SELECT key, seq, data FROM journal_entries e JOIN journal_logs l ON l.id = e.log"
        " WHERE e.journal = (SELECT id FROM journal_names WHERE name = ?)",
        (journal,),
    )
    return {EntryPlace(key, seq): data for key, seq, data in rows}


def readings(site: Site) -> set[str]:
    return {entry.text for entry in entries(site, (READINGS,))}


def effects(site: Site) -> Counter[str]:
    """Count the journal entries that a simulated node wrote, by text, including unsigned ones."""
    own = set(site.keys())
    found = Counter(entry.text for entry in entries(site) if entry.author in own)
    for author, data in site.disk.rows("SELECT author, data FROM journal_unsealed"):
        if author in own:
            found[Entry.parse(data).text] += 1
    return found


def logs(site: Site, journals: tuple[str, ...] = JOURNALS) -> list[LogFact]:
    """Return the size, root hash and state of each log in a simulated node's shared journals.

    Nodes with equal results have the same entries.
    """
    rows = site.disk.rows(
        "SELECT n.name, l.author, l.epoch, l.size, l.visible, l.root, l.frozen_at"
        " FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
        " ORDER BY n.name, l.author, l.epoch"
    )
    return [row for row in rows if row[0] in journals]


@dataclass(frozen=True, slots=True)
class Sent:
    """A sent task, as stored in its sender's database."""

    peer: bytes
    status: DeliveryStatus
    is_ended: bool
    is_answered: bool  # the result comes from the peer itself


def sent(site: Site, task_id: bytes | None = None) -> dict[bytes, Sent]:
    """Return all tasks that the simulated node `site` sent, or only the one with `task_id`."""
    rows = site.disk.rows(
        "SELECT id, peer, counted, ended_ms, answered FROM tasks_sent WHERE ?1 IS NULL OR id = ?1",
        (task_id,),
    )
    return {
        id: Sent(peer, DeliveryStatus(status), ended is not None, bool(answered))
        for id, peer, status, ended, answered in rows
    }


def received(site: Site, task_id: bytes) -> bool | None:
    """Return whether a task that the simulated node received has finished, or None if unknown."""
    row = site.disk.row("SELECT finished_ms FROM tasks_received WHERE id = ?", (task_id,))
    return None if row is None else row[0] is not None


def message_id(site: Site, task_id: bytes) -> str:
    """Return the message ID of a task that the simulated node received."""
    return str(site.disk.value("SELECT message_id FROM tasks_received WHERE id = ?", (task_id,)))


def arrived_ms(site: Site, task_id: bytes) -> int:
    """Return when the simulated node received a task."""
    return int(site.disk.value("SELECT created_ms FROM tasks_received WHERE id = ?", (task_id,)))


def is_cancelled(site: Site, task_id: bytes) -> bool:
    """Return whether a received task's cancellation has arrived, or its cleanup has begun."""
    return bool(site.disk.value("SELECT cancel FROM tasks_received WHERE id = ?", (task_id,)))


def is_paused(site: Site, task_id: bytes) -> bool:
    return bool(
        site.disk.value("SELECT held <> '' FROM tasks_running WHERE task_id = ?", (task_id,))
    )


def made(site: Site) -> list[tuple[bytes, int, bytes]]:
    """Return (parent task, host call number, subtask) for each subtask of a simulated node."""
    rows = site.disk.rows(
        "SELECT origin_task, origin_call, id FROM tasks_sent WHERE origin_task IS NOT NULL"
    )
    return [(task, call, id) for task, call, id in rows]


def view(site: Site, task_id: bytes) -> TaskView:
    """Return a sent task as its sender sees it."""
    assert site.process is not None, "the node must be running"
    return site.process.mesh.tasks.views.get(task_id, "sent")


def leftovers(site: Site) -> dict[str, int]:
    """Count the rows in the tables that should be empty once a simulated node's work is done."""
    tables = ("tasks_outbox", "task_calls", "journal_staged", "journal_unsealed")
    counts = {
        table: int(site.disk.value(f"SELECT count(*) FROM {table}"))  # noqa: S608 - constants
        for table in tables
    }
    return {table: count for table, count in counts.items() if count}


def orphans(site: Site) -> dict[str, int]:
    """Count, per table, a simulated node's temporary rows whose task is finished or missing."""
    queries = {
        "task_calls": "SELECT count(*) FROM task_calls WHERE task_id NOT IN"
        " (SELECT id FROM tasks_received WHERE finished_ms IS NULL)",
        "journal_staged": "SELECT count(*) FROM journal_staged WHERE task NOT IN"
        " (SELECT id FROM tasks_received WHERE finished_ms IS NULL)",
        "task_questions": "SELECT count(*) FROM task_questions WHERE side = 1 AND task_id NOT IN"
        " (SELECT id FROM tasks_received WHERE finished_ms IS NULL)",
        "tasks_outbox": "SELECT count(*) FROM tasks_outbox WHERE kind = 'task' AND task_id NOT IN"
        " (SELECT id FROM tasks_sent WHERE ended_ms IS NULL)",
    }
    counts = {name: int(site.disk.value(sql)) for name, sql in queries.items()}
    return {name: count for name, count in counts.items() if count}
