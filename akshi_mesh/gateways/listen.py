"""Open the sockets of an HTTP server that a section of the configuration describes."""

import errno
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

import structlog

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.listeners import strangers_at
from akshi_mesh.config.listener import ListenerConfig
from akshi_mesh.process.certificate import ServerCertificate
from akshi_mesh.process.late_address import bind_or_await, is_missing

log = structlog.get_logger()
BACKLOG: Final = 64
PORTS_TRIED: Final = 20
LOOPBACK: Final = ("127.0.0.1", "::1")


@contextmanager
def listening(
    config: ListenerConfig, section: str, *, ports: int = 1
) -> Iterator[list[socket.socket]]:
    """Yield sockets that listen at the configured port, or at the next one that is free.

    If only this machine reaches the address, they listen at both loopback addresses: a program of
    another user could take the other one, and programs that look up `localhost` may find it first.

    Args:
        config: where to listen.
        section: the name of the section, for errors.
        ports: how many ports may be tried.

    Raises:
        Unavailable: no port is free, or this machine has no such address and none may come late.
    """
    hosts = [config.bind]
    if config.is_local:
        hosts += [host for host in LOOPBACK if host != config.bind and not is_missing(host)]
    with ExitStack() as opened:
        for port in range(config.port, min(config.port + ports, 65_536)):
            try:
                found = [opened.enter_context(_bound(hosts[0], port))]
                same = found[0].getsockname()[1]  # differs from `port` if that is 0
                found += [opened.enter_context(_bound(host, same)) for host in hosts[1:]]
            except OSError as failure:
                opened.close()
                if failure.errno not in {errno.EADDRINUSE, errno.EACCES}:
                    why = f"[{section}] bind: {config.bind}: {failure.strerror}"
                    raise Unavailable(why) from failure
                continue
            yield found
            return
    what = (
        f"port {config.port} is not free"
        if ports == 1
        else f"no port from {config.port} on is free"
    )
    if names := [name for host in hosts for name in strangers_at(host, config.port)]:
        what += f": the user {names[0]} listens there, and gets the tokens that programs send"
    raise Unavailable(f"[{section}] {what}")


def tls_of(config: ListenerConfig, section: str) -> ServerCertificate | None:
    """Load the listener's TLS certificate, or return None if it has none.

    Raises:
        Unavailable: The certificate is unusable.
    """
    return None if config.tls_cert is None else ServerCertificate(config, section)


def _bound(host: str, port: int) -> socket.socket:
    """Return a socket that listens. Raises OSError."""
    listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if not bind_or_await(listener, host, port):
            log.warning("address.awaited", address=f"{host}:{port}", why="this machine lacks it")
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener
