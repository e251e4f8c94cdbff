"""Opening a tunnel to a broker through an HTTP proxy."""

import asyncio
import socket

import pytest

from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from akshi_mesh.transport.nats_wire import NatsWire
from sandbox.rules.endpoint import Url


def open_tunnel(reply, login=None):
    """Return the request that the proxy received, and the first line from the broker."""
    access = BrokerAccess(
        BrokerUrl.parse("nats://broker.example:4222"),
        proxy=Url.parse("http://proxy.example"),
        proxy_login=login,
    )

    async def connect(ours):
        wire = await NatsWire.over(ours)
        try:
            await wire.open(access, info_s=None)
            return await wire.readline()
        finally:
            wire.close()

    ours, proxy = socket.socketpair()
    with proxy:
        proxy.sendall(reply)
        line = asyncio.run(connect(ours))
        return proxy.recv(1_000), line


@pytest.mark.parametrize("status", [b"HTTP/1.1 200 OK", b"HTTP/1.0 200", b"HTTP/1.1 204 Fine"])
def test_tunnel_keeps_the_bytes_that_follow_the_proxys_reply(status):
    request, line = open_tunnel(status + b"\r\n\r\nINFO {}\r\n", login="Basic dTpw")
    assert line == b"INFO {}\r\n"
    assert request == (
        b"CONNECT broker.example:4222 HTTP/1.1\r\nHost: broker.example:4222\r\n"
        b"Proxy-Authorization: Basic dTpw\r\n\r\n"
    )


@pytest.mark.parametrize(
    ("status", "why"),
    [
        (b"HTTP/1.1 407 Log in", "wants a login"),
        (b"HTTP/1.1 403 Forbidden", "403"),
        (b"HTTP/1.1 100 Continue", "100"),
        (b"SSH-2.0-x2", "does not speak HTTP"),
    ],
)
def test_tunnel_fails_unless_the_proxy_agrees(status, why):
    with pytest.raises(BrokerLost, match=why):
        open_tunnel(status + b"\r\n\r\nINFO {}\r\n")
