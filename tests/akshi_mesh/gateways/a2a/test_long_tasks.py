"""Large and long-running tasks, from unmodified clients to an agent on another node."""

import asyncio
import hashlib
import json
import subprocess
from base64 import b64decode
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest
from a2a.types import a2a_pb2 as a2a

from akshi_mesh.client import ControlError, connect, parts_of
from akshi_mesh.features.task import operations
from sync.storage.database import Database
from tests.akshi_mesh.gateways import stock
from tests.akshi_mesh.gateways.a2a.sdk_client import (
    BINDINGS,
    Gateway,
    client,
    message,
    receiving,
    signed_in,
)
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")

FILE = hashlib.shake_128().digest(5_000_000)


@pytest.fixture(scope="module")
def ada() -> Iterator[Node]:
    source, limits = world.HOSTILE / "mirror.py", "wall_clock_s = 3600"
    config = world.agent("mirror", source, limits=f"{limits}\nworkers = 1")
    config += world.agent("front", source, limits=limits, capabilities=["a2a"], peers=["self/*"])
    with world.directory() as parent, world.running(node := world.node(parent, "ada", config)):
        node.must("task", "send", "self/mirror", "compiled?", "--timeout", "5m")
        yield node


@pytest.fixture(scope="module")
def gateway(ada: Node) -> Iterator[Gateway]:
    with receiving() as (port, told):
        receiver = f"http://127.0.0.1:{port}"
        bob = world.node(
            ada.home.parent, "bob", f'[clients]\nport = 0\npush = ["private {receiver}"]\n'
        )
        with world.running(bob):
            ada.trust(bob, "a2a:*", address=False)
            bob.trust(ada)
            editor, other = added(bob, "editor"), added(bob, "other")
            yield Gateway(
                bob, editor["client"]["urls"][0], editor["token"], other["token"], receiver, told
            )


def added(node: Node, name: str) -> dict[str, Any]:
    options = ("--allow", "a2a:ada/mirror", "--links", "--json")
    return node.must("client", "add", name, *options).objects[0]


def wait_pushed(gateway: Gateway, ids: set[str]) -> None:
    """Wait for the push notifications that report the end of these tasks."""
    while ids:
        _, body = gateway.told.get(timeout=world.WAIT_S)
        ids.discard(body.get("task", {}).get("id"))


@pytest.mark.parametrize("binding", BINDINGS)
def test_python_client_resubscribes_cancels_and_gets_push(gateway: Gateway, binding: str) -> None:
    """The first task occupies the agent until it is cancelled, so the second one waits."""

    async def use() -> str:
        config = {"supported_protocol_bindings": [binding], "use_client_preference": True}
        async with signed_in(gateway.editor) as http:
            agent = await client(http, gateway.url, **config)
            first = agent.send_message(message("wait"))
            waiting = (await anext(first)).task.id
            while not (await anext(first)).status_update.status.HasField("message"):
                pass
            async with signed_in(gateway.editor) as dropped:
                events = (await client(dropped, gateway.url, **config)).send_message(
                    message("second")
                )
                second: str = (await anext(events)).task.id
            resumed = agent.subscribe(a2a.SubscribeToTaskRequest(id=second))
            assert (await anext(resumed)).task.id == second
            push = a2a.TaskPushNotificationConfig(task_id=second, url=gateway.receiver)
            await agent.create_task_push_notification_config(push)
            await agent.cancel_task(a2a.CancelTaskRequest(id=waiting))
            *_, end = [event async for event in first]
            assert end.status_update.status.state == a2a.TASK_STATE_CANCELED
            *_, answer, end = [event async for event in resumed]
            assert answer.artifact_update.artifact.parts[0].text == "second"
            assert end.status_update.status.state == a2a.TASK_STATE_COMPLETED
            return second

    wait_pushed(gateway, {asyncio.run(use())})


if stock.IS_THERE:

    def test_javascript_client_resubscribes_cancels_and_sends_file(gateway: Gateway) -> None:
        done = subprocess.run(
            ["node", "--input-type=module", "-", gateway.url, gateway.editor, gateway.receiver],
            input=(Path(stock.__file__).parent / "js" / "client.mjs").read_text(),
            cwd=stock.FOLDER,
            check=False,
            capture_output=True,
            text=True,
            timeout=2 * world.WAIT_S,
        )
        assert (done.returncode, len(done.stdout.split())) == (0, len(BINDINGS)), done.stderr
        wait_pushed(gateway, set(done.stdout.split()))


def test_large_file_round_trips_and_only_its_client_can_download(gateway: Gateway) -> None:
    async def use() -> None:
        sent, data = message("small"), {"rows": ["ä" * 100] * 1_000}
        sent.message.parts.add(raw=FILE, filename="abc")
        sent.message.parts.add().data.struct_value.update(data)
        async with signed_in(gateway.editor) as http, signed_in(gateway.other) as other:
            agent = await client(http, gateway.url)
            *_, answer, _ = [event async for event in agent.send_message(sent)]
            text, file, rows = answer.artifact_update.artifact.parts
            assert (text.text, file.filename, rows.media_type) == (
                "small",
                "cba",
                "application/json",
            )
            assert (await http.get(file.url)).content == FILE[::-1]
            assert (await http.get(rows.url)).json() == data
            assert (await other.get(file.url)).status_code == 404
            assert (await other.get(file.url, headers={"authorization": ""})).status_code == 401

    asyncio.run(use())


def test_python_library_sends_long_text_and_cannot_use_others_blobs(gateway: Gateway) -> None:
    url, text = gateway.url.partition("/a2a/")[0], "long ä " * 20_000
    with connect(url, token=gateway.editor) as node, connect(url, token=gateway.other) as other:
        assert node.ask("ada/mirror", text) == text
        with pytest.raises(ControlError, match=r"large part .* not found"):
            other.call(operations.send, "ada/mirror", parts=[node.upload(text)])


def test_mcp_client_reads_own_large_parts_in_chunks(gateway: Gateway) -> None:
    url, text, file = gateway.url.partition("/a2a/")[0], "€" * 25_000, FILE[:70_000]

    def use(token: str, tool: str, **arguments: object) -> dict[str, Any]:
        call = {"name": tool, "arguments": arguments}
        body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": call}
        headers = {"authorization": f"Bearer {token}"}
        reply = httpx.post(f"{url}/mcp", json=body, headers=headers, timeout=world.WAIT_S)
        return dict(reply.json()["result"])

    def pieces(part: dict[str, Any], form: str) -> Iterator[str]:
        piece: dict[str, Any] = {"next_offset": 0}
        while (offset := piece.get("next_offset")) is not None:
            read = use(gateway.editor, "read_part", task=task["id"], url=part["url"], offset=offset)
            piece = json.loads(read["content"][0]["text"])
            yield piece[form]

    with connect(url, token=gateway.editor) as node:
        parts = [node.upload(text), node.upload(file)]
        task = node.call(operations.send, "ada/mirror", parts=parts, wait_s=world.WAIT_S)
    assert "read_part" in use(gateway.editor, "get_task", task=task["id"])["content"][0]["text"]
    long, reversed_file = parts_of(task)
    assert "".join(pieces(long, "text")) == text
    assert b"".join(map(b64decode, pieces(reversed_file, "base64"))) == file[::-1]
    assert use(gateway.other, "read_part", task=task["id"], url=long["url"])["isError"]
    with connect(url, token=gateway.editor) as node:
        parts = [{"text": "a"}, {"data": {"beside": "a text"}}]
        task = node.call(operations.send, "ada/mirror", parts=parts, wait_s=world.WAIT_S)
    result = use(gateway.editor, "get_task", task=task["id"])
    assert "beside" in result["content"][1]["text"]
    assert result["structuredContent"] == {"beside": "a text"}


def test_agent_forwards_file_and_task_send_saves_result(gateway: Gateway, tmp_path: Path) -> None:
    # Its reversed name would be a hidden file.
    (path := tmp_path / "crhsab.").write_bytes(FILE[:300_000])
    options = "--file", str(path), "--save", str(tmp_path), "--timeout", "5m"
    gateway.node.must("task", "send", "ada/front", "self/mirror", *options)
    assert (tmp_path / "part-1").read_bytes() == FILE[:300_000][::-1]


def test_file_transfer_survives_kill_of_both_nodes(ada: Node) -> None:
    def pieces() -> int:
        with closing(Database.read_only(str(ada.process.home.database_path))) as database:
            return int(database.value("SELECT count(*) FROM blob_pieces"))

    with world.running(eve := world.node(ada.home.parent, "eve")):
        ada.trust(eve, "a2a:mirror", address=False)
        eve.trust(ada)
        before, address, node = pieces(), ada.address, eve.process.client
        task = node.call(operations.send, "ada/mirror", parts=[node.upload(FILE[:2_000_000])])
        world.wait_until(lambda: pieces() > before, "first piece")
        ada.process.kill()
        eve.process.kill()
        ada.start(listen=address)
        eve.start()
        task = eve.process.client.call(operations.wait, task["id"], wait_s=world.WAIT_S)
        assert eve.process.client.download(task["id"], *parts_of(task)) == FILE[:2_000_000][::-1]
