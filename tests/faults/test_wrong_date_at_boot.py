"""A node that boots with a wrong date loses nothing, and says what the date holds back."""

import pytest

from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from testnet.clock import ShiftedClock
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("extended")

DAY_S = 86_400
DAY_MS = DAY_S * 1_000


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


@pytest.mark.job("processes")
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


def link(board):
    board.base.must("agents", "add", str(board.echo))
    board.base.trust(board.node, "a2a:echo", address=False)
    board.node.trust(board.base)


@pytest.mark.parametrize(("error_s", "way"), [(-DAY_S, "behind"), (600, "ahead")])
def test_task_sent_with_a_wrong_date_fails_once_it_is_corrected(board, error_s, way):
    link(board)
    board.boot(error_s)
    wait_until(lambda: board.call(node_api.peers)[0]["clock_ahead_ms"], "link")
    task = board.call(tasks.send, "base/echo", "hello")["id"]
    wait_until(lambda: board.base.process.client.call(node_api.status)["refusals"], "refusal")
    board.clock.set_error(0)
    ended = board.call(tasks.wait, task, wait_s=world.WAIT_S)
    assert ended["state"] == "TASK_STATE_FAILED"
    assert f"clock was {way}; send it again" in str(ended)
    assert board.base.type("task", "get", task).code != 0
    assert board.node.ask("base/echo", "hello")["text"] == "hello"


def test_peers_says_what_different_clocks_hold_back(board):
    link(board)
    board.boot(600)
    wait_until(lambda: board.call(node_api.peers)[0]["condition"] == "blocked", "link")
    for node, words in (
        (board.node, "tasks and results for it"),
        (board.base, "its tasks and results"),
    ):
        shown = repr(node.must("peers"))
        assert "nothing gets through" not in shown
        assert "journals sync" in shown
        assert words in shown


def test_waiting_tasks_survive_boots_with_a_future_and_an_old_date(board):
    node = board.node
    board.echo.write_text(
        "import akshi\n\ndef answer(task):\n    return akshi.task.ask('?').text\n"
    )
    node.must("agents", "add", str(board.echo))
    board.base.trust(node, address=False)
    node.trust(board.base, "a2a:echo")
    node.must("trust", "add", board.base.did, "--until", "14d")
    calls = {"self/echo": board.call, "board/echo": board.base.process.client.call}
    sent = {call(tasks.send, target, "hello")["id"]: call for target, call in calls.items()}

    def states():
        return {board.call(tasks.get, task)["state"] for task in sent}

    for task, call in sent.items():
        wait_until(lambda: "INPUT_REQUIRED" in call(tasks.get, task)["state"], "question")  # noqa: B023
    for days, way in ((-30, "behind"), (800, "ahead")):
        board.boot(days * DAY_S)
        board.clock.set_error(days * DAY_S + 120)  # its warning proves that the timers have run
        board.warns("2 minutes behind")
        board.clock.set_error(0)
        board.warns(f"days {way}")
        assert states() == {"TASK_STATE_INPUT_REQUIRED"}, way


@pytest.mark.parametrize("by_reboot", [False, True])
def test_result_and_conversation_from_an_old_date_get_the_corrected_date(board, by_reboot):
    board.node.must("agents", "add", str(board.echo))
    board.boot(-200 * DAY_S)
    task = board.call(tasks.send, "self/echo", "hello", context_id="talk")["id"]
    assert board.call(tasks.wait, task, wait_s=60)["text"] == "hello"
    if by_reboot:
        board.boot(0)
    else:
        board.clock.set_error(0)
        board.warns("200 days behind")
    board.node.ask("self/echo", "stores the corrected time")
    board.boot(0)  # this start deletes what is too old
    board.node.ask("self/echo", "later")
    assert board.call(tasks.get, task)["text"] == "hello"
    assert "talk" in repr(board.node.must("task", "conversations"))
