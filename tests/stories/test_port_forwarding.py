"""Port forwarding with Vite and Chromium, over every kind of link, and under abuse."""

import ctypes
import json
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
from playwright.sync_api import Error, expect

from akshi_mesh.api.errors import ControlError
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.streams.frames import DATA_BYTES_MAX, StreamFrame, pack_frame
from akshi_mesh.transport.wire import HELLO, STREAM
from identity.keys import Did
from sync.messages import pack_hello
from sync.support import FEATURE_NAMES, RELEASE
from testnet.broker import running_broker
from testnet.processes import NodeProcess, running_nodes
from tests import coding
from tests.akshi_mesh.features.forward.world import (
    ECHO_SERVER,
    PORT,
    assert_echoes,
    connect,
    forwarding,
    pair,
    run_in_jail,
)
from tests.akshi_mesh.gateways.dashboard.browser import chromium  # noqa: F401 - a fixture
from tests.akshi_mesh.transport import world as transport
from tests.brokers import needs_broker
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail
from tests.testnet import homes

pytestmark = [pytest.mark.slow("night"), needs_jail]

VITE = "vite@6.4.6"
START_VITE = (
    "setsid nohup node_modules/.bin/vite >~/vite.log 2>&1 &"
    " for i in $(seq 60); do grep -qs Local ~/vite.log && break; sleep 1; done; cat ~/vite.log"
)
IDLE_S = 8
SHORT_IDLE = f"""
import sys, sandbox.runtimes.native.process as process
process.IDLE_S = {IDLE_S}
from akshi_mesh.program.main import main
sys.exit(main())
"""


@contextmanager
def created_nodes(config=""):
    """Yield a directory with a repository, a server with a coding agent, and a laptop."""
    with world.directory() as at:
        coding.repository(at / "shop")
        server = NodeProcess.create("server", at / "server", config + coding.coder(at))
        yield at, server, NodeProcess.create("laptop", at / "laptop", config)


@contextmanager
def linked_over_tcp(server, laptop):
    with running_nodes([server, laptop], listen="127.0.0.1:0"):
        pair(server, laptop, server.address)
        yield


def assert_forwards(server, laptop, *, through):
    """Link two nodes that do not listen, and echo more data than any window holds."""
    pair(server, laptop)
    run_in_jail(laptop, ECHO_SERVER)
    with forwarding(laptop) as (port, _):
        assert_echoes(port, 10_000_000)
    addresses = {peer["did"]: peer["address"] for peer in laptop.client.call(node_api.peers)}
    assert through in addresses[server.did]


def test_vite_hot_reloads_in_a_browser_on_the_other_node(chromium):  # noqa: F811
    with created_nodes() as (at, server, laptop):
        shop = at / "shop"
        (shop / "package.json").write_text("{}")
        (shop / "index.html").write_text('<h1></h1><script type="module" src="/app.js"></script>')
        (shop / "app.js").write_text(
            'document.querySelector("h1").textContent = "before"\nimport.meta.hot.accept()\n'
        )
        quiet = ["--no-audit", "--no-fund", "--no-update-notifier"]
        subprocess.run(["npm", "install", "--ignore-scripts", *quiet, VITE], cwd=shop, check=True)
        coding.git(shop, "add", ".")
        coding.git(shop, "commit", "-qm", "Add the app")
        with linked_over_tcp(server, laptop):
            assert "Local" in run_in_jail(laptop, START_VITE)
            with forwarding(laptop) as (port, _), chromium.new_page() as page:
                with page.expect_console_message(lambda line: "[vite] connected" in line.text):
                    page.goto(f"http://localhost:{port}")
                expect(page.locator("h1")).to_have_text("before", timeout=60_000)
                page.evaluate("window.isSamePage = true")
                run_in_jail(laptop, "sed -i s/before/after/ app.js")
                expect(page.locator("h1")).to_have_text("after", timeout=60_000)
                assert page.evaluate("window.isSamePage")
                with pytest.raises(Error, match="ERR_CONNECTION_RESET"):
                    page.goto(f"http://akshi-00.localhost:{port}")


def test_port_forwarding_works_through_relay():
    with created_nodes() as (at, server, laptop):
        hub = NodeProcess.create("hub", at / "hub", "")
        with (
            running_nodes([hub], listen="127.0.0.1:0"),
            running_nodes([server, laptop], listen="off"),
        ):
            for node in (server, laptop):
                hub.client.call(trust.add, node.did)
                node.client.call(trust.add, hub.did, address=hub.address)
            assert_forwards(server, laptop, through=hub.did)


@needs_broker
def test_port_forwarding_works_through_broker(tmp_path):
    with (
        running_broker(tmp_path) as broker,
        created_nodes(f'[mesh]\nbrokers = ["{broker.url}"]\n') as (_, server, laptop),
        running_nodes([server, laptop], listen="off"),
    ):
        assert_forwards(server, laptop, through=broker.url)


def test_port_forwarding_works_over_iroh_between_two_nated_nodes():
    sealed = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    init = ["sh", "-c", '"$@"; exit $?', "sh"]
    command = [*sealed, *init, sys.executable, "-m", __name__]
    subprocess.run(command, cwd=Path(__file__).parents[2], check=True)


def forward_over_iroh():
    homes.seal()
    config = f'[mesh]\nbrokers = ["{homes.RELAY}"]\n'
    with homes.internet(), created_nodes(config) as (_, server, laptop):
        for number, node in enumerate((server, laptop), start=1):
            homes.Household(node.name, number)
            node.command = homes.inside(node.name, *node.command)
        with running_nodes([server, laptop], listen="off"):
            with Path("/run/netns/laptop").open() as namespace:  # the port is on its loopback
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
            assert_forwards(server, laptop, through="iroh")


def test_a_forward_keeps_its_jail_alive_only_while_it_is_open():
    with created_nodes() as (_, server, laptop):
        server.command = (sys.executable, "-c", SHORT_IDLE)
        with linked_over_tcp(server, laptop):
            run_in_jail(laptop, ECHO_SERVER)
            with forwarding(laptop) as (port, _):
                for number in range(4):  # more than the agent keeps warm
                    run_in_jail(laptop, "true", conversation=f"other-{number}")
                time.sleep(IDLE_S + 1)
                assert_echoes(port)
            time.sleep(2 * IDLE_S)
            with pytest.raises(ControlError, match="not running"), forwarding(laptop):
                pass


def test_a_forward_resumes_after_the_server_restarts():
    with created_nodes() as (_, server, laptop), linked_over_tcp(server, laptop):
        run_in_jail(laptop, ECHO_SERVER)
        with forwarding(laptop) as (port, events), connect(port) as client:
            client.sendall(b"x")
            assert client.recv(1) == b"x"
            server.kill()
            with pytest.raises(ConnectionResetError):
                client.recv(1)
            assert "the link was lost" in next(events).why
            server.launch(listen=server.address)
            server.wait_ready()
            run_in_jail(laptop, ECHO_SERVER)
            assert any(event.state == "resumed" for event in events)
            assert_echoes(port)
            assert world.typed(server.home.path, "agents", "stop", "coder").code == 0
            assert "not running" in next(events).why


async def flood(server, while_flooding):
    """As an own device, open 5,000 streams and send 130 MB without regard for credit."""
    key = Did.parse(server.did).public_key
    peer = transport.Node(9, trusted={key})
    server.client.call(trust.add, peer.did, allow=["a2a:*"], caps=["filesystem"], approves=True)
    conversation = server.client.call(tasks.context_of, "laptop", "fix")
    request = {"service": "port", "agent": "coder", "conversation": conversation, "port": PORT}
    reasons = set()

    def note_reason(_peer, frame):
        if frame[0] in (StreamFrame.RESET, StreamFrame.REFUSE):
            reasons.add(frame[9:].decode())

    async def send(kind, number, payload):
        frame = pack_frame(kind, number.to_bytes(8), payload)
        await peer.sink.wait_until(lambda: peer.links.send(key, STREAM, frame))

    async def keep_checking():
        while True:
            await trio.to_thread.run_sync(while_flooding)
            await trio.sleep(0.1)

    hello = pack_hello(bytes(16), RELEASE, FEATURE_NAMES)  # without one, it gets no link
    peer.sink.on_up = lambda _: peer.links.send(key, HELLO, hello)
    peer.links.streams.handle_message = note_reason
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(peer.links.run, listen=None))
        peer.addresses.suggest(key, Address.parse(server.address), source="test")
        peer.links.keep(key)
        nursery.start_soon(keep_checking)
        for number in range(5_000):
            await send(StreamFrame.OPEN, number, json.dumps(request).encode())
        for number in range(8_000):
            await send(StreamFrame.DATA, number % 4, bytes(DATA_BYTES_MAX))
        nursery.cancel_scope.cancel()
    return " ".join(reasons)


def test_a_flooding_peer_neither_grows_memory_nor_stalls_others():
    with created_nodes() as (_, server, laptop), linked_over_tcp(server, laptop):
        run_in_jail(laptop, ECHO_SERVER)
        resident_mb = []
        echo_s = []

        def sample():
            began = time.monotonic()
            assert_echoes(port)
            echo_s.append(time.monotonic() - began)
            resident_mb.append(int(world.proc_status(server.process.pid)["VmRSS"].split()[0]) >> 10)

        with forwarding(laptop) as (port, _):
            sample()
            reasons = trio.run(flood, server, sample)
            sample()
    print(f"{resident_mb[0]} to {max(resident_mb)} MB; {len(echo_s)} echoes, max {max(echo_s)} s")
    assert "too many open streams" in reasons
    assert "beyond the flow-control window" in reasons
    assert max(resident_mb) - resident_mb[0] < 50
    assert len(echo_s) > 3, "another peer must be served during the flood, not only around it"


if __name__ == "__main__":
    forward_over_iroh()
