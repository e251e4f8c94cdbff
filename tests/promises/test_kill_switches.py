"""Promise 5: the kill switches work in every state of a node, and leave nothing running.

They do not wait for calls in flight, which never finish here. The benchmark reports the timing.
"""

import contextlib
import json
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator

import pytest

from akshi_mesh.api.errors import ControlError
from akshi_mesh.features.trust import operations as trust
from tests.promises import world
from tests.promises.kill_switches import (
    Server,
    _asks,
    assert_gone,
    assert_spend_kill_interrupts_only_payments,
    charge,
    family,
    host,  # noqa: F401
    send,
    server,  # noqa: F401
    spins,
    waits_for_a_payment,
)
from tests.promises.world import Node

# ruff: noqa: F811 - test parameters shadow the imported fixtures

pytestmark = pytest.mark.slow("processes")

# An `akshi-node` that hangs when asked to list its trusted peers.
HANGING = """
import os, time
from akshi_mesh.program.main import main
from akshi_mesh.features.trust.service import TrustService

def hang(self):
    os.write(2, b"hangs\\n")
    time.sleep(3600)

TrustService.listed = hang
main()
"""
# An `akshi-node` whose event loop keeps running, but whose shutdown is slow, as on a busy machine.
SLOW_SHUTDOWN = """
import sys, trio
from akshi_mesh.features.node.shutdown import NodeShutdown
from akshi_mesh.program.main import main

stop_gracefully = NodeShutdown.stop_gracefully

async def stop_slowly(self):
    await stop_gracefully(self)
    await trio.sleep({delay_s})

NodeShutdown.stop_gracefully = stop_slowly
shutdown_watchdog.CLOSING_S = {closing_s}
sys.exit(main())
"""
# An `akshi-node` with a service that takes longer than the grace period to clean up.
SLOW_CLEANUP = """
import sys, trio
from akshi_mesh.node_services import NodeServices
from akshi_mesh.program.main import main

async def clean_up_slowly(task_status):
    task_status.started()
    try:
        await trio.sleep_forever()
    finally:
        with trio.CancelScope(shield=True):
            await trio.sleep(3)

connect = NodeServices.connect
NodeServices.connect = lambda services: [*connect(services), clean_up_slowly]
shutdown_watchdog.CLOSING_S = 60
sys.exit(main())
"""
REAL_GRACE = """
from akshi_mesh.process import shutdown_watchdog
shutdown_watchdog.ShutdownWatchdog.__init__.__kwdefaults__["grace_s"] = shutdown_watchdog.GRACE_S
"""


def waits_for_a_server(node: Node, server: Server) -> None:
    _asks(
        node, server, "/silent", ["http-fetch.fetch", json.dumps({"url": f"{server.url}/silent"})]
    )


def reads_an_endless_answer(node: Node, server: Server) -> None:
    _asks(node, server, "/drip", ["http-fetch.fetch", json.dumps({"url": f"{server.url}/drip"})])


def waits_for_a_person(node: Node, _: Server) -> None:
    send(node, "asker", charge("ledger"))
    world.wait_until(lambda: node.must("approvals", "list", "--json").out, "question")


State = Callable[[Node, Server], None]
STATES = pytest.mark.parametrize(
    "enter",
    [spins, waits_for_a_server, reads_an_endless_answer, waits_for_a_payment, waits_for_a_person],
    ids=lambda enter: enter.__name__,
)


@STATES
def test_stop_ends_every_process(host: Node, server: Server, enter: State) -> None:
    enter(host, server)
    processes = family(host)
    assert len(processes) >= 3, "node, zygote, worker"
    stopped = host.must("stop", "--json").objects[0]
    assert stopped == {"stopped": True, "killed": False, "note": stopped["note"]}
    assert_gone(processes)
    hung = [path for path in server.asked if server.asked.count(path) > server.gone.count(path)]
    world.wait_until(lambda: len(server.gone) == len(server.asked), f"end of {hung}")


@STATES
def test_a_second_sigterm_ends_every_process(host: Node, server: Server, enter: State) -> None:
    enter(host, server)
    processes = family(host)
    signals = len(host.events("node.signalled"))
    os.kill(host.pid, signal.SIGTERM)
    world.wait_until(lambda: len(host.events("node.signalled")) > signals, "the first signal")
    host.process.terminate()
    assert_gone(processes)


@contextlib.contextmanager
def hung_event_loop(node: Node, *, first: str = "") -> Iterator[None]:
    """Block the node in a call that never returns."""
    node.process.command = (sys.executable, "-c", first + HANGING)
    node.start()

    def ask() -> None:
        with contextlib.suppress(ControlError):  # the node is killed during the call
            node.process.client.call(trust.list_)

    asker = threading.Thread(target=ask, daemon=True)
    asker.start()
    world.wait_until(lambda: "hangs" in node.process.stderr_lines, "loop that hangs")
    try:
        yield
    finally:
        asker.join(world.WAIT_S)


def test_stop_kills_node_whose_event_loop_hangs(host: Node) -> None:
    with hung_event_loop(host):
        processes = family(host)
        stopped = world.typed(host.home, "stop", hangs=True)
        assert (stopped.code, stopped.out) == (0, "killed a node that did not answer\n")
        assert_gone(processes)


def test_sigterm_kills_node_whose_event_loop_hangs(host: Node) -> None:
    """The node's own watchdog kills it, without any command."""
    with hung_event_loop(host, first=REAL_GRACE):
        processes = family(host)
        os.kill(host.pid, signal.SIGTERM)
        assert_gone(processes)


@pytest.mark.parametrize(
    ("delay_s", "closing_s", "signals", "exit_code"),
    [(3, 60, 1, 0), (3_600, 1, 1, -signal.SIGKILL), (3_600, 3_600, 2, -signal.SIGKILL)],
    ids=["finishes", "too slow", "second signal"],
)
def test_sigterm_waits_for_a_slow_shutdown_within_a_limit(
    host, delay_s, closing_s, signals, exit_code
):
    program = REAL_GRACE + SLOW_SHUTDOWN.format(delay_s=delay_s, closing_s=closing_s)
    host.process.command = (sys.executable, "-c", program)
    host.start()
    before = len(host.events("node.signalled"))
    os.kill(host.pid, signal.SIGTERM)
    if signals == 2:
        world.wait_until(lambda: len(host.events("node.signalled")) > before, "the first signal")
        os.kill(host.pid, signal.SIGTERM)
    assert host.process.process.wait(world.WAIT_S) == exit_code


def test_sigterm_waits_for_a_service_that_cleans_up_slowly(host: Node) -> None:
    host.process.command = (sys.executable, "-c", REAL_GRACE + SLOW_CLEANUP)
    host.start()
    os.kill(host.pid, signal.SIGTERM)
    assert host.process.process.wait(world.WAIT_S) == 0


def test_interrupted_payment_counts_after_the_next_start(host: Node, server: Server) -> None:
    waits_for_a_payment(host, server)
    host.must("stop")
    host.start()
    (info,) = host.must("spend", "show", "--json").objects
    assert [payment["standing"] for payment in info["open"]] == ["aborted_unknown"]


def test_spend_kill_interrupts_only_payments(host, server):
    assert_spend_kill_interrupts_only_payments(host, server)
