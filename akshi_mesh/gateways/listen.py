"""Open the listening sockets for an HTTP server that is configured in runtime.toml."""

import errno
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

import structlog

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.listeners import other_users_listening_on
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
    """Yield sockets that listen on the configured port, or on the next free one.

    A loopback listener binds both 127.0.0.1 and ::1. Otherwise another user could bind the other
    address and intercept clients that connect to `localhost`.

    `ports` is how many consecutive ports to try. `section` names the configuration in errors.

    Raises:
        Unavailable: No port is free, or the configured address could not be bound.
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
        else f"found no free port starting at {config.port}"
    )
    if names := [name for host in hosts for name in other_users_listening_on(host, config.port)]:
        what += (
            f": the user {names[0]} is listening there, and receives any tokens that clients send"
        )
    raise Unavailable(f"[{section}] {what}")


def tls_of(config: ListenerConfig, section: str) -> ServerCertificate | None:
    """Load the listener's TLS certificate, or return None if it has none.

    Raises:
        Unavailable: The certificate is unusable.
    """
    return None if config.tls_cert is None else ServerCertificate(config, section)


def _bound(host: str, port: int) -> socket.socket:
    """Return a non-blocking listening socket. Raises OSError."""
    listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if not bind_or_await(listener, host, port):
            log.warning(
                "address.awaited", address=f"{host}:{port}", why="not assigned to this machine yet"
            )
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener
