"""Clients never send a token to another user who listens on a stopped node's port."""

import io
import json
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.api import listeners
from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.listeners import USER_VARIABLE, check_listener, socket_owner_uids
from akshi_mesh.client import NoNode, connect
from akshi_mesh.commands.mcp import assistant
from akshi_mesh.config.listener import ListenerConfig
from akshi_mesh.features.client import operations
from akshi_mesh.gateways.listen import listening

STRANGER = 54_321  # a uid without a user name
ANY, LOOPBACK, MAPPED = "00000000", "0100007F", "0000000000000000FFFF00000100007F"


def row(local: str, remote: str, *, inode: int = 1) -> str:
    return f"0: {local} {remote} 01 00000000:00000000 00:00000000 00000000 {STRANGER} 0 {inode} 1"


@pytest.mark.parametrize(
    ("line", "counts"),
    [
        (row(f"{LOOPBACK}:0C8B", f"{ANY}:0000"), True),
        (row(f"{ANY}:0C8B", f"{ANY}:0000"), True),
        (row(f"{4 * ANY}:0C8B", f"{4 * ANY}:0000"), True),
        (row(f"{MAPPED}:0C8B", f"{MAPPED}:1000"), True),
        (row(f"{LOOPBACK}:0C8B", f"{LOOPBACK}:1000"), True),
        (row(f"{LOOPBACK}:0C8B", f"{LOOPBACK}:1000", inode=0), False),
        (row(f"{LOOPBACK}:0C8B", f"{LOOPBACK}:1001"), False),
        (row(f"{LOOPBACK}:1000", f"{LOOPBACK}:0C8B"), False),
        (row("0200007F:0C8B", f"{ANY}:0000"), False),
    ],
)
def test_users_at_matches_only_listener_and_connected_peer(line: str, counts: bool) -> None:
    assert socket_owner_uids([line], "127.0.0.1", 0x0C8B, from_port=0x1000) == (
        {STRANGER} if counts else set()
    )


def test_check_listener_accepts_own_socket_before_and_after_accept() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as connected,
    ):
        check_listener(connected)
        with listener.accept()[0]:
            listener.close()
            check_listener(connected)


@pytest.fixture
def taken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """A listener that the system reports as belonging to another user."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        table = tmp_path / "tcp"
        table.write_text(row(f"{LOOPBACK}:{listener.getsockname()[1]:04X}", f"{ANY}:0000"))
        monkeypatch.setattr(listeners, "TABLES", (table,))
        monkeypatch.delenv(USER_VARIABLE, raising=False)
        assert os.geteuid() != STRANGER
        yield listener


def received(listener: socket.socket) -> bytes:
    with listener.accept()[0] as accepted:
        return accepted.recv(1_000)


def test_client_sends_nothing_to_another_users_listener(taken: socket.socket) -> None:
    with (
        connect(f"http://127.0.0.1:{taken.getsockname()[1]}", token="secret") as node,
        pytest.raises(NoNode, match=f"{USER_VARIABLE}={STRANGER}"),
    ):
        node.call(operations.agents)
    assert received(taken) == b""


def test_mcp_stdio_bridge_sends_nothing_to_another_users_listener(
    taken: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(assistant, "TIMEOUT_S", 1.0)  # a request that is sent gets no response
    url, answers = f"http://127.0.0.1:{taken.getsockname()[1]}/mcp", io.StringIO()
    assistant.serve(url, "secret", io.StringIO('{"id": 1, "method": "ping"}\n'), answers)
    assert f"user {STRANGER} is listening" in json.loads(answers.getvalue())["error"]["message"]
    assert received(taken) == b""


def test_check_listener_accepts_user_named_in_environment(
    taken: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(USER_VARIABLE, str(STRANGER))
    with socket.create_connection(taken.getsockname()) as connected:
        check_listener(connected)
        listeners.TABLES[0].write_text("")
        with pytest.raises(PermissionError, match="could not identify"):
            check_listener(connected)


def test_port_conflict_error_names_listening_user(taken: socket.socket) -> None:
    config = ListenerConfig(port=taken.getsockname()[1])
    with (
        pytest.raises(Unavailable, match=f"user {STRANGER} is listening"),
        listening(config, "clients"),
    ):
        pass
