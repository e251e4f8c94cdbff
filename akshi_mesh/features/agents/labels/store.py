"""The label tables in node.db.

    task_labels    a task's label and provenance; deleted with the last reference to the task
    store_labels   the label of an agent's journal, database or MCP server

A journal's label is the union of what each agent wrote to it. The agent with the journal's name has
the row (NAME, `journal`). Any other writer has (`journal:NAME`, AGENT), which outlives that agent.

A conversation has no row. Its label is the union of the labels of the tasks in its history.
"""

import json
from collections.abc import Collection, Iterable
from dataclasses import astuple
from typing import Final

from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.labels import DATABASE, JOURNAL, LabelStep, TaskLabel
from sandbox.rules.labels import CLEAN, Label
from sync.journal.tables.pending import has_pending_tables
from sync.journal.view import JournalView
from sync.storage.database import Database
from sync.tasks.fragments import CONVERSATION_TASKS, purge_triggers

_TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS task_labels (
    task_id BLOB PRIMARY KEY,
    label TEXT NOT NULL,  -- JSON: the outside sources, and the private ones
    way TEXT NOT NULL,    -- JSON: its steps
    conversation BLOB     -- its key, once the task has ended with this label
) STRICT, WITHOUT ROWID
""",
    """
CREATE TABLE IF NOT EXISTS store_labels (
    agent TEXT NOT NULL,
    store TEXT NOT NULL,
    label TEXT NOT NULL,
    PRIMARY KEY (agent, store)
) STRICT, WITHOUT ROWID
""",
)
# Must be created after the task tables, which the triggers refer to.
LABELS_SCHEMA: Final = (
    *_TABLES,
    *purge_triggers("task_labels", task_id="task_id", conversation="conversation"),
)


class LabelStore:
    """Stores data-flow labels, which list the untrusted and private sources that data came from.

    Each write joins the open transaction, or starts its own.
    """

    def __init__(self, database: Database) -> None:
        self._db = database
        database.create(_TABLES)

    # --- tasks ------------------------------------------------------------------------------------

    def of_task(self, task_id: bytes) -> TaskLabel | None:
        row = self._db.row("SELECT label, way FROM task_labels WHERE task_id = ?", (task_id,))
        if row is None:
            return None
        provenance = (LabelStep(a, tuple(b), tuple(c), d) for a, b, c, d in json.loads(row[1]))
        return TaskLabel(label_from(row[0]), tuple(provenance))

    def of_sealed(self, task_id: bytes) -> Label | None:
        """Return the label that a task or post has in its conversation, or None if it has none."""
        sql = "SELECT label FROM task_labels WHERE task_id = ? AND conversation NOT NULL"
        text = self._db.value(sql, (task_id,))
        return None if text is None else label_from(text)

    def keep(self, task_id: bytes, state: TaskLabel, *, conversation: bytes | None = None) -> None:
        """Merge `state` into a task's stored data-flow label.

        When the task finishes, pass `conversation`, the key of the conversation that it belongs to.
        """
        old = self.of_task(task_id) or TaskLabel(CLEAN)
        provenance = json.dumps([astuple(step) for step in state.provenance or old.provenance])
        with self._db.joined():
            self._db.execute(
                "INSERT INTO task_labels VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE"
                " SET label = ?2, way = ?3, conversation = coalesce(?4, conversation)",
                (task_id, text_of(old.label | state.label), provenance, conversation),
            )

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Delete the data-flow label of an erased task, because it reveals what the task read."""
        with self._db.joined():
            self._db.execute("DELETE FROM task_labels WHERE task_id = ?", (task_id,))

    def of_conversation(self, key: bytes, *, otherwise: Label) -> Label:
        """Return the union of the data-flow labels of a conversation's tasks.

        A task with no stored label counts as having the label `otherwise`.
        """
        rows = self._db.rows(
            f"SELECT DISTINCT label FROM {CONVERSATION_TASKS} AS message LEFT JOIN task_labels"  # noqa: S608
            " ON task_labels.task_id = message.task_id AND conversation = ?1",
            (key,),
        )
        label = CLEAN
        for (text,) in rows:
            label |= otherwise if text is None else label_from(text)
        return label

    # --- stores -----------------------------------------------------------------------------------

    def of_stores(self, agent: str) -> dict[str, Label]:
        """Return the data-flow labels of an agent's journal, database and MCP servers.

        The keys are `journal`, `database` and `mcp:SERVER`.
        """
        sql = "SELECT store, label FROM store_labels WHERE agent = ? ORDER BY store"
        return {store: label_from(text) for store, text in self._db.rows(sql, (agent,))}

    def of_store(self, agent: str, store: str) -> Label | None:
        """Return the data-flow label of an agent's journal, database or MCP server.

        Return None if no labeled task has used that store.
        """
        sql = "SELECT label FROM store_labels WHERE agent = ? AND store = ?"
        text = self._db.value(sql, (agent, store))
        return None if text is None else label_from(text)

    def mark(self, agent: str, store: str, label: Label) -> None:
        """Merge `label` into the data-flow label of an agent's journal, database or MCP server."""
        old = self.of_store(agent, store)
        if (new := (old or CLEAN) | label) != old:
            self._put(agent, store, new)

    def of_writers(self, journal: str) -> dict[str, Label]:
        """Return the label of what each agent wrote to `journal`."""
        labels = self.of_stores(f"{JOURNAL}:{journal}")
        if (own := self.of_store(journal, JOURNAL)) is not None:
            labels[journal] = labels.get(journal, CLEAN) | own
        return labels

    def keep_for_others(self, agent: str, specs: Iterable[AgentSpec]) -> None:
        """Make the label of an agent's own journal outlive the agent's, if others use it."""
        if (label := self.of_store(agent, JOURNAL)) and other_users(agent, agent, specs):
            self.mark(f"{JOURNAL}:{agent}", agent, label)

    def clear(
        self, agent: str, stores: Iterable[str] = (JOURNAL, DATABASE), *, kept: Iterable[str] = ()
    ) -> None:
        """Reset an agent's data-flow labels, so that its stored data counts as trusted and public.

        This resets the label of each store named in `stores`, such as `journal`, and all other
        labels that the agent's stores have. Those in `kept` stay.
        """
        with self._db.transaction():
            for store in {*stores, *self.of_stores(agent)}.difference(kept):
                self._put(agent, store, CLEAN)

    def purge(self, agent: str) -> None:
        """Delete the data-flow labels of an agent's stored data, leaving its origin unknown."""
        with self._db.joined():
            self._db.execute("DELETE FROM store_labels WHERE agent = ?", (agent,))

    def forget(self, agents: Collection[str]) -> None:
        """Delete the data-flow labels on the journals and databases of `agents`.

        Use this for agents whose writes are not tracked, as their labels would become stale.
        """
        own = "FROM store_labels WHERE store IN (?1, ?2)"
        for (agent,) in self._db.rows(f"SELECT DISTINCT agent {own}", (JOURNAL, DATABASE)):
            if agent in agents:
                with self._db.joined(fsync=True):
                    self._db.execute(f"DELETE {own} AND agent = ?3", (JOURNAL, DATABASE, agent))

    def has_data(self, agent: str, store: str, home: Home) -> bool:
        """Return whether an agent's journal has entries, or whether its database file exists.

        `store` selects which to check. For any other store, the result is False.
        """
        if store == JOURNAL:
            has_run = has_pending_tables(self._db)  # a new home has no journals
            return has_run and bool(JournalView(self._db).authors(agent))
        return store == DATABASE and (home.databases_path / f"{agent}.db").exists()

    def _put(self, agent: str, store: str, label: Label) -> None:
        # Only the journal shares node.db with its label. For other stores, fsync first, so that a
        # power loss cannot leave data without its label.
        with self._db.joined(fsync=store != JOURNAL and label != CLEAN):
            row = (agent, store, text_of(label))
            self._db.execute("REPLACE INTO store_labels VALUES (?, ?, ?)", row)


def other_users(journal: str, agent: str, specs: Iterable[AgentSpec]) -> list[str]:
    """Return the agents besides `agent` that may read `journal`."""
    return [spec.name for spec in specs if spec.name != agent and spec.may_read_journal(journal)]


def copy_store_labels(database: Database, copy: Database) -> None:
    """Merge the data-flow labels of agents' stored data from `database` into its backup `copy`."""
    if database.has_table("store_labels"):
        for agent, store, text in database.rows("SELECT agent, store, label FROM store_labels"):
            LabelStore(copy).mark(agent, store, label_from(text))


def text_of(label: Label) -> str:
    return json.dumps([sorted(label.outside), sorted(label.private), *sorted(label.narrowed)])


def label_from(text: str) -> Label:
    outside, private, *narrowed = json.loads(text)
    return Label(frozenset(outside), frozenset(private), narrowed=frozenset(map(tuple, narrowed)))
