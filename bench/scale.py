"""Measure a fleet's broker failover time, and a node's costs among thousands of members.

The extra members are simulated. Each is enrolled with the registrar, has a mailbox, and is
connected to the real broker with a node's subscriptions. The measured nodes store every membership,
as if each member had connected once. The baseline is the same fleet with 50 members.
"""

import base64
import itertools
import json
import os
import re
import resource
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from typing import NamedTuple

import trio

from akshi_mesh.features.fleet.accounts import login_key
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.members import MemberBook
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.circuit import subject_name
from akshi_mesh.transport.nats_bridge import PING_S
from bench import idle
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import WAIT_S, cpu_s, pss_mb, temporary_directory
from identity.keys import Did, SigningKey
from sync.storage.database import Database
from testnet.cluster import running_cluster, work_through_failures
from testnet.fleet import EnrolledKey, RunningFleet, enrol, running_fleet, wait_connected
from testnet.processes import NodeProcess, agent

FEW = 50
MANY = 5_000
TASKS = 200
SETTLED_S = 5.0
QUIET_S = 20.0
PING_ROUNDS = 5
_JWT = re.compile(r"eyJ[\w.-]+")


class NodeCosts(NamedTuple):
    """A fleet node's CPU usage at startup, when idle and per task."""

    start_s: float
    idle_percent: float
    task_ms: float  # Sender and receiver together, excluding the agent.
    pool_task_ms: float


class MemberCosts(NamedTuple):
    """The marginal cost of one fleet member for the registrar and the broker."""

    join_ms: float  # The registrar's CPU time.
    broker_kb: float
    broker_idle_us_per_s: float  # CPU time spent on the member's pings.


class Crowd:
    """Simulated fleet members that stay connected to a broker and only exchange pings."""

    def __init__(self, url: str, fleet: bytes) -> None:
        self._address = BrokerUrl.parse(url).address
        self._fleet = fleet
        self._selector = selectors.DefaultSelector()
        self._is_over = threading.Event()
        self.connections: list[socket.socket] = []

    @contextmanager
    def answering(self) -> Iterator[None]:
        thread = threading.Thread(target=self._answer)
        thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            thread.join()
            for connection in self.connections:
                connection.close()
            self._selector.close()

    def log_in(self, member: EnrolledKey) -> None:
        connection = socket.create_connection((self._address.host, self._address.port), WAIT_S)
        self.connections.append(connection)
        name = subject_name(member.key.public_key)
        jwt = _JWT.search(member.login)
        assert jwt is not None, "the broker credentials must contain a JWT"
        with connection.makefile("rb") as lines:
            nonce = json.loads(lines.readline().removeprefix(b"INFO"))["nonce"]
            signature = login_key(member.key.seed, self._fleet).sign(nonce.encode())
            login = {"jwt": jwt[0], "sig": base64.b64encode(signature).decode(), "verbose": False}
            subjects = [f"akshi.{what}.{name}.>" for what in ("link", "inbox", "claim")]
            commands = [f"CONNECT {json.dumps(login)}"]
            commands += (
                f"SUB {subject} {n}" for n, subject in enumerate([*subjects, "akshi.fleet.revoked"])
            )
            connection.sendall("\r\n".join([*commands, "PING", ""]).encode())
            answer = lines.readline()
        assert answer == b"PONG\r\n", answer
        self._selector.register(connection, selectors.EVENT_READ)

    def ping(self, rounds: int) -> None:
        """Send `rounds` pings on every connection, at a real node's ping interval."""
        for _ in range(rounds):
            began = time.monotonic()
            for connection in self.connections:
                connection.sendall(b"PING\r\n")
            time.sleep(max(0.0, began + PING_S - time.monotonic()))

    @property
    def present(self) -> int:
        return len(self._selector.get_map())

    def _answer(self) -> None:
        while not self._is_over.is_set():
            for key, _ in self._selector.select(0.5):
                assert isinstance(key.fileobj, socket.socket)
                data = b""
                with suppress(OSError):
                    data = key.fileobj.recv(4_096)
                    key.fileobj.sendall(b"PONG\r\n" * data.count(b"PING\r\n"))
                if not data:
                    self._selector.unregister(key.fileobj)


@cache
def _costs(scale: float) -> tuple[NodeCosts, NodeCosts, MemberCosts]:
    """Return a node's costs in a small and in a large fleet, and the marginal cost per member."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    members = {"sender": ["ci"], "worker": ["gpu"]}
    more = max(FEW, round(MANY * scale) - FEW)
    with ExitStack() as stack:
        path = stack.enter_context(temporary_directory())
        fleet = stack.enter_context(running_fleet(path, members, config={"worker": agent("echo")}))
        fleet.allow("a2a:echo", tag="ci")
        crowd = Crowd(fleet.url, Did.parse(fleet.did).public_key)
        stack.enter_context(crowd.answering())
        _grow(fleet, crowd, FEW - len(members) - 1)
        few = _node_costs(fleet)
        broker = fleet.brokers[0].process.pid
        registrar = _pid(fleet.registrar)
        before_s = cpu_s(registrar)
        before_mb = pss_mb(broker)
        _grow(fleet, crowd, more)
        join_ms = 1e3 * (cpu_s(registrar) - before_s)
        broker_mb = pss_mb(broker) - before_mb
        many = _node_costs(fleet)
        ping_s = _used_s([broker], partial(crowd.ping, PING_ROUNDS))
        assert crowd.present == len(crowd.connections), "the broker dropped some connections"
        idle_us = 1e6 * ping_s / (PING_ROUNDS * PING_S) / crowd.present
        return few, many, MemberCosts(join_ms / more, 1e3 * broker_mb / more, idle_us)


def _grow(fleet: RunningFleet, crowd: Crowd, count: int) -> None:
    """Add `count` simulated members to the fleet.

    The real nodes are stopped, and the new memberships are written directly to their storage.
    """
    keys = [SigningKey.from_seed(os.urandom(32)) for _ in range(count)]
    added = trio.run(partial(enrol, fleet.invite("gpu", uses=count), keys, prefix=f"of{count}"))
    for member in added:
        crowd.log_in(member)
    for node in fleet.nodes.values():
        node.stop()
        _introduce(node, added)


def _introduce(node: NodeProcess, members: Sequence[EnrolledKey]) -> None:
    assert node.status is not None, "the node must have been started before"
    me = Did.parse(node.did).public_key
    network = node.status["network"]
    database = Database.open(str(node.home.database_path), schemas=())
    try:
        trust = TrustManager(node.home.path, now_ms=wall_ms)
        book = trust.members = MemberBook(
            database, trust, me=lambda: me, network=lambda: network, note=lambda *_: None
        )
        for member in members:
            refusal = book.take(member.key.public_key, member.chain)
            assert refusal is None, refusal
    finally:
        database.close()


def _node_costs(fleet: RunningFleet) -> NodeCosts:
    """Start the sender and the worker, and measure their startup, idle and per-task CPU usage."""
    sender, worker = nodes = fleet.nodes["sender"], fleet.nodes["worker"]
    for node in nodes:
        node.launch(listen="off")
        node.wait_ready()
        wait_connected(node)
    time.sleep(SETTLED_S)  # Count background work just after startup as part of the startup cost.
    start_s = cpu_s(_pid(sender))
    idle_s = _used_s([_pid(sender)], partial(time.sleep, QUIET_S))
    client = sender.client

    def task_ms(target: str) -> float:
        def send() -> None:
            for _ in range(TASKS):
                client.ask(target, "hello", wait_s=WAIT_S)

        return 1e3 * _used_s([_pid(sender), _pid(worker)], send) / TASKS

    return NodeCosts(start_s, 100 * idle_s / QUIET_S, task_ms("worker/echo"), task_ms("@gpu/echo"))


def _used_s(pids: Sequence[int], act: Callable[[], None]) -> float:
    before_s = sum(map(cpu_s, pids))
    act()
    return sum(map(cpu_s, pids)) - before_s


def _pid(node: NodeProcess) -> int:
    assert node.process is not None, "the node must be running"
    return node.process.pid


def _of_node(scale: float, what: str) -> Sample:
    few, many, _ = _costs(scale)
    return Sample(getattr(many, what), getattr(few, what))


def _of_member(scale: float, what: str) -> Sample:
    return Sample(getattr(_costs(scale)[2], what))


def _measure_pause() -> Sample:
    with temporary_directory() as path, running_cluster(path) as fleet:
        times = sorted(work_through_failures(fleet, "task ").values())
    return Sample(max(later - earlier for earlier, later in itertools.pairwise(times)))


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the scaling benchmarks, with the number of members multiplied by `scale`."""
    of_node = zip(NodeCosts._fields, ("s", "%", "ms", "ms"), strict=True)
    of_member = zip(MemberCosts._fields, ("ms", "KB", "µs/s"), strict=True)
    return (
        Promise("cluster_pause_s", "s", 10, 5, _measure_pause),
        *(
            Promise(f"crowd_{what}", unit, 2, 1.2, partial(_of_node, scale, what))
            for what, unit in of_node
        ),
        *(
            Promise(f"member_{what}", unit, NO_GOAL, NO_GOAL, partial(_of_member, scale, what))
            for what, unit in of_member
        ),
        idle.MANY,
    )
