"""Anything reported to a client or peer is stored, even if the node dies right after sending."""

import sys
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.task import operations as task_operations
from sync.journal.view import JournalView
from sync.storage.database import Database
from sync.tasks.states import DeliveryStatus
from testnet.processes import agent, mesh_journal
from tests.testnet.pair import Pair, Site, is_linked, resume_what_waits, wait_until

pytestmark = pytest.mark.slow("processes")

DIES_AFTER = Path(__file__).with_name("dies_after.py")
TOGETHER = 6  # tasks at a time, so that they share commits
AFTER = (1, 2, 3, 5, 8, 13, 21)  # the node dies after so many messages
ROUNDS_MAX = 10  # a kill reveals nothing if the next transaction had already started
BURST_S = 300.0
ALL = 10_000


@dataclass
class Burst:
    """API clients that use a node concurrently, and the responses that they received."""

    site: Site
    name: str
    submitted: set[str] = field(default_factory=set)
    cancelled: set[str] = field(default_factory=set)
    ended: set[str] = field(default_factory=set)
    written: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self._programs = [threading.Thread(target=self._task, args=(n,)) for n in range(TOGETHER)]
        self._programs.append(threading.Thread(target=self._note))
        for program in self._programs:
            program.start()

    @property
    def is_over(self) -> bool:
        """All have their answers, or the node is dead."""
        return not any(program.is_alive() for program in self._programs)

    def _task(self, number: int) -> None:
        call = self.site.node.client.call
        try:
            task = call(task_operations.send, "b/scribe", f"{self.name} {number}")
            self.submitted.add(task["id"])
            if number == 0:
                call(task_operations.cancel, task["id"])
                self.cancelled.add(task["id"])
            if call(task_operations.wait, task["id"], wait_s=BURST_S)["final"]:
                self.ended.add(task["id"])
        except Unavailable:
            pass

    def _note(self) -> None:
        try:
            written = self.site.node.client.call(journals.append, "notes", self.name)
            self.written.add(written["id"])
        except Unavailable:
            pass


@dataclass(frozen=True)
class Stored:
    """What a node committed, as the next start will find it."""

    sent: set[str]
    cancelled: set[str]
    ended: set[str]  # sent by the node
    answered: set[str]  # by the peer
    acknowledged: set[str]  # by the peer, according to the node
    received: set[str]
    finished: set[str]  # received by the node
    delivered: set[str]  # finished, and the peer has said that it has the result
    notes: set[str]

    @classmethod
    def of(cls, site: Site) -> Stored:
        database = Database.read_only(str(site.node.home.database_path))

        def ids(table: str, condition: str) -> set[str]:
            found = database.rows(f"SELECT id FROM {table} WHERE {condition}")
            return {row[0].hex() for row in found}

        notes = JournalView(database).read("notes", after="", limit=ALL, now_ms=1 << 42)
        stored = cls(
            sent=ids("tasks_sent", "true"),
            cancelled=ids("tasks_sent", "cancel"),
            ended=ids("tasks_sent", "ended_ms IS NOT NULL"),
            answered=ids("tasks_sent", "answered"),
            acknowledged=ids("tasks_sent", f"counted = {DeliveryStatus.ACKNOWLEDGED:d}"),
            received=ids("tasks_received", "true"),
            finished=ids("tasks_received", "finished_ms IS NOT NULL"),
            delivered=ids("tasks_received", "finished_ms IS NOT NULL AND outbox IS NULL"),
            notes={entry.entry.nonce.hex() for entry in notes},
        )
        database.close()
        return stored


def lost(bursts: Sequence[Burst], pair: Pair) -> dict[str, set[str]]:
    """Return what a node reported to a client or peer but did not store."""
    # A live node keeps responding to clients, so record the responses before reading its store.
    submitted = set[str]().union(*(burst.submitted for burst in bursts))
    cancelled = set[str]().union(*(burst.cancelled for burst in bursts))
    ended = set[str]().union(*(burst.ended for burst in bursts))
    written = set[str]().union(*(burst.written for burst in bursts))
    a, b = Stored.of(pair.a), Stored.of(pair.b)
    told = {
        "submitted": submitted - a.sent,
        "cancelled": cancelled - a.cancelled - a.ended,
        "ended": ended - a.ended,
        "written": written - a.notes,
        "sent to b": b.received - a.sent,
        "acknowledged to b": b.delivered - a.ended,
        "acknowledged to a": a.acknowledged - b.received,
        "answered to a": a.answered - b.finished,
    }
    return {what: ids for what, ids in told.items() if ids}


def _pair(tmp_path: Path, victim: str, *options: str) -> tuple[Pair, Site, Path]:
    scribe = mesh_journal("scribe") + agent("scribe", capabilities=["journal"])
    pair = Pair.create(tmp_path, of_a='[[journals]]\nname = "notes"\n', of_b=scribe)
    site, order = pair.a if victim == "a" else pair.b, tmp_path / "order"
    site.node.command = (sys.executable, str(DIES_AFTER), str(order), *options)
    return pair, site, order


def _kill(pair: Pair, site: Site, order: Path, bursts: list[Burst], after: int) -> None:
    """Run bursts until the node dies, `after` so many messages."""
    draft = order.with_suffix(".new")  # the node must never find the order empty
    draft.write_text(str(after))
    draft.rename(order)
    # The number of messages in a burst depends on how many tasks meet in a commit.
    for _ in range(after):
        bursts.append(Burst(pair.a, f"burst {len(bursts)}"))
        wait_until(lambda: site.node.has_ended or bursts[-1].is_over, BURST_S, "end of the burst")
        if site.node.has_ended:
            break
    wait_until(lambda: site.node.has_ended, BURST_S, "death of the node")
    order.unlink()
    # The other node processes everything that the dead node sent before it sees the link close.
    other = pair.b if site is pair.a else pair.a
    wait_until(lambda: not is_linked(other.node), BURST_S, "end of the link")


def _start_again(pair: Pair, site: Site) -> None:
    site.crash()
    site.start()
    site.wait_ready()
    pair.wait_linked()
    resume_what_waits(pair.b.node)


@pytest.mark.parametrize("victim", ["a", "b"])
def test_reported_state_survives_a_kill_right_after_the_message(
    victim: str, tmp_path: Path
) -> None:
    pair, site, order = _pair(tmp_path, victim)
    bursts: list[Burst] = []
    with pair.running():
        for after in AFTER:
            _kill(pair, site, order, bursts, after)
            assert lost(bursts, pair) == {}
            _start_again(pair, site)
        bursts.append(Burst(pair.a, "last burst"))
        wait_until(lambda: all(burst.is_over for burst in bursts), BURST_S, "all answers")
        assert len(bursts[-1].ended) == TOGETHER


@pytest.mark.job("sim")
@pytest.mark.parametrize("victim", ["a", "b"])
def test_check_detects_a_node_that_responds_before_committing(victim: str, tmp_path: Path) -> None:
    pair, site, order = _pair(tmp_path, victim, "--speaks-early")
    bursts: list[Burst] = []
    with pair.running():
        for after in AFTER * ROUNDS_MAX:
            _kill(pair, site, order, bursts, after)
            if lost(bursts, pair):
                return
            _start_again(pair, site)
    pytest.fail("no death lost anything")
