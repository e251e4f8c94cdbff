"""The Unix socket through which `testnet kill` and its sibling commands reach `testnet up`.

A connection carries one JSON request line and one JSON response. The socket is in the testnet's
directory, and only its owner can connect to it.
"""

import contextlib
import json
import os
import shlex
import socket
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from akshi_mesh.errors import CommandFailed, OperatorError, Unreachable, UsageError
from testnet.mesh import LocalMesh
from testnet.processes import READY_S, WATCH_S, node_failure

DIRECTORY_PREFIX = "akshi-"
SOCKET_NAME = "testnet.sock"
REQUEST_BYTES_MAX = 4_096  # A request holds at most two node names.
REQUEST_TIMEOUT_S = 5.0  # Requests are served in turn, so a stalled client must not block others.
RESPONSE_TIMEOUT_S = 2 * READY_S  # A restart may have to wait for another restart.
_START_HINT = "to start one: akshi-node testnet up --detach"


@contextlib.contextmanager
def listening(directory: Path) -> Iterator[socket.socket]:
    """Create the control socket in `directory`, and remove it when the block exits."""
    path = directory / SOCKET_NAME
    path.unlink(missing_ok=True)  # A testnet that was killed leaves its socket behind.
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        try:
            path.chmod(0o600)
            listener.listen()
            listener.settimeout(WATCH_S)
            yield listener
        finally:
            path.unlink(missing_ok=True)


def supervise(
    mesh: LocalMesh, listener: socket.socket, *, keep_going: bool, report: Callable[[str], None]
) -> None:
    """Serve requests until `testnet down`, or until every node has been stopped cleanly.

    Raises:
        CommandFailed: A node crashed and `keep_going` is false. `testnet kill` is not a crash.
    """
    reported = set()
    while True:
        # Errors here mean that no request arrived, or that its client hung up or sent garbage.
        with contextlib.suppress(OSError, ValueError), listener.accept()[0] as connection:
            if _serve(mesh, connection) == "down":
                # Leave the connection open until this process exits. The client reads to the end,
                # so it returns only after the nodes and their files are gone.
                connection.detach()
                return
        stopped = 0
        for node in mesh.nodes:
            if node.process is None or not node.has_ended or node.name in mesh.killed:
                continue
            if node.process.returncode == 0:
                stopped += 1
                message = f"{node.name} was stopped"
            else:
                failure = node_failure(node, "exited unexpectedly")
                if not keep_going:
                    raise failure
                message = str(failure)
            if node.process not in reported:
                reported.add(node.process)
                report(message)
        if stopped == len(mesh.nodes):
            return


def _serve(mesh: LocalMesh, connection: socket.socket) -> object:
    """Respond to one request, and return the name of its command."""
    connection.settimeout(REQUEST_TIMEOUT_S)
    with connection.makefile("rb") as stream:
        message = json.loads(stream.readline(REQUEST_BYTES_MAX))
    command = None
    try:
        response = {"result": _dispatch(mesh, message)}
        command = message[0]
    except OperatorError as error:
        response = {"error": str(error), "hint": error.hint, "exit_code": error.exit_code}
    connection.sendall(json.dumps(response).encode())
    return command


def _dispatch(mesh: LocalMesh, message: Any) -> object:
    match message:
        case ["list"]:
            return mesh.status()
        case ["logs", name, int(after)]:
            return mesh.log.read(None if name is None else mesh[name].name, after)
        case ["kill", name]:
            mesh.kill(name)
        case ["restart", name]:
            mesh.restart(name)
        case ["cut", name, peer]:
            mesh.cut(name, peer)
        case ["heal", name, peer]:
            mesh.heal(name, peer)
        case ["down"]:
            pass
        case _:
            raise UsageError("the running testnet does not support this request")
    return None


def request(directory: Path, command: str, *arguments: str | int | None) -> Any:
    """Run a command in the testnet at `directory`, and return its result.

    Raises:
        Unreachable: The testnet is not running or did not respond.
        UsageError: The testnet rejected an argument.
        CommandFailed: The command failed.
    """
    try:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as stream:
            connection.settimeout(RESPONSE_TIMEOUT_S)
            connection.connect(str(directory / SOCKET_NAME))
            connection.sendall(json.dumps([command, *arguments]).encode() + b"\n")
            response = json.load(stream)
    except (OSError, ValueError) as error:
        hint = _START_HINT
        if is_running(directory.parent):
            parent = shlex.quote(str(directory.parent))
            hint = f"pass the testnet's directory instead of a node's home: --home {parent}"
        raise Unreachable(f"no testnet responded in {directory}", hint=hint) from error
    if "error" in response:
        kind = UsageError if response["exit_code"] == UsageError.exit_code else CommandFailed
        raise kind(response["error"], hint=response["hint"])
    return response["result"]


def is_running(directory: Path) -> bool:
    """Return whether a testnet that belongs to this user is running in `directory`."""
    path = directory / SOCKET_NAME
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        # Anyone can create a directory with our prefix in /tmp.
        if path.lstat().st_uid == os.geteuid():
            probe.settimeout(REQUEST_TIMEOUT_S)
            probe.connect(str(path))
            return True
    return False


def find_running() -> Path:
    """Return the directory of this user's only running testnet that was started without --home."""
    candidates = sorted(Path(tempfile.gettempdir()).glob(f"{DIRECTORY_PREFIX}*"))
    running = [directory for directory in candidates if is_running(directory)]
    if not running:
        hint = f"if you started the testnet with --home, pass that again; {_START_HINT}"
        raise Unreachable("no running testnet found", hint=hint)
    if len(running) > 1:
        raise UsageError(
            f"several testnets are running: {', '.join(map(str, running))}",
            hint="select one with --home DIR",
        )
    return running[0]
