"""TLS connections to a real nats-server over a slow link, with the settings of the broker guide."""

import re
import socket
import ssl
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from akshi_mesh.transport import broker_liveness, nats_bridge
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from akshi_mesh.transport.nats_bridge import connect
from testnet.broker import running_broker
from testnet.slow_path import SlowPath
from testnet.workload import LinkShape
from tests.brokers import needs_broker, tls_settings

pytestmark = [pytest.mark.slow("extended"), needs_broker]
GUIDE = Path(__file__).parents[3] / "docs/howto/connections.md"
SLOW_HANDSHAKE = LinkShape(16, 1.2)  # two round trips exceed 2 s with a certificate of any size


@asynccontextmanager
async def guide_broker(folder, path, scheme="tls", *, has_timeouts=True):
    """Run the guide's broker behind `path`, and yield the access to it."""
    folder.mkdir(exist_ok=True)
    tls_settings(folder, "127.0.0.1")
    settings = "\n".join(re.findall(r"```text\n(.*?)```", GUIDE.read_text(), re.DOTALL))
    settings = settings.replace("/etc/nats", str(folder))
    settings = settings.replace("port: 443", 'listen: "127.0.0.1:-1"')
    if not has_timeouts:
        settings = re.sub(r", timeout: \d+", "", settings)
    trusting = partial(ssl.create_default_context, cafile=folder / "cert.pem")
    with running_broker(folder, settings) as nats:
        url = nats.url if scheme == "tls" else nats.websocket_url
        async with path.proxy(url.partition("://")[2]) as address:
            slow_url = BrokerUrl.parse(f"{scheme}://{address}")
            yield BrokerAccess(slow_url, trusting, "A-LONG-RANDOM-TEXT")


async def test_slow_handshake_needs_guide_timeouts_and_error_names_them(tmp_path):
    failures = {}

    async def log_in(scheme, has_timeouts):
        folder = tmp_path / f"{scheme}-{has_timeouts}"
        path = SlowPath(SLOW_HANDSHAKE)
        async with guide_broker(folder, path, scheme, has_timeouts=has_timeouts) as access:
            try:
                async with connect(access, "here"):
                    pass
            except BrokerLost as lost:
                failures[scheme, has_timeouts] = lost

    async with trio.open_nursery() as nursery:  # concurrently, because each only waits
        for case in (("tls", True), ("wss", True), ("tls", False)):
            nursery.start_soon(log_in, *case)
    lost = failures.pop(("tls", False))
    assert "TLS handshake timeout" in str(lost)
    assert "`timeout: 30` in the `tls`" in lost.hint
    assert not failures


async def test_busy_node_names_the_handshake_timeout_too(tmp_path, monkeypatch):
    start, run = nats_bridge.NatsBridge.start, nats_bridge.NatsBridge._run

    async def start_late(bridge, connected):
        await trio.sleep(0.1)
        await start(bridge, connected)

    def run_late(bridge, connected):
        time.sleep(1)
        run(bridge, connected)

    monkeypatch.setattr(nats_bridge.NatsBridge, "start", start_late)
    monkeypatch.setattr(nats_bridge.NatsBridge, "_run", run_late)
    async with guide_broker(tmp_path, SlowPath(SLOW_HANDSHAKE), has_timeouts=False) as access:
        with pytest.raises(BrokerLost, match="TLS handshake timeout"):
            async with connect(access, "here"):
                pass


async def test_incomplete_tls_record_is_not_silence(tmp_path, monkeypatch):
    monkeypatch.setattr(nats_bridge, "PING_S", 0.1)
    read_times = set()

    def is_stale(_liveness, _now, *, read_at):
        read_times.add(read_at)
        return False

    monkeypatch.setattr(broker_liveness.BrokerLiveness, "is_stale", is_stale)
    path = SlowPath(LinkShape(100_000, 0))
    async with guide_broker(tmp_path, path) as access, connect(access, "here") as bridge:
        for _ in range(3):  # the server's records grow to their full size
            bridge.publish("here", bytes(60_000))
            await bridge.receive()
        path.shape = LinkShape(80, 0)
        for size in (1, 16_000):  # the new shape applies from the second packet
            read_times.clear()
            bridge.publish("here", bytes(size))
            await bridge.receive()
    assert len(read_times) > 4


@pytest.mark.parametrize(
    ("greeting", "timeout", "why"),
    [(b"", "CONNECT_S", "no answer within 1 s"), (b"INFO", "LOGIN_S", "took more than 1 s")],
)
async def test_unfinished_login_times_out(nursery, monkeypatch, greeting, timeout, why):
    monkeypatch.setattr(nats_bridge, timeout, 1)

    async def serve(stream):
        await stream.send_all(greeting)
        await trio.sleep_forever()

    (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
    url = BrokerUrl.parse(f"nats://127.0.0.1:{listener.socket.getsockname()[1]}")
    with pytest.raises(BrokerLost, match=why):
        async with connect(BrokerAccess(url), "here"):
            pass


async def test_connection_lost_on_slow_link_says_so_and_next_one_has_large_buffer(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(nats_bridge, "PING_S", 0.1)
    monkeypatch.setattr(nats_bridge, "SLOW_S", 0.05)
    path = SlowPath(LinkShape(1_000, 0.1))
    buffers_bytes = []
    async with guide_broker(tmp_path, path) as access:
        for is_slow in (False, True):
            path.heal()
            async with connect(replace(access, is_slow=is_slow), "here") as bridge:
                connected = bridge._wire.socket
                buffers_bytes.append(connected.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF))
                bridge.publish("here", bytes(30_000))
                await bridge.receive()
                path.cut()
                with pytest.raises(BrokerLost) as lost:
                    await bridge.receive()
                assert lost.value.was_slow
    assert buffers_bytes[1] > 2 * buffers_bytes[0]
