"""No secret of the node reaches a messenger."""

import pytest

from akshi_mesh.assistant.channels.outbound import ANSWER_CHARS_MAX
from akshi_mesh.context.posts import OwnerNotice
from akshi_mesh.features.channels.operations import MESSENGERS
from akshi_mesh.features.task.operations import TaskState
from tests.akshi_mesh.assistant.channels.in_memory import SECRET

pytestmark = pytest.mark.parametrize("messenger", MESSENGERS)
TEXT = f"the key is {SECRET}"
SOURCES = {
    "answer": lambda node: node.finish({"text": TEXT}),
    "data": lambda node: node.finish({"data": {"key": SECRET}}),
    "question": lambda node: node.finish(
        final=False, question={"id": "1", "message": {"parts": [{"text": TEXT}]}}
    ),
    "failure": lambda node: node.finish(state=TaskState.FAILED, why=TEXT),
    "post": lambda node: node.post(TEXT),
    "notice": lambda node: node.hooks.notice_sinks[0].put(OwnerNotice("key", TEXT, TEXT)),
    "request": lambda node: node.ask(SECRET),
    "request for the dashboard": lambda node: node.ask(SECRET, capability="spend"),
    "file name": lambda node: node.finish({"raw": "YQ==", "filename": f"{SECRET}.txt"}),
    "long answer": lambda node: node.finish({"text": "a" * ANSWER_CHARS_MAX + TEXT}),
}


def assert_redacted(sent):
    shown = f"{sent['text']} {sent.get('name')} {sent.get('data')}"
    assert "redacted" in shown
    assert SECRET[-12:] not in shown


@pytest.mark.parametrize("source", SOURCES)
async def test_secret_is_redacted(paired, mock_clock, messenger, source):
    async with paired(mock_clock, messenger) as chat:
        chat.owner.send("hello")
        await chat.settle()
        SOURCES[source](chat.node)
        assert_redacted(await chat.reply())


async def test_secret_is_redacted_where_an_answer_is_split(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        chat.owner.send("hello")
        await chat.settle()
        chat.node.finish({"text": SECRET * 300})
        await chat.settle()
        answer = "".join(sent["text"][2:] for sent in chat.owner.received[2:])
        assert answer == "[redacted]" * 300
