"""The state machine for one agent's canary rollout. No I/O, no clock.

Each target node has a release history. Deploying pushes a release, and rolling back pops one.

    trying ── runs on the canaries ─────▶ proven: every target gets it when it is online
       └───── fails to start on one ────▶ stopped: targets fall back to the previous release

A node that is offline, refuses, or awaits approval does not count as a canary. The next node takes
its place.
"""

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Annotated, Final

from akshi_mesh.features.deploy.messages import (
    SERIAL_MAX,
    DeployOrder,
    DeployReport,
    OrderKind,
    OrderState,
)
from identity.cbor import OPTIONAL, Record

FIRST_NODES_MAX: Final = 5
HISTORY_MAX: Final = 4  # releases per target, which allows three rollbacks
FORGOTTEN_MAX: Final = 1_024  # per tag; an evicted node that still has the tag is added again
NO_ORDER: Final = 0
WITHDRAWAL: Final = 1  # a sentinel; real release numbers are higher


class ReleaseState(StrEnum):
    """Whether a release is still on its canary nodes, has passed them, or has failed."""

    TRYING = "trying"
    PROVEN = "proven"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class AgentRelease(Record):
    """The package that one deploy command rolls out, or a removal if `digest` is empty."""

    agent: Annotated[str, 1]
    number: Annotated[int, 2]
    standing: Annotated[ReleaseState, 3]
    version: Annotated[str, 4] = ""
    digest: Annotated[bytes, 5] = b""
    size: Annotated[int, 6] = 0
    failed_on: Annotated[bytes, 7] = b""
    why: Annotated[str, 8] = ""
    is_native: Annotated[bool, 9, OPTIONAL] = False  # the package runs in tier 2


@dataclass(frozen=True, slots=True)
class RolloutTarget(Record):
    """The state of an agent's rollout on one target node.

    Attributes:
        history: the numbers of the agent releases assigned to the node, newest last.
        ordered: the release number in the latest deployment request to the node. NO_ORDER if there
            is no request, or WITHDRAWAL if the node was asked to cancel an unfinished deployment.
        serial: the sequence number of the latest request.
        floor: the next request's serial must be greater than this. Only user commands raise it, so
            restoring this node from a backup never downgrades the target automatically.
        report: the node's latest status report, which may be for an earlier request.
    """

    agent: Annotated[str, 1]
    peer: Annotated[bytes, 2]
    name: Annotated[str, 3]
    history: Annotated[tuple[int, ...], 4] = ()
    ordered: Annotated[int, 5] = NO_ORDER
    serial: Annotated[int, 6] = 0
    floor: Annotated[int, 7] = 0
    report: Annotated[DeployReport | None, 8] = None

    @property
    def state(self) -> OrderState | None:
        """The state that the node reported for its latest deployment request, or None."""
        return self.report.state if self.report and self.report.serial == self.serial else None

    @property
    def is_finished(self) -> bool:
        return self.ordered == NO_ORDER or (self.state is not None and self.state.is_final)


@dataclass(frozen=True, slots=True)
class RolloutTag(Record):
    """A node tag that an agent is deployed to.

    `history` lists the agent releases deployed to the tag. Nodes that get the tag later inherit it.

    Attributes:
        forgotten: the nodes most recently removed with `deploy remove-record`. They do not
            become targets again, even if they still have the tag.
    """

    agent: Annotated[str, 1]
    tag: Annotated[str, 2]
    history: Annotated[tuple[int, ...], 3] = ()
    forgotten: Annotated[tuple[bytes, ...], 4] = ()


Changed = list[AgentRelease | RolloutTarget | RolloutTag]


@dataclass(eq=False)
class Rollout:
    """The state of one agent's deployment to other nodes.

    Methods return changed records, which the caller stores and then passes to `apply`. A target for
    which `is_gone` is true keeps its record, but nothing waits for it.
    """

    agent: str
    releases: dict[int, AgentRelease] = field(default_factory=dict)
    targets: dict[bytes, RolloutTarget] = field(default_factory=dict)
    tags: dict[str, RolloutTag] = field(default_factory=dict)  # only those with a history
    is_gone: Callable[[bytes], bool] = lambda _peer: False

    def remaining(self) -> list[RolloutTarget]:
        return [target for target in self.targets.values() if not self.is_gone(target.peer)]

    def apply(self, changed: Changed) -> None:
        for record in changed:
            if isinstance(record, AgentRelease):
                self.releases[record.number] = record
            elif isinstance(record, RolloutTarget):
                self.targets[record.peer] = record
            elif record.history:
                self.tags[record.tag] = record
            else:
                self.tags.pop(record.tag, None)

    def wanted(self, target: RolloutTarget) -> AgentRelease | None:
        """Return the agent release that the node `target` should have, or None.

        A release whose rollout was halted is skipped, unless it is already installed on that node.
        """
        runs = target.state in (OrderState.RUNNING, OrderState.STOPPED)
        for release in map(self.releases.__getitem__, reversed(target.history)):
            if release.standing != ReleaseState.STOPPED or (
                runs and target.ordered == release.number
            ):
                return release
        return None

    def wants_native(self, peer: bytes) -> bool:
        release = self.wanted(self.targets[peer]) if peer in self.targets else None
        return release is not None and release.is_native

    def due(self, target: RolloutTarget) -> int:
        """Return the number of the agent release that the node `target` should be told to run.

        WITHDRAWAL means that its unfinished deployment should be cancelled instead. A new request
        must be sent whenever the result differs from `target.ordered`.
        """
        if (release := self.wanted(target)) is not None:
            return release.number
        return target.ordered if target.is_finished else WITHDRAWAL

    def order_of(self, target: RolloutTarget) -> DeployOrder | None:
        """Return the current deployment request for the node `target`.

        Return None if no request has been issued yet, or if the last one is obsolete.
        """
        if target.ordered == NO_ORDER or target.ordered != self.due(target):
            return None
        if target.ordered == WITHDRAWAL:
            return DeployOrder(self.agent, target.serial, OrderKind.WITHDRAW)
        release = self.releases[target.ordered]
        kind = OrderKind.INSTALL if release.digest else OrderKind.REMOVE
        return DeployOrder(self.agent, target.serial, kind, release.digest, release.size)

    def is_pending(self, peer: bytes, tags: Collection[str]) -> bool:
        """Return whether a package is still to be installed on `peer`, which has `tags`."""
        if (target := self.targets.get(peer)) is None:
            known = (self.tags[tag] for tag in tags if tag in self.tags)
            return any(peer not in tag.forgotten and self._working(tag.history) for tag in known)
        release = self.wanted(target)
        if release is None or not release.digest:
            return False
        return release.number != target.ordered or not target.is_finished

    def with_newest(
        self, peers: Collection[bytes], tags: Collection[str]
    ) -> tuple[list[bytes], list[str]]:
        """Return those of `peers` and `tags` that were given the newest package among them all.

        A package dates from its first deployment, so adding a node does not make it newer.
        """
        of_peers = {peer: t.history[-1] for peer, t in self.targets.items() if peer in peers}
        of_tags = {tag: known.history[-1] for tag, known in self.tags.items() if tag in tags}
        numbers = {number for peer, number in of_peers.items() if not self.is_gone(peer)}
        numbers.update(of_tags.values())
        digests = (self.releases[number].digest for number in sorted(numbers or of_peers.values()))
        newest = list(dict.fromkeys(filter(None, digests)))[-1:]
        return (
            [peer for peer, number in of_peers.items() if self.releases[number].digest in newest],
            [tag for tag, number in of_tags.items() if self.releases[number].digest in newest],
        )

    def unused(self) -> list[AgentRelease]:
        """Return the agent releases that no target node or node tag refers to."""
        used = {
            number
            for target in self.targets.values()
            for number in (*target.history, target.ordered)
        }
        used.update(*(tag.history for tag in self.tags.values()))
        return [release for number, release in self.releases.items() if number not in used]

    # --- commands ---------------------------------------------------------------------------------

    def next_number(self) -> int:
        return max(self.releases, default=WITHDRAWAL) + 1

    def deploy(self, release: AgentRelease, names: dict[bytes, str], *, now_ms: int) -> Changed:
        """Return the records that assign `release` to the nodes in `names`, a {key: name} dict.

        If `release` removes the agent, the nodes' release history is cleared.
        """
        changed: Changed = [release]
        for peer, name in names.items():
            target = self.targets.get(peer) or RolloutTarget(self.agent, peer, name)
            history = self._with(target.history, release)
            changed.append(replace(_commanded(target, now_ms), name=name, history=history))
        return changed

    def deploy_to_tags(self, release: AgentRelease, tags: Iterable[str]) -> Changed:
        """Return the records that assign `release` to nodes that get one of `tags` later.

        If `release` removes the agent, such nodes get nothing.
        """
        known = (self.tags.get(tag) or RolloutTag(self.agent, tag) for tag in tags)
        return [
            RolloutTag(
                self.agent, old.tag, self._with(old.history, release) if release.digest else ()
            )
            for old in known
        ]

    def include(self, tag: str, names: dict[bytes, str], *, now_ms: int) -> Changed:
        """Return records that add the nodes in `names`, which have `tag`, to this deployment.

        Each new node inherits the tag's release history.
        """
        if (known := self.tags.get(tag)) is None:
            return []
        new = names.keys() - self.targets.keys() - set(known.forgotten)
        return [
            RolloutTarget(self.agent, peer, names[peer], known.history, floor=now_ms)
            for peer in sorted(new, key=names.__getitem__)
        ]

    def forget(self, peers: Sequence[bytes], tags: Collection[str]) -> Changed:
        """Return the updated tag records for no longer deploying the agent to `tags` and `peers`.

        The nodes in `peers` are excluded from all remaining tags, so that they are not added again.
        """
        return [
            RolloutTag(self.agent, tag)
            if tag in tags
            else replace(record, forgotten=(*record.forgotten, *peers)[-FORGOTTEN_MAX:])
            for tag, record in self.tags.items()
        ]

    def roll_back_tags(self, tags: Iterable[str]) -> Changed:
        known = (self.tags[tag] for tag in tags if tag in self.tags)
        earlier = ((tag, tuple(self._working(tag.history[:-1]))) for tag in known)
        return [replace(tag, history=history) for tag, history in earlier if history]

    def roll_back(self, peers: Iterable[bytes], *, now_ms: int) -> Changed:
        """Return updated records that move each of `peers` back to its previous working release.

        Nodes that have no such release are left out.
        """
        changed: Changed = []
        for target in map(self.targets.__getitem__, peers):
            if history := tuple(self._working(target.history[:-1])):
                ordered = NO_ORDER if target.is_finished else target.ordered  # forces a new order
                changed.append(
                    replace(_commanded(target, now_ms), history=history, ordered=ordered)
                )
        return changed

    def _with(self, history: Iterable[int], release: AgentRelease) -> tuple[int, ...]:
        earlier = self._working(history) if release.digest else []
        if earlier and self.releases[earlier[-1]].digest == release.digest:
            earlier.pop()  # the same package again
        return (*earlier, release.number)[-HISTORY_MAX:]

    def _working(self, history: Iterable[int]) -> list[int]:
        found = map(self.releases.__getitem__, history)
        return [
            release.number
            for release in found
            if release.digest and release.standing != ReleaseState.STOPPED
        ]

    # --- events -----------------------------------------------------------------------------------

    def reported(self, peer: bytes, report: DeployReport) -> Changed:
        """Process a node's status report, unless it is for an outdated deployment request."""
        target = self.targets.get(peer)
        if target is None or report.serial != target.serial or report == target.report:
            return []
        changed: Changed = [replace(target, report=report)]
        release = self.releases.get(target.ordered)
        if (
            report.state == OrderState.FAILED
            and release
            and release.standing == ReleaseState.TRYING
        ):
            changed += [
                replace(release, standing=ReleaseState.STOPPED, failed_on=peer, why=report.why)
            ]
        return changed

    def step(
        self, *, is_there: Callable[[bytes], bool], is_slow: Callable[[bytes], bool]
    ) -> Changed:
        """Advance the rollout by one step, and return the changed records.

        The caller should apply the records and call this again, until the result is empty. Only
        nodes for which `is_there` is true (they are online) get deployment requests. A new release
        goes to a few canary nodes first. If `is_slow` is true for a canary, another node is tried.
        """
        changed: Changed = []
        trying: dict[int, list[RolloutTarget]] = {}
        for target in self.remaining():
            due = self.due(target)
            if due in self.releases and self.releases[due].standing == ReleaseState.TRYING:
                trying.setdefault(due, []).append(target)
            elif due != target.ordered and is_there(target.peer):
                changed.append(_ordered(target, due))
        at_work = (None, OrderState.FETCHING, OrderState.INSTALLING)
        for number, targets in trying.items():
            # A tenth of the targets are canaries, up to a limit.
            canaries = min(FIRST_NODES_MAX, math.ceil(len(targets) / 10))
            good = sum(t.ordered == number and t.state == OrderState.RUNNING for t in targets)
            online = [target for target in targets if is_there(target.peer)]
            busy = sum(
                t.ordered == number and t.state in at_work and not is_slow(t.peer) for t in online
            )
            free = [target for target in online if target.ordered != number]
            # If no other node can be tried right now, a single success proves the release.
            if good >= canaries or (good and not busy and not free):
                changed.append(replace(self.releases[number], standing=ReleaseState.PROVEN))
            else:
                changed += [
                    _ordered(target, number) for target in free[: max(0, canaries - good - busy)]
                ]
        return changed


def _commanded(target: RolloutTarget, now_ms: int) -> RolloutTarget:
    return replace(target, floor=max(now_ms, target.report.latest if target.report else 0))


def _ordered(target: RolloutTarget, number: int) -> RolloutTarget:
    serial = min(max(target.serial, target.floor) + 1, SERIAL_MAX)
    return replace(target, ordered=number, serial=serial)
