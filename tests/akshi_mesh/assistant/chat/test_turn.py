"""The order in which chat displays events that arrive between two polls."""

from types import SimpleNamespace

from akshi_mesh.assistant.chat.confirmations import ConfirmationPrinter
from akshi_mesh.assistant.chat.turn import ChatTurn
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.cli.screen import Screen
from tests.akshi_mesh.features.task.world import TASK_ID, info

REQUEST = {"id": "apr-0001", "name": "self", "task_id": TASK_ID, "answer": None, "answer_state": ""}
REQUEST["chain"] = []


def test_agent_text_is_shown_before_following_approval_request(monkeypatch):
    screen, written = Screen(), []
    for stream in ("sys.stdout", "sys.stderr"):
        monkeypatch.setattr(stream, screen)

    def call(operation, *_, shown=None, **__):
        if operation is approvals.list_:
            written.append("I save it now. ")
            return [REQUEST]
        if operation is tasks.spans:
            return [SimpleNamespace(id=TASK_ID)]
        is_over = REQUEST["id"] in screen.getvalue()
        task = info() if is_over else info("TASK_STATE_WORKING", final=False)
        return {**task, "question": None, "piece": "".join(written)[shown:]}

    session = SimpleNamespace(call=call, as_json=False)
    confirmations = ConfirmationPrinter(session, "self/clerk", is_interactive=False)
    ChatTurn(session, None, info(), confirmations).follow()
    assert screen.getvalue().index("I save it") < screen.getvalue().index(REQUEST["id"])
