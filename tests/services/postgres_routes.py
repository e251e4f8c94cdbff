"""What can stand between a client and PostgreSQL: a pooler, a provider's proxy and a slow link.

Each yields the loopback port at which it listens.
"""

import os
import socket
import socketserver
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.postgres import PostgresServer
from tests.promises.world import wait_until
from tests.testnet.pair import reserved_port

# AKSHI_PGBOUNCER names another folder into which Debian's packages were extracted.
PACKAGES = Path(
    os.environ.get("AKSHI_PGBOUNCER") or Path(__file__).parents[2] / ".venv-agents/pgbouncer"
)
needs_pgbouncer = pytest.mark.skipif(
    not PACKAGES.exists() and not os.environ.get("AKSHI_TOOLCHAINS"),
    reason="no PgBouncer: make pgbouncer",
)
LINK_BYTES_PER_S = 1_000_000  # 8 Mbit/s
LINK_DELAY_S = 0.01
_PGBOUNCER = """
[databases]
shop = host=127.0.0.1 port={server_port}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
pool_mode = {mode}
auth_type = scram-sha-256
auth_file = {users}
"""
_FORWARDED = (b"user", b"database", b"options", b"application_name")


@contextmanager
def pgbouncer(server: PostgresServer, mode: str, passwords: dict[str, str]) -> Iterator[int]:
    with reserved_port() as reserved:
        port = reserved.getsockname()[1]
        users = server.folder / f"{mode}.users"
        lines = (f'"{user}" "{password}"\n' for user, password in passwords.items())
        users.write_text("".join(lines), encoding="utf-8")
        config = server.folder / f"{mode}.ini"
        config.write_text(
            _PGBOUNCER.format(server_port=server.port, port=port, mode=mode, users=users)
        )
        # It refuses to run as root. With --user, it loads its libraries before it changes user.
        user = ["--user", "nobody"] if os.getuid() == 0 else []
        command = [PACKAGES / "usr/sbin/pgbouncer", "--quiet", *user, config]
        libraries = ":".join(map(str, PACKAGES.glob("usr/lib/*-linux-*")))
        with subprocess.Popen(command, env={"LD_LIBRARY_PATH": libraries}) as process:
            try:
                wait_until(lambda: process.poll() is not None or _accepts(port), "PgBouncer")
                assert process.poll() is None
                yield port
            finally:
                process.kill()


def _accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def options_proxy(server: PostgresServer) -> Iterator[int]:
    """Like Neon's proxy, silently drop each setting but `options` and `application_name`."""

    def relay(client: socket.socket, upstream: socket.socket) -> None:
        while True:
            size = client.recv(4, socket.MSG_WAITALL)
            body = client.recv(max(0, int.from_bytes(size) - 4), socket.MSG_WAITALL)
            if len(body) != 4:
                break
            client.sendall(b"N")  # it has asked for encryption
        if body.startswith(b"\0\3"):
            words = body[4:].split(b"\0")
            pairs = zip(words[::2], words[1::2], strict=True)
            kept = b"".join(b"%s\0%s\0" % pair for pair in pairs if pair[0] in _FORWARDED)
            body = body[:4] + kept + b"\0"
        upstream.sendall((len(body) + 4).to_bytes(4) + body)
        _copy_both(client, upstream, pause=lambda _size: None)

    with _serving(server, relay) as port:
        yield port


@contextmanager
def slow_link(server: PostgresServer) -> Iterator[int]:
    """Delay each chunk and each close, so that they also arrive apart from each other."""

    def pause(size_bytes: int) -> None:
        time.sleep(max(LINK_DELAY_S, size_bytes / LINK_BYTES_PER_S))

    with _serving(server, lambda client, upstream: _copy_both(client, upstream, pause)) as port:
        yield port


@contextmanager
def _serving(
    server: PostgresServer, relay: Callable[[socket.socket, socket.socket], None]
) -> Iterator[int]:
    def handle(client: socket.socket, *_: object) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", server.port)) as upstream:
            relay(client, upstream)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handle) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield listener.server_address[1]
        finally:
            listener.shutdown()


def _copy_both(one: socket.socket, other: socket.socket, pause: Callable[[int], None]) -> None:
    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            while data := source.recv(16_384):
                pause(len(data))
                target.sendall(data)
        pause(0)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    back = threading.Thread(target=copy, args=(other, one), daemon=True)
    back.start()
    copy(one, other)
    back.join()
