"""A testnet for developing agents: inspect nodes, kill and restart them, cut and heal links.

`LocalMesh` implements both the `akshi-node testnet` commands and the pytest fixture.
"""

import contextlib
import itertools
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Literal, TypedDict

from akshi_mesh.client import NoNode
from akshi_mesh.config.load import load_config
from akshi_mesh.config.model import Config
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.trust import operations as trust
from identity.errors import AkshiError
from identity.permissions import MICRO_MAX, Capability, DailySpend
from identity.trust_entries import is_petname
from testnet.broker import mesh_broker
from testnet.clock import ShiftedClock
from testnet.processes import NodeProcess, Testnet, agent, mesh_journal, running_nodes, wait_for
from testnet.proxies import LinkProxies, running_proxies

NODES_MAX = 32  # Each node takes at least two processes and about 60 MB.
LOG_LINES_MAX = 20_000  # For all nodes together: a few megabytes of memory.


class NodeSummary(TypedDict):
    """The state of a testnet node. `linked`, `relayed` and `cut` hold the names of peers.

    Attributes:
        linked: Peers that are connected by any path.
        relayed: Connected peers whose traffic passes through another node or a broker.
        cut: Peers whose direct link has been cut.
    """

    name: str
    did: str
    address: str | None
    home: str
    state: Literal["running", "unresponsive", "stopped", "killed", "crashed"]
    pid: int | None
    linked: list[str]
    relayed: list[str]
    cut: list[str]


class MeshLog:
    """The most recent log lines of several nodes, numbered in order of arrival. Thread-safe."""

    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        self._lines: deque[tuple[int, str, str]] = deque(maxlen=LOG_LINES_MAX)
        self._numbers = itertools.count(1)
        self._lock = threading.Lock()
        for node in nodes:
            for line in list(node.stderr_lines):
                self._append(node.name, line)
            node.on_log = partial(self._append, node.name)

    def read(self, name: str | None = None, after: int = 0) -> list[tuple[int, str, str]]:
        """Return (number, node name, text) for each line after number `after`."""
        with self._lock:
            return [
                (number, node, text)
                for number, node, text in self._lines
                if number > after and name in (None, node)
            ]

    def _append(self, name: str, line: str) -> None:
        with self._lock:
            self._lines.append((next(self._numbers), name, line))


class LocalMesh:
    """Controls the running nodes of a testnet, which can be killed, restarted or disconnected.

    Look up a node by name, as in ``mesh["node-1"].client``. An unknown name raises `UsageError`.
    """

    def __init__(
        self,
        nodes: Sequence[NodeProcess],
        proxies: LinkProxies | None = None,
        *,
        own_clocks: bool = False,
    ) -> None:
        self.nodes = list(nodes)
        self.log = MeshLog(nodes)
        self.killed: set[str] = set()
        self._proxies = proxies
        self._clocks = {node.name: ShiftedClock(node) for node in nodes} if own_clocks else {}
        self._trusted: set[tuple[str, str]] = set()

    def __getitem__(self, name: str) -> NodeProcess:
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise UsageError(f"the testnet has no node named {name!r}", hint=f"choose from {names}")

    def status(self) -> list[NodeSummary]:
        """Return the state and the links of every node."""
        return [self._summarize(node) for node in self.nodes]

    def logs(self, name: str) -> list[str]:
        """Return a node's recent log lines, including those from before a restart."""
        return [text for _, _, text in self.log.read(self[name].name)]

    def trust(
        self,
        name: str,
        peer: str,
        *,
        allow: Sequence[str] = (),
        caps: Sequence[str] | None = None,
        budget: str | None = None,
    ) -> None:
        """Make node `name` trust `peer`, like `trust add` with `--allow`, `--cap` and `--budget`.

        Trust goes one way, and a link needs both. The call that makes it mutual waits for the link,
        unless the link is cut or the peer is down.
        """
        self._pairs(name, peer)  # checks both names
        self._add_trust(name, peer, allow, caps, budget)
        is_cut = self._proxies is not None and self._proxies.is_cut(name, peer)
        if (peer, name) in self._trusted and not is_cut and not self[peer].has_ended:
            Testnet([self[name], self[peer]]).wait_linked()

    def _add_trust(
        self,
        name: str,
        peer: str,
        allow: Sequence[str],
        caps: Sequence[str] | None,
        budget: str | None,
    ) -> None:
        address = None
        if self._proxies is not None and (name, peer) not in self._trusted:
            address = self._proxies.add(name, peer, self[peer].address)
        did = self[peer].did
        self[name].client.call(
            trust.add, did, name=peer, address=address, allow=allow, caps=caps, spend=budget
        )
        self._trusted.add((name, peer))

    def kill(self, name: str) -> None:
        """Kill a node with SIGKILL. Its data stays on disk."""
        self[name].kill()
        self.killed.add(name)

    def restart(self, name: str) -> None:
        """Start a node again with the same key, data and address, and wait until it is ready.

        A running node is stopped first. On Linux, the node exits when the calling thread does.

        Raises:
            CommandFailed: The node did not start.
        """
        node = self[name]
        # If the start fails, perhaps on a typo in runtime.toml, the node must not count as crashed.
        self.killed.add(name)
        node.stop()
        node.stderr_lines.clear()  # Otherwise the error of an earlier start would be reported.
        node.launch(listen=node.address or "off")
        node.wait_ready()
        self.killed.remove(name)
        _approve_edited_agents(node)

    def cut(self, name: str, peer: str | None = None) -> None:
        """Cut the direct link between two nodes or, without `peer`, all links of one node.

        Two nodes that still have a common peer reconnect through that peer.
        """
        proxies = self._require_proxies()
        pairs = self._pairs(name, peer)
        for pair in pairs:
            proxies.cut(*pair)
        for first, second in pairs:
            is_down = partial(self._is_direct_link_down, first, second)
            wait_for(is_down, f"{first} and {second} to disconnect")

    def heal(self, name: str | None = None, peer: str | None = None) -> None:
        """Restore one link, all links of one node or, without arguments, every link.

        The nodes reconnect on their own schedule, so this does not wait for them.
        """
        proxies = self._require_proxies()
        pairs = self._pairs(name, peer)
        for pair in pairs:
            proxies.heal(*pair)
        relayed = {node["name"]: node["relayed"] for node in self.status()}
        for source, target in pairs:
            if target in relayed[source]:
                # While a relayed link works, a node retries a known address only every ten minutes.
                # It tries a new address within seconds.
                address = proxies.add(source, target, self[target].address)
                self[source].client.call(trust.add, self[target].did, address=address)

    def shift_clock(self, seconds: float, name: str | None = None) -> None:
        """Move the clock of every node, or of one, forward or back. Shifts add up.

        To a node, a forward shift looks like a sleep of its machine: schedules become due, and
        tasks expire. Timeouts, and the clocks of native agents, do not move.
        """
        for node in self.nodes if name is None else [self[name]]:
            self._require_clock(node.name).shift(seconds)

    def set_clock_error(self, seconds: float, name: str) -> None:
        """Give one node a wrong date, without letting time pass. Zero corrects the date."""
        self._require_clock(self[name].name).set_error(seconds)

    def _require_clock(self, name: str) -> ShiftedClock:
        if not self._clocks:
            why = "this testnet runs on the machine's clock"
            raise UsageError(why, hint="start it with own_clocks=True")
        return self._clocks[name]

    def _require_proxies(self) -> LinkProxies:
        if self._proxies is None:
            raise UsageError(
                "links cannot be cut or healed in a testnet with a broker or a fleet",
                hint="start the testnet without --broker and --fleet",
            )
        return self._proxies

    def _pairs(self, name: str | None, peer: str | None) -> list[tuple[str, str]]:
        ends = {self[end].name for end in (name, peer) if end is not None}
        if name is not None and name == peer:
            raise UsageError(f"{name} has no link to itself", hint="specify two different nodes")
        pairs = itertools.combinations((node.name for node in self.nodes), 2)
        return [pair for pair in pairs if ends.issubset(pair)]

    def _is_direct_link_down(self, first: str, second: str) -> bool:
        for name, peer in ((first, second), (second, first)):
            summary = self._summarize(self[name])
            if peer in summary["linked"] and peer not in summary["relayed"]:
                return False
        return True

    def _summarize(self, node: NodeProcess) -> NodeSummary:
        assert node.process is not None, "the node has been launched"
        summary = NodeSummary(
            name=node.name,
            did=node.did,
            address=node.address or None,
            home=str(node.home.path),
            state="running",
            pid=None,
            linked=[],
            relayed=[],
            cut=[],
        )
        peers = {}
        if node.name in self.killed:
            summary["state"] = "killed"
        elif node.has_ended:
            summary["state"] = "crashed" if node.process.returncode else "stopped"
        else:
            summary["pid"] = node.process.pid
            try:
                peers = {peer["did"]: peer for peer in node.client.call(node_api.peers)}
            except NoNode:
                summary["state"] = "unresponsive"
        for other in self.nodes:
            peer = peers.get(other.did)
            if peer is not None and peer["state"] == "linked":
                summary["linked"].append(other.name)
                if peer["via"]:
                    summary["relayed"].append(other.name)
            if self._proxies is not None and self._proxies.is_cut(node.name, other.name):
                summary["cut"].append(other.name)
        return summary


@contextlib.contextmanager
def running_mesh(
    directory: Path,
    count: int = 3,
    *,
    config: Path | None = None,
    broker_url: str | None = None,
    on_step: Callable[[str], None] = lambda _: None,
    own_clocks: bool = False,
) -> Iterator[LocalMesh]:
    """Run `count` connected nodes, named node-1 and so on, with their data in `directory`.

    All nodes load the runtime.toml at `config`. If `config` is None, they run the example agents
    instead, and `broker_url` can specify a broker to carry all their traffic. `own_clocks` enables
    `LocalMesh.shift_clock`.
    """
    _check_count(count)
    names = [f"node-{number + 1}" for number in range(count)]
    spend = None if config is None else _peer_budget(load_config(config, home=directory / names[0]))
    settings = _example_config(names, broker_url)
    nodes = [NodeProcess.create(name, directory / name, settings) for name in names]
    if config is not None:
        for node in nodes:
            node.config = config.absolute()
    # This is only an upper bound. An agent still gets just what it declares.
    caps = [capability.value for capability in Capability]
    with _running(nodes, broker_url, on_step, own_clocks=own_clocks) as mesh:
        for name, peer in itertools.permutations(names, 2):
            mesh._add_trust(name, peer, ["a2a:*", "journal:*"], caps, spend)
        Testnet(nodes).wait_linked()
        on_step("all nodes are connected")
        yield mesh


@contextlib.contextmanager
def running_named_mesh(
    directory: Path, configs: Mapping[str, str | Path | None], *, own_clocks: bool = False
) -> Iterator[LocalMesh]:
    """Run a node for each name in `configs`, with that runtime.toml, or an empty one for None.

    No node trusts another until you call `LocalMesh.trust`.
    """
    _check_count(len(configs))
    nodes = []
    for name, config in configs.items():
        if not is_petname(name):
            hint = "use a short name of letters, digits and hyphens, other than self"
            raise UsageError(f"{name!r} is not a valid name for a node", hint=hint)
        node = NodeProcess.create(name, directory / name, "")
        if config is not None:
            node.config = Path(config).absolute()
            load_config(node.config, home=node.home.path)  # report a mistake before any node starts
        nodes.append(node)
    with _running(nodes, None, lambda _: None, own_clocks=own_clocks) as mesh:
        yield mesh


def _check_count(count: int) -> None:
    if not 1 <= count <= NODES_MAX:
        raise UsageError(f"a testnet must have 1 to {NODES_MAX} nodes, not {count}")


@contextlib.contextmanager
def _running(
    nodes: Sequence[NodeProcess],
    broker_url: str | None,
    on_step: Callable[[str], None],
    *,
    own_clocks: bool,
) -> Iterator[LocalMesh]:
    with contextlib.ExitStack() as stack:
        proxies = None if broker_url else stack.enter_context(running_proxies())
        mesh = LocalMesh(nodes, proxies, own_clocks=own_clocks)
        listen = "off" if broker_url else "127.0.0.1:0"
        stack.enter_context(running_nodes(nodes, listen=listen, on_step=on_step))
        for node in nodes:
            _approve_edited_agents(node)
        yield mesh


def _approve_edited_agents(node: NodeProcess) -> None:
    """Approve and load the code of each agent that was edited since the node last ran it.

    An ordinary node leaves such an agent stopped until its owner approves the change. A testnet is
    for trying out edits, and a new one would run the same files without asking.
    """
    for spec in load_config(node.config, home=node.home.path).agents:
        if spec.ships_with_node or spec.wasm_cid is not None:
            continue
        # Code that is missing or does not load leaves its agent stopped, but not the node.
        with contextlib.suppress(AkshiError, OperatorError, OSError):
            cid = file_cid(spec)
            if node.client.call(agents.approved, spec.name) not in ("", cid):
                node.client.call(agents.approve, spec.name, cid)
                node.client.call(agents.reload, spec.name)


def _peer_budget(config: Config) -> str | None:
    """Return the daily spending limit to grant each peer, or None if no agent has a budget.

    It is the sum of the agents' daily budgets, so that a peer's tasks can use paid models. Only
    budgets in the same currency as the first one are counted.
    """
    budgets = [spec.spend.daily for spec in config.agents if spec.spend and spec.spend.daily.micro]
    if not budgets:
        return None
    currency = budgets[0].currency  # A trust entry holds a single currency.
    total_micro = sum(budget.micro for budget in budgets if budget.currency == currency)
    return str(DailySpend(min(total_micro, MICRO_MAX), currency))


def _example_config(names: Sequence[str], broker_url: str | None) -> str:
    return (
        (mesh_broker(broker_url) if broker_url else "")
        + mesh_journal("notes")
        + mesh_journal("scribe")
        + agent("echo")
        + agent("scribe", capabilities=["journal"])
        + agent("relay", capabilities=["a2a"], peers=[f"{name}/*" for name in ("self", *names)])
    )
