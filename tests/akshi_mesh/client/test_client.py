"""The Python client, local and remote, on each event loop and under connection failures.

It sends the token only to the same user's processes, and backs off from a failing node.
"""

import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest
from opentelemetry import trace

from akshi_mesh.api.errors import BadToken, Denied, NotFound
from akshi_mesh.client import Client, NoNode, connect
from akshi_mesh.client.requests import AGAIN_S
from akshi_mesh.errors import UsageError
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from identity.keys import SigningKey
from tests import machines
from tests.akshi_mesh.http.certificates import server_tls
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")


def test_token_is_not_sent_to_another_users_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "s"
    ours = os.geteuid()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        monkeypatch.setattr(os, "geteuid", lambda: ours + 1)
        with pytest.raises(NoNode, match="another user"):
            Client(path, token="secret").call(node_api.whoami)
        accepted, _ = listener.accept()
        with accepted:
            assert accepted.recv(4_096) == b""


def test_repeatedly_broken_stream_is_retried_after_delay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, a bug in the node would saturate a CPU and flood the log."""
    pauses: list[float] = []
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()

        def answer() -> None:
            for _ in range(2):
                accepted, _ = listener.accept()
                with accepted:
                    while not accepted.recv(4_096).endswith(b"}"):
                        pass  # the head arrives first, and unread data would reset the connection
                    accepted.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")

        def paused(pause_s: float) -> None:
            pauses.append(pause_s)
            if len(pauses) == 2:
                (tmp_path / "s").unlink()

        monkeypatch.setattr(time, "sleep", paused)
        node = threading.Thread(target=answer)
        node.start()
        with pytest.raises(NoNode, match="no node is running"):
            next(iter(Client(tmp_path / "s", token="secret").call(approvals.watch)))
        node.join()
    assert pauses == [AGAIN_S, AGAIN_S]


def test_interrupted_model_stream_is_not_retried(tmp_path: Path) -> None:
    part = b'{"text":"Once","reply":null,"cursor":""}\n'
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()

        def answer() -> None:
            accepted, _ = listener.accept()
            with accepted:
                while not accepted.recv(4_096).endswith(b"}"):
                    pass
                accepted.sendall(head + b"%x\r\n%s\r\n" % (len(part), part))

        node = threading.Thread(target=answer)
        node.start()
        client = Client(tmp_path / "s", token="secret", patience_s=2 * AGAIN_S)
        parts = iter(client.call(inference.stream, {"model": "local"}))
        assert next(parts).text == "Once"
        with pytest.raises(NoNode, match="closed the connection before responding"):
            next(parts)
        node.join()
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_connection_is_reused_unless_node_closed_it(tmp_path: Path) -> None:
    """The second call uses the first connection; the third finds it closed, and opens another."""
    answer = b'HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n"me"'
    is_closed = threading.Event()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        told = []

        def serve() -> None:
            for calls in (2, 1):
                accepted, _ = listener.accept()
                with accepted:
                    for _ in range(calls):
                        while not accepted.recv(4_096).endswith(b"}"):
                            pass
                        told.append(calls)
                        accepted.sendall(answer)
                is_closed.set()

        node = threading.Thread(target=serve)
        node.start()
        client = Client(tmp_path / "s", token="secret")
        for _ in range(2):
            client.call(node_api.whoami)
        assert is_closed.wait(world.WAIT_S)
        client.call(node_api.whoami)
        node.join()
    assert told == [2, 2, 1]


@pytest.mark.parametrize(
    "junk",
    [b"<html>", b"\xff", b"[]", b"{}", b'{"final": true, "state": 1}', b"[" * 20_000],
    ids=["html", "bytes", "list", "empty", "wrong field", "deep"],
)
@pytest.mark.parametrize("use", ["ask", "call", "stream", "refusal"])
def test_malformed_server_response_raises_client_error(
    junk: bytes, use: str, tmp_path: Path
) -> None:
    status = 502 if use == "refusal" else 200
    answer = b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b\n" % (status, len(junk) + 1, junk)
    client = Client(tmp_path / "s", token="secret", patience_s=-1)
    uses: dict[str, Callable[[], object]] = {
        "ask": partial(client.ask, "self/echo", "hello"),
        "stream": lambda: list(client.call(approvals.watch)),
    }
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()

        def serve() -> None:
            with listener.accept()[0] as accepted:
                while not accepted.recv(4_096).endswith(b"}"):
                    pass
                accepted.sendall(answer)

        server = threading.Thread(target=serve)
        server.start()
        with closing(client), pytest.raises(NoNode, match=r"malformed|a proxy"):
            uses.get(use, partial(client.call, inference.prompt, {}))()
        server.join()


def test_request_carries_traceparent_of_active_span(tmp_path: Path) -> None:
    heads = []
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()

        def serve() -> None:
            accepted, _ = listener.accept()
            with accepted:
                for _ in range(2):
                    heard = b""
                    while not heard.endswith(b"}"):
                        heard += accepted.recv(4_096)
                    heads.append(heard.partition(b"\r\n\r\n")[0].decode())
                    accepted.sendall(b'HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n"me"')

        node = threading.Thread(target=serve)
        node.start()
        client = Client(tmp_path / "s", token="secret")
        client.call(node_api.whoami)
        context = trace.SpanContext(10, 11, is_remote=False, trace_flags=trace.TraceFlags(1))
        with trace.use_span(trace.NonRecordingSpan(context)):
            client.call(node_api.whoami)
        node.join()
    assert "traceparent" not in heads[0]
    assert f"traceparent: 00-{10:032x}-{11:016x}-01" in heads[1].splitlines()


def test_task_is_resent_with_same_message_id_after_disconnect(tmp_path: Path) -> None:
    """The node can then deduplicate it, so the agent runs once."""
    asked = []
    done = {"final": True, "state": "TASK_STATE_COMPLETED", "text": "hello"}
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()

        def serve() -> None:
            for answer in (b"", json.dumps(done).encode()):
                accepted, _ = listener.accept()
                with accepted:
                    heard = b""
                    while not heard.endswith(b"}"):
                        heard += accepted.recv(4_096)
                    asked.append(json.loads(heard.partition(b"\r\n\r\n")[2]))
                    head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(json.dumps(done))}\r\n\r\n"
                    accepted.sendall(head.encode() + answer)

        node = threading.Thread(target=serve)
        node.start()
        assert Client(tmp_path / "s", token="secret").ask("self/echo", "hello") == "hello"
        node.join()
    assert asked[0]["message_id"] == asked[1]["message_id"]


@pytest.mark.parametrize(
    ("url", "why"),
    [
        ("http://10.0.0.1:3211", "expected https"),
        ("http://example.org", "expected https"),
        ("ftp://example.org", "expected a URL"),
        ("https://example.org:x", "expected a URL"),
        ("example.org", "expected a URL"),
    ],
)
def test_connect_refuses_unencrypted_or_invalid_remote_url(url: str, why: str) -> None:
    with pytest.raises(UsageError, match=why):
        connect(url, token="secret")


# --- with real nodes --------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Served:
    """A node that serves clients over TLS, and two client tokens."""

    node: Node
    url: str
    all: str
    reader: str


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    with world.directory() as parent, pytest.MonkeyPatch.context() as patch:
        server_tls(parent, ["localhost"])
        patch.setenv("SSL_CERT_FILE", str(parent / "ca.pem"))
        clients = (
            f'[clients]\nport = 0\ntls_cert = "{parent}/ca.pem"\ntls_key = "{parent}/key.pem"\n'
        )
        node = world.node(parent, "ada", clients + world.agent("echo", "echo"))
        with world.running(node):
            (first,) = node.must("client", "add", "x", "--allow", "a2a:echo", "--json").objects
            node.must("journal", "append", "notes", "the train leaves at ten")
            (second,) = node.must(
                "client", "add", "r", "--allow", "journal:notes", "--json"
            ).objects
            url = first["mcp_url"].removesuffix("/mcp").replace("127.0.0.1", "localhost")
            yield Served(node, url, first["token"], second["token"])


def places(served: Served) -> list[dict[str, Any]]:
    """Return the arguments for a local and a remote connection to the same node."""
    return [{"home": served.node.home}, {"url": served.url, "token": served.all}]


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_concurrent_tasks_share_bounded_connection_pool(
    served: Served, backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("akshi_mesh.api.connection.CALLS_MAX", 4)

    async def main(place: dict[str, Any]) -> None:
        answers = []

        async def ask(text: str) -> None:
            answers.append((text, await node.ask("self/echo", text)))

        async with connect(**place) as node:
            for text in ("a", "b"):
                await ask(text)
            assert len(node._requests._idle) == 1
            async with anyio.create_task_group() as tasks:
                for number in range(16):
                    tasks.start_soon(ask, str(number))
            assert len(node._requests._idle) <= 4
        assert len(answers) == 18
        assert all(text == answer for text, answer in answers)

    for place in places(served):
        anyio.run(main, place, backend=backend)


def test_synchronous_client_can_ask_and_watch(served: Served) -> None:
    for place in places(served):
        with connect(**place) as node:
            assert node.ask("self/echo", "hello") == "hello"
            task = node.call(tasks.send, "self/echo", "hello")
            *_, last = node.call(tasks.watch, task["id"])
            assert last.event["final"]


@pytest.mark.parametrize("scenario", ["calls", "streams", "locks"])
def test_forked_child_shares_nothing_with_its_parent(served: Served, scenario: str) -> None:
    program = Path(__file__).with_name("forking_program.py")
    argv = (sys.executable, program, scenario, served.url, served.all, served.node.home)
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_data_that_nests_too_deep_is_refused_before_it_is_sent(tmp_path: Path) -> None:
    data: list[object] = []
    for _ in range(100_000):
        data = [data]
    client = Client(tmp_path / "no.sock", token="t")
    with pytest.raises(UsageError, match="task_send are nested too deeply"):
        client.call(tasks.send, "self/echo", parts=[{"data": data}])


@pytest.fixture(params=["url", "home"])
def place(request: pytest.FixtureRequest, served: Served) -> dict[str, Any]:
    """The argument of `connect` for the clients' listener, or for the local socket."""
    return {"url": served.url} if request.param == "url" else {"home": served.node.home}


def test_client_token_is_limited_to_its_permissions(served: Served, place: dict[str, Any]) -> None:
    with connect(**place, token=served.reader) as node:
        assert node.call(journal.newest, "notes")["entries"][0]["text"] == "the train leaves at ten"
        for refused in (
            partial(node.call, journal.append, "notes", "x"),
            partial(node.call, node_api.status),
            partial(node.call, node_api.stop),
            partial(node.ask, "self/echo", "hello"),
        ):
            with pytest.raises(Denied, match="r may not use"):
                refused()
        with pytest.raises(NotFound):
            node.call(journal.newest, "diary")
    with connect(**place, token=served.all) as node:
        with pytest.raises(NotFound, match="is not allowed to send tasks"):
            node.ask("self/other", "hello")
    with connect(**place, token=served.all + "x") as node, pytest.raises(BadToken):
        node.ask("self/echo", "hello")


def test_removing_a_token_ends_its_open_stream(served: Served, place: dict[str, Any]) -> None:
    added = served.node.process.client.call(clients.add, "brief", allow=["journal:notes"])
    with connect(**place, token=added.token) as node:
        entries = node.follow("notes")
        next(entries)
        served.node.must("client", "remove", "brief")
        with pytest.raises(BadToken):
            list(entries)


def test_redaction_does_not_reveal_password_guesses_to_client(
    served: Served, place: dict[str, Any]
) -> None:
    use = ("--endpoint", "https://nas.example", "--format", "Basic {base64}")
    kept = served.node.type("secrets", "set", "nas", *use, stdin=b"administrator:hunter2024")
    assert kept.code == 0, kept.err
    guesses = "administrator:h administrator:hunter2024"
    with connect(**place, token=served.all) as node:
        assert node.ask("self/echo", guesses) == guesses


def test_token_is_not_sent_to_server_with_untrusted_certificate(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    with connect(served.url, token=served.all) as node:
        with pytest.raises(NoNode, match="certificate verify failed"):
            node.ask("self/echo", "hello")


def test_client_recovers_after_node_restart() -> None:
    async def main(ada: Node) -> None:
        async with connect(home=ada.home) as node:
            changes = node.events(approvals.watch)
            with anyio.move_on_after(0.1):
                await anext(changes)
            await anyio.to_thread.run_sync(ada.process.kill)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(anyio.to_thread.run_sync, ada.start)
                assert await node.ask("self/echo", "hello") == "hello"
            with anyio.move_on_after(0.1) as waiting:
                await anext(changes)
            assert waiting.cancelled_caught
            changes.close()

    with world.directory() as parent:
        ada = world.node(parent, "ada", world.agent("echo", "echo"))
        with world.running(ada):
            anyio.run(main, ada, backend="trio")


def test_token_removal_on_stopped_node_revokes_it_and_cancels_its_task() -> None:
    """The token never works again, and its task, which is waiting for a peer, is canceled."""
    with world.directory() as parent:
        ada = world.node(parent, "ada", "[clients]\nport = 0\n")
        with world.running(ada):
            ada.must("trust", "add", str(SigningKey.from_seed(bytes(32)).did), "--name", "bob")
            add = partial(ada.process.client.call, clients.add, allow=["a2a:bob/echo"])
            made = {name: add(name) for name in ("thief", "editor")}
            sent = {}
            for name, added in made.items():
                with connect(added.mcp_url.removesuffix("/mcp"), token=added.token) as node:
                    sent[name] = node.call(tasks.send, "bob/echo", name)["id"]
            ada.process.stop()
            ada.must("client", "remove", "thief")
            ada.start()
            owner = ada.process.client
            assert [client.name for client in owner.call(clients.list_)] == ["editor"]
            states = [owner.call(tasks.get, task_id)["state"] for task_id in sent.values()]
            assert states == ["TASK_STATE_CANCELED", "TASK_STATE_SUBMITTED"]


ON_WINDOWS = """
import importlib, pathlib
import akshi_mesh.api.listeners, akshi_mesh.client
for path in pathlib.Path(akshi_mesh.__file__).parent.glob("features/*/operations.py"):
    importlib.import_module(f"akshi_mesh.features.{path.parent.name}.operations")
with akshi_mesh.client.connect(sys.argv[1], token=sys.argv[2]) as node:
    print(node.ask("self/echo", "one"), node.ask("self/echo", "two"))
akshi_mesh.client.connect()
"""


def test_windows_client_can_use_remote_node(served):
    argv = (sys.executable, "-c", machines.WINDOWS + ON_WINDOWS, served.url, served.all)
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.stdout == "one two\n", done.stderr
    assert "UsageError: nodes do not run natively on Windows" in done.stderr


def test_cli_on_windows_suggests_wsl():
    argv = (*machines.command(machines.WINDOWS), "--help")
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n"), "WSL" in done.stderr) == (2, 1, True)
