"""A wrong clock loses no journal entry, or else the node says so."""

import pytest

from akshi_mesh.client import connect
from akshi_mesh.features.journal import operations as journal
from testnet.clock import ShiftedClock
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")

DAY_S = 86_400
CONFIG = """
[[journals]]
name = "safe"
keep = "7d"

[[journals]]
name = "plain"
keep = "7d"
keep_from = "timestamp"
"""


def texts(node: Node, name: str) -> list[str]:
    return [entry["text"] for entry in node.process.client.call(journal.read, name)["entries"]]


def status(node: Node) -> str:
    said = node.must("status")
    return said.out + said.err


def test_entry_with_old_date_is_kept_from_arrival_or_its_deletion_is_reported() -> None:
    with world.directory() as path:
        base, board = (world.node(path, name, CONFIG) for name in ("base", "board"))
        clocks = [ShiftedClock(node.process) for node in (base, board)]
        clocks[1].set_error(-30 * DAY_S)
        with world.running(base, board):
            for name in ("safe", "plain"):
                board.must("journal", "append", name, "reading")
            clocks[1].set_error(0)
            base.trust(board, "journal:safe", "journal:plain", address=False)
            board.trust(base, "journal:safe", "journal:plain")
            world.wait_until(lambda: "up to date" in board.must("peers").out, "the confirmation")
            board.start()
            for clock in clocks:
                clock.shift(6 * DAY_S)
            for node in (base, board):
                world.wait_until(lambda node=node: "keep_from" in status(node), "the report")
                assert "1 entry of 'plain'" in status(node)
                assert (texts(node, "safe"), texts(node, "plain")) == (["reading"], [])
            for clock in clocks:
                clock.shift(2 * DAY_S)
            world.wait_until(lambda: not texts(base, "safe") + texts(board, "safe"), "the expiry")


def test_size_limit_removes_the_oldest_entry_by_date() -> None:
    with world.directory() as path:
        base = world.node(path, "base", '[[journals]]\nname = "log"\nkeep = "8kB"\n')
        board = world.node(path, "board")
        with world.running(base, board):
            board.must("journal", "append", "log", "a" * 5_000)
            base.must("journal", "append", "log", "b" * 5_000)
            base.trust(board, "journal:log", address=False)
            board.trust(base, "journal:log")
            world.wait_until(lambda: len(texts(board, "log")) == 2, "the entry of the base")
            world.wait_until(lambda: "up to date" in board.must("peers").out, "the confirmation")
            world.wait_until(lambda: len(texts(base, "log")) == 1, "the expiry")
            assert texts(base, "log") == ["b" * 5_000]


def test_entry_from_a_fast_clock_is_reported_and_never_becomes_the_latest() -> None:
    with world.directory() as path:
        board = world.node(path, "board")
        clock = ShiftedClock(board.process)
        clock.set_error(3_600)
        with world.running(board), connect(home=board.home) as client:
            client.append("jobs", "started", tag="pump")
            clock.set_error(0)
            client.append("jobs", "done", tag="pump")
            marks = [(entry["text"], entry.get("is_in_future")) for entry in client.read("jobs")]
            assert marks == [("done", None), ("started", True)]
            assert "started [dated in the future]" in board.must("journal", "read", "jobs").out
            with pytest.warns(RuntimeWarning, match="1 entry is dated"):
                assert [entry["text"] for entry in client.read("jobs", latest=True)] == ["done"]
            assert "1 entry of 'jobs'" in status(board)
            clock.shift(7_200)
            assert [entry["text"] for entry in client.read("jobs", latest=True)] == ["done"]
            assert "of 'jobs'" not in status(board)
