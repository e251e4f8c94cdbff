"""The unmodified official A2A client works with an agent on another node."""

import asyncio
import json
import socket
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator
from typing import Any

import httpx
import jwt
import pytest
from a2a.client import A2ACardResolver
from a2a.types import a2a_pb2 as a2a
from a2a.utils.errors import InvalidParamsError, TaskNotCancelableError, TaskNotFoundError
from a2a.utils.signing import create_signature_verifier
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from akshi_mesh.gateways.a2a.push import _post
from identity.keys import Did
from sandbox.pacing.rate import LoopShare
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.gateways.a2a.sdk_client import (
    BINDINGS,
    Gateway,
    client,
    message,
    receiving,
    signed_in,
)
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def gateway() -> Iterator[Gateway]:
    with world.directory() as parent, receiving() as (port, told):
        receiver = f"http://127.0.0.1:{port}"
        ada = world.node(parent, "ada", world.agent("echo", "echo"))
        config = f'[clients]\nport = 0\npush = ["private {receiver}"]\n'
        bob = world.node(parent, "bob", config)
        with world.running(ada, bob):
            ada.trust(bob, "a2a:echo", address=False)
            bob.trust(ada)
            added = [
                bob.must("client", "add", name, "--allow", "a2a:ada/echo", "--json").objects[0]
                for name in ("editor", "other")
            ]
            (url,) = added[0]["client"]["urls"]
            tokens = [client["token"] for client in added]
            yield Gateway(bob, url, *tokens, receiver, told)


@pytest.mark.parametrize("binding", BINDINGS)
def test_official_client_sends_streams_lists_and_gets_tasks(gateway: Gateway, binding: str) -> None:
    async def use() -> None:
        async with signed_in(gateway.editor) as http:
            config = {"supported_protocol_bindings": [binding], "use_client_preference": True}
            plain = await client(http, gateway.url, streaming=False, **config)
            (sent,) = [event async for event in plain.send_message(message("hello"))]
            assert sent.task.artifacts[0].parts[0].text == "hello"

            streaming = await client(http, gateway.url, **config)
            events = [event async for event in streaming.send_message(message("stream"))]
            assert events[0].WhichOneof("payload") == "task"
            assert events[-2].artifact_update.artifact.parts[0].text == "stream"
            assert events[-1].status_update.status.state == a2a.TaskState.TASK_STATE_COMPLETED

            found = await plain.get_task(a2a.GetTaskRequest(id=sent.task.id, history_length=0))
            assert found == sent.task
            page = await plain.list_tasks(a2a.ListTasksRequest(page_size=1))
            assert [task.id for task in page.tasks] == [events[0].task.id], "newest first"
            page = await plain.list_tasks(a2a.ListTasksRequest(page_token=page.next_page_token))
            assert page.tasks[0].id == sent.task.id
            with pytest.raises(TaskNotCancelableError):
                await plain.cancel_task(a2a.CancelTaskRequest(id=sent.task.id))

    asyncio.run(use())


def test_repeated_message_is_deduplicated_per_client(gateway: Gateway) -> None:
    async def use() -> None:
        same = message("once")
        ids = []
        for token in (gateway.editor, gateway.editor, gateway.other):
            async with signed_in(token) as http:
                plain = await client(http, gateway.url, streaming=False)
                (sent,) = [event async for event in plain.send_message(same)]
                ids.append(sent.task.id)
        assert ids[0] == ids[1] != ids[2]

    asyncio.run(use())


def test_client_cannot_see_tasks_of_another_client(gateway: Gateway) -> None:
    async def use() -> None:
        async with signed_in(gateway.editor) as http:
            plain = await client(http, gateway.url, streaming=False)
            (sent,) = [event async for event in plain.send_message(message("private"))]
        async with signed_in(gateway.other) as http:
            plain = await client(http, gateway.url)
            page = await plain.list_tasks(a2a.ListTasksRequest())
            assert sent.task.id not in [task.id for task in page.tasks]
            for wrong in (sent.task.id, "0" * 64):
                with pytest.raises(TaskNotFoundError):
                    await plain.get_task(a2a.GetTaskRequest(id=wrong))
                with pytest.raises(TaskNotFoundError):
                    await plain.cancel_task(a2a.CancelTaskRequest(id=wrong))

    asyncio.run(use())


def test_push_notification_is_retried_and_delivered(gateway: Gateway) -> None:
    async def use() -> None:
        async with signed_in(gateway.editor) as http:
            login = a2a.AuthenticationInfo(scheme="Bearer", credentials="of mine")
            push = a2a.TaskPushNotificationConfig(
                url=gateway.receiver, token="mine", authentication=login
            )
            plain = await client(
                http, gateway.url, streaming=False, polling=True, push_notification_config=push
            )
            (sent,) = [event async for event in plain.send_message(message("told"))]
            while True:
                headers, body = await asyncio.to_thread(gateway.told.get, timeout=60)
                assert headers["x-a2a-notification-token"] == "mine"
                assert headers["authorization"] == "Bearer of mine"
                if "task" in body:
                    break
            assert body["task"]["id"] == sent.task.id
            assert body["task"]["artifacts"][0]["parts"] == [{"text": "told"}]

    asyncio.run(use())


async def test_push_to_loopback_address_is_not_sent() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        url = Url.parse(f"https://127.0.0.1:{listener.getsockname()[1]}/")
        assert "public" in await _post(url, [], b"", is_private=False, share=LoopShare())
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_push_url_without_https_is_refused(gateway: Gateway) -> None:
    async def use() -> None:
        async with signed_in(gateway.editor) as http:
            plain = await client(http, gateway.url, streaming=False)
            (sent,) = [event async for event in plain.send_message(message("x"))]
            assert sent.task.id
            push = a2a.TaskPushNotificationConfig(url="http://127.0.0.1:1/")
            polling = await client(
                http, gateway.url, streaming=False, polling=True, push_notification_config=push
            )
            with pytest.raises(InvalidParamsError, match="https"):
                _ = [event async for event in polling.send_message(message("y"))]

    asyncio.run(use())


def test_card_is_signed_by_the_node(gateway: Gateway) -> None:
    def key(key_id: str | None, _: str | None) -> Any:
        assert key_id == gateway.node.did
        public = Ed25519PublicKey.from_public_bytes(Did.parse(key_id).public_key)
        return jwt.Key.load(public, "EdDSA")

    async def read() -> a2a.AgentCard:
        async with httpx.AsyncClient(timeout=60) as http:
            return await A2ACardResolver(http, gateway.url).get_agent_card()  # type: ignore[arg-type]

    card = asyncio.run(read())
    verify = create_signature_verifier(key, ["EdDSA"])
    verify(card)
    card.description += "!"
    with pytest.raises(Exception, match="No valid signature"):
        verify(card)


def test_card_signature_covers_served_json(gateway: Gateway) -> None:
    """The SDK drops a card's empty values before verifying it; other verifiers keep some."""
    card = httpx.get(f"{gateway.url}/.well-known/agent-card.json", timeout=60).json()
    line, _ = card.pop("signatures")  # the second omits the fields of version 0.3
    payload = json.dumps(card, sort_keys=True, separators=(",", ":")).encode()
    signed = line["protected"].encode() + b"." + urlsafe_b64encode(payload).rstrip(b"=")
    key = Ed25519PublicKey.from_public_bytes(Did.parse(gateway.node.did).public_key)
    key.verify(urlsafe_b64decode(line["signature"] + "=="), signed)


def test_stream_resumes_after_last_event_id(gateway: Gateway) -> None:
    headers = {"authorization": f"Bearer {gateway.editor}", "a2a-version": "1.0"}
    sent = {"message": {"messageId": "cut", "role": "ROLE_USER", "parts": [{"text": "cut"}]}}

    def events(**more: str) -> list[tuple[str, dict[str, Any]]]:
        url = f"{gateway.url}/message:stream"
        body = httpx.post(url, json=sent, headers=headers | more, timeout=60).text
        found = []
        for block in body.strip().split("\n\n"):
            name, _, data = block.rpartition("data: ")
            found.append((name.removeprefix("id: ").strip(), json.loads(data)))
        return found

    first = events()
    assert "task" in first[0][1]
    artifact, status = events(**{"last-event-id": "an earlier one"})
    assert (set(artifact[1]), set(status[1])) == ({"artifactUpdate"}, {"statusUpdate"})
    assert (artifact[0], status[0]) == ("2", "3")
    assert events(**{"last-event-id": artifact[0]}) == [status]
