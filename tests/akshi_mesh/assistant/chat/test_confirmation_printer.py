"""When the terminal chat prints confirmations, and when it counts as attended."""

from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.chat import confirmations
from akshi_mesh.features.chat.operations import CONFIRM_S
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import Confirmation


@pytest.fixture
def terminal(monkeypatch):
    terminal = SimpleNamespace(now_s=0.0, listed=[], reports=[])

    def call(operation, *arguments):
        if operation is tasks.confirmations:
            return terminal.listed
        return terminal.reports.append(arguments)

    def printer(*, is_interactive=True, as_json=False, is_terminal=True):
        stderr = SimpleNamespace(isatty=lambda: is_terminal)
        monkeypatch.setattr(confirmations, "sys", SimpleNamespace(stderr=stderr))
        session = SimpleNamespace(call=call, as_json=as_json)
        return confirmations.ConfirmationPrinter(session, "self/a", is_interactive=is_interactive)

    monkeypatch.setattr(confirmations, "time", SimpleNamespace(monotonic=lambda: terminal.now_s))
    terminal.printer = printer
    return terminal


@pytest.mark.parametrize(
    "options", [{"is_interactive": False}, {"as_json": True}, {"is_terminal": False}]
)
def test_chat_that_shows_no_confirmations_on_a_terminal_is_not_attended(terminal, options):
    assert terminal.printer().is_attended
    printer = terminal.printer(**options)
    terminal.listed.append(Confirmation(1, "Changed:", lines=("+ eggs",)))
    printer.show("task")
    assert not printer.is_attended
    assert terminal.reports == []


def test_change_waits_for_a_minute(terminal):
    printer = terminal.printer()
    terminal.listed.append(Confirmation(1, "Fact stored:", "likes tea"))
    assert not printer.is_due("task", will_block=True)
    terminal.now_s = CONFIRM_S
    assert printer.is_due("task", will_block=False)


def test_whole_change_is_printed_once_before_a_prompt_and_reported(terminal, capsys):
    printer = terminal.printer()
    terminal.listed.append(Confirmation(2, "Changed:", lines=("+ eggs",), can_undo=True))
    assert not printer.is_due("task", will_block=False)
    assert printer.is_due("task", will_block=True)
    printer.show("task")
    printer.show("task")
    assert capsys.readouterr().err.count("+ eggs") == 1
    assert terminal.reports == [("self/a", "task", 2)]
