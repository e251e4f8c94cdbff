"""A node that boots with a wrong date loses nothing, and says what the date holds back."""

import time

import pytest

from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.trust import operations as trust
from testnet.clock import ShiftedClock
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

DAY_S = 86_400
DAY_MS = DAY_S * 1_000


def wait_until(condition, what):
    deadline = time.monotonic() + 15
    while not condition():
        assert time.monotonic() < deadline, what
        time.sleep(0.05)


class Board:
    def __init__(self, directory):
        self.node = world.node(directory, "board", "[clients]\nport = 0\n")
        self.base = world.node(directory, "base")
        self.clock = ShiftedClock(self.node.process)
        self.echo = directory / "echo.py"
        self.echo.write_text("def answer(task):\n    return task.text\n")

    def call(self, *args, **options):
        return self.node.process.client.call(*args, **options)

    def boot(self, error_s):
        self.node.process.stop()
        self.clock.set_error(error_s)
        self.node.start()

    def warns(self, words):
        wait_until(lambda: words in str(self.call(node_api.status)["warnings"]), "warning")

    def ends(self):
        return [self.call(listing)[0].until_ms for listing in (trust.list_, clients.list_)]


@pytest.fixture
def board():
    with world.directory() as directory:
        board = Board(directory)
        with world.running(board.node, board.base):
            yield board


def test_trust_and_token_keep_their_dates(board):
    board.node.must("trust", "add", board.base.did, "--until", "14d")
    board.node.must("client", "add", "app", "--allow", "a2a:*", "--until", "14d")
    ends = board.ends()
    board.boot(-30 * DAY_S)
    board.warns("30 days earlier than when the node last ran")
    assert board.ends() == ends
    board.clock.set_error(0)
    board.warns("30 days behind")
    assert board.ends() == ends

    for correct in (board.clock.set_error, board.boot):
        board.boot(-30 * DAY_S)
        board.warns("30 days earlier")
        board.clock.shift(DAY_S)
        wait_until(lambda: max(board.ends()) < min(ends) - 29 * DAY_MS, "limit to the period")
        correct(0)
        wait_until(lambda: board.ends() == ends, "return of the dates")
