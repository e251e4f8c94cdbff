"""With `Plan.consumers`, each node writes readings, consumes all of them, and deletes old ones.

The first node is the base. The others share `READINGS` only with it, and accept all writers. The
progress, the tasks, the pages of `task.entries` and retention are the real code. This module stands
in for `ConsumerRunner`, and for an agent that stores each entry in its database. Its tasks meet
outages, and fail at entries, which are set aside and later retried.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from akshi_mesh.features.consumers.port import ConsumerAdapter
from sync.journal.consumers import Cause, Consumer
from sync.journal.entry import Entry
from sync.keep import Keep
from sync.tasks.events import EndFound
from sync.tasks.messages import Completed, Failed, text_parts
from sync.tasks.sender import NewTask
from testnet.world import stored
from testnet.world.site import BOSS, READINGS, WORKER

if TYPE_CHECKING:
    from testnet.world.process import Process

BATCH = "batch"  # the start of the message IDs of a consumer's tasks
DONE = Completed(text_parts("stored"))
KEEP = Keep(age_ms=15_000)  # shorter than most partitions, so entries arrive expired
ENTRIES_MAX = 8  # so that batches end inside logs
PAUSE_S = 2.0  # Maximum time between polls, and maximum duration of a task.
OFFLINE_PAUSE_S = 100.0  # The same between polls while the whole mesh waits for an hour.


class SimulatedConsumer:
    """The writer, consumer and retention of `READINGS` in one run of a node."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._site = process.site
        self._mesh = process.mesh
        self._consumers = process.mesh.journals.consumers

    def begin(self) -> None:
        """Complete the tasks whose results are only in the agent's database, and start polling."""
        mesh = self._mesh
        for task_id in filter(self._site.committed.__contains__, mesh.tasks.unfinished(WORKER)):
            self._process.world.trace.note(self._site.name, "recovers the result of a batch")
            with mesh.transaction():
                if effects := mesh.tasks.handle(EndFound(task_id, DONE), self._process.now()):
                    mesh.journals.commit_staged(task_id)
                mesh.after_commit(effects)
        self._poll()

    def start(self, task_id: bytes) -> None:
        self._later(partial(self._run, task_id))

    def _later(self, action: Callable[[], None], pause_s: float = PAUSE_S) -> None:
        world = self._process.world
        world.agenda.after(
            world.dice.uniform(0.0, pause_s), partial(world.on, self._process, "", action)
        )

    def _poll(self) -> None:
        world = self._process.world
        if world.agenda.now_s < world.plan.faults_s and world.dice.random() < 0.4:
            self._write(
                f"reading {world.trace.steps} of {self._site.name}, run {self._site.epochs}"
            )
        before = stored.readings(self._site)
        with self._mesh.transaction():
            now_ms = self._process.now().wall_ms
            self._mesh.journals.retention.trim(READINGS, KEEP, now_ms=now_ms, spare_unsynced=True)
            self._submit_batch()
        lost = before - stored.readings(self._site) - self._site.consumed - self._set_aside()
        world.oracle.check(not lost, f"{self._site.name} deleted unhandled entries: {sorted(lost)}")
        is_offline = not self._process.current and world.agenda.now_s > 2 * world.plan.faults_s
        self._later(self._poll, OFFLINE_PAUSE_S if is_offline else PAUSE_S)

    def _set_aside(self) -> set[str]:
        rows = self._site.disk.rows("SELECT data FROM consumer_copies")
        return {Entry.parse(data).text for (data,) in rows}

    def _write(self, text: str) -> None:
        site = self._site
        now = self._process.now()
        author = self._process.dice.choice((site.me, site.agent_keys[BOSS].public_key))
        with self._mesh.transaction():
            self._mesh.journals.append(READINGS, author, tag="", text=text, originator="", now=now)
            self._mesh.after_commit(self._mesh.journals.flush(now))
        site.disk.flush()
        self._process.world.oracle.readings.add(text)

    def _submit_batch(self) -> None:
        site = self._site
        new = Consumer(WORKER, READINGS, site.agent_keys[WORKER].public_key)
        consumer = self._consumers.get(WORKER) or self._consumers.add(new)
        if consumer.task and consumer.batch:
            is_open = not stored.sent(site, consumer.task)[consumer.task].is_ended
            if is_open or stored.received(site, consumer.task) is False:
                return
            causes: tuple[Cause, ...] = ("entry", "entry", "unclear", "outage")
            cause = self._process.dice.choice(causes)
            if self._consumers.may_set_aside(consumer, cause):
                consumer = self._consumers.set_aside(consumer, why="malformed")
            else:
                consumer = self._consumers.fail(consumer, cause)
        elif self._process.dice.random() < 0.3:
            self._consumers.aside.retry_for(WORKER, "new code")
        if ranges := self._consumers.next_batch(consumer, entries_max=ENTRIES_MAX).ranges:
            message_id = f"{BATCH} {self._process.world.trace.steps}"
            order = NewTask(
                peer=site.me, agent=WORKER, parts=text_parts(BATCH), message_id=message_id
            )
            task_id, effects = self._mesh.tasks.submit(order, self._process.now())
            self._consumers.begin(consumer, task_id, ranges)
            self._mesh.after_commit(effects)

    def _run(self, task_id: bytes) -> None:
        """Act as the agent. As on a real node, its database commits before the node's."""
        site = self._site
        adapter = ConsumerAdapter(self._mesh.journals)
        page = adapter.page(task_id, READINGS, 0)
        adapter.note_received(task_id)
        if self._process.dice.random() < 0.2:
            self._process.store_outcome(task_id, Failed("guest-error", "failed"))
            return
        site.disk.flush()
        site.committed.add(task_id)
        for text in json.loads(json.loads(page)["body"])["text"]:
            is_new = text not in site.consumed
            self._process.world.oracle.check(is_new, f"{site.name} handled {text} twice")
            site.consumed.add(text)
        self._process.store_outcome(task_id, DONE)
