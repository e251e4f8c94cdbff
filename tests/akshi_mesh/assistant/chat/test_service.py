"""What a chat command does if the agent's device is old, silent or answers badly."""

import json
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import PeerSilent
from akshi_mesh.assistant.chat.service import REPLY_BYTES_MAX, ChatService
from tests.sync.engine_node import ALICE, BOB


@pytest.fixture
def ask():
    """Return a function that sends /model to a device, which sends `response` unless it is None."""

    async def ask(response, *, argument=""):
        async def open_stream(*_):
            ours, theirs = trio.testing.memory_stream_pair()
            if response is not None:
                await theirs.send_all(response)
                await theirs.send_eof()
            return ours

        node = SimpleNamespace(
            me=ALICE.public_key,
            find_agent=lambda _target: f"{BOB.did}/assistant",
            name_of=lambda _key: "server",
            trust=SimpleNamespace(is_own_device=lambda _key: True),
            links=SimpleNamespace(streams=SimpleNamespace(open=open_stream)),
        )
        service = ChatService(node)
        return await service.command("server/assistant", "model", argument, is_trusted=True)

    return ask


def encoded(text):
    return json.dumps({"text": text, "hint": "", "is_error": False}).encode()


@pytest.mark.parametrize(
    "response",
    [b"", b"\xff", b'{"text": 1}', b"[" * 50_000, encoded("x" * REPLY_BYTES_MAX)],
    ids=["empty", "binary", "wrong type", "deep", "long"],
)
async def test_malformed_answer_is_reported(ask, response):
    with pytest.raises(PeerSilent, match="malformed"):
        await ask(response)


async def test_unanswered_change_may_have_happened(ask, autojump_clock):
    with pytest.raises(PeerSilent, match="may still have made the change"):
        await ask(None, argument="large")
