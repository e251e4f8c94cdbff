"""Decide which node gets which version of one agent next. No I/O, no clock.

Each target has a history of releases; a deployment adds one, and a rollback takes the last away.

    trying ── the first nodes run it ──▶ proven: every target gets it, whenever it is there
       └───── it does not start on one ─▶ stopped: every target wants the release before it

A node that is absent, refuses, or waits for a person is not one of the first: the next one is.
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
from identity.cbor import Record

FIRST_NODES_MAX: Final = 5
HISTORY_MAX: Final = 4  # releases of a target, so three rollbacks
FORGOTTEN_MAX: Final = 1_024  # of a tag; an earlier one that still has the tag is taken again
NO_ORDER: Final = 0
WITHDRAWAL: Final = 1  # in place of a release; their numbers are higher


class ReleaseState(StrEnum):
    """What is known of a release."""

    TRYING = "trying"
    PROVEN = "proven"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class AgentRelease(Record):
    """One package as one command has deployed it; without `digest`, a removal."""

    agent: Annotated[str, 1]
    number: Annotated[int, 2]
    standing: Annotated[ReleaseState, 3]
    version: Annotated[str, 4] = ""
    digest: Annotated[bytes, 5] = b""
    size: Annotated[int, 6] = 0
    failed_on: Annotated[bytes, 7] = b""
    why: Annotated[str, 8] = ""


@dataclass(frozen=True, slots=True)
class RolloutTarget(Record):
    """One node of a deployment.

    Attributes:
        history: the numbers of its releases, the newest last.
        ordered: the release of its last order, NO_ORDER or WITHDRAWAL.
        serial: that of its last order.
        floor: the next serial is higher. Only a command raises it, so that a node that was restored
            from a backup takes nobody back by itself.
        report: the last one, perhaps on an earlier order.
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
        """The state of its last order, if that is known."""
        return self.report.state if self.report and self.report.serial == self.serial else None

    @property
    def is_finished(self) -> bool:
        return self.ordered == NO_ORDER or (self.state is not None and self.state.is_final)


@dataclass(frozen=True, slots=True)
class RolloutTag(Record):
    """A tag of a deployment: a node that gets it later begins with this `history`.

    Attributes:
        forgotten: the last nodes that a command has dropped; they are not taken again.
    """

    agent: Annotated[str, 1]
    tag: Annotated[str, 2]
    history: Annotated[tuple[int, ...], 3] = ()
    forgotten: Annotated[tuple[bytes, ...], 4] = ()


Changed = list[AgentRelease | RolloutTarget | RolloutTag]


@dataclass(eq=False)
class Rollout:
    """The deployment of one agent. Its methods return changed records, which `apply` takes."""

    agent: str
    releases: dict[int, AgentRelease] = field(default_factory=dict)
    targets: dict[bytes, RolloutTarget] = field(default_factory=dict)
    tags: dict[str, RolloutTag] = field(default_factory=dict)  # only those with a history

    def apply(self, changed: Changed) -> None:
        for one in changed:
            if isinstance(one, AgentRelease):
                self.releases[one.number] = one
            elif isinstance(one, RolloutTarget):
                self.targets[one.peer] = one
            elif one.history:
                self.tags[one.tag] = one
            else:
                self.tags.pop(one.tag, None)

    def wanted(self, target: RolloutTarget) -> AgentRelease | None:
        """Return the release that a target should have; one that runs there stays."""
        runs = target.state in (OrderState.RUNNING, OrderState.STOPPED)
        for release in map(self.releases.__getitem__, reversed(target.history)):
            if release.standing != ReleaseState.STOPPED or (
                runs and target.ordered == release.number
            ):
                return release
        return None

    def due(self, target: RolloutTarget) -> int:
        """Return what the order of a target should be; it has that if `ordered` is the same."""
        if (release := self.wanted(target)) is not None:
            return release.number
        return target.ordered if target.is_finished else WITHDRAWAL

    def order_of(self, target: RolloutTarget) -> DeployOrder | None:
        """Return the order of a target, unless it has none or an outdated one."""
        if target.ordered == NO_ORDER or target.ordered != self.due(target):
            return None
        if target.ordered == WITHDRAWAL:
            return DeployOrder(self.agent, target.serial, OrderKind.WITHDRAW)
        release = self.releases[target.ordered]
        kind = OrderKind.INSTALL if release.digest else OrderKind.REMOVE
        return DeployOrder(self.agent, target.serial, kind, release.digest, release.size)

    def unused(self) -> list[AgentRelease]:
        """Return the releases that no target and no tag refers to."""
        used = {
            one for target in self.targets.values() for one in (*target.history, target.ordered)
        }
        used.update(*(tag.history for tag in self.tags.values()))
        return [release for number, release in self.releases.items() if number not in used]

    # --- commands ---------------------------------------------------------------------------------

    def next_number(self) -> int:
        return max(self.releases, default=WITHDRAWAL) + 1

    def deploy(self, release: AgentRelease, names: dict[bytes, str], *, now_ms: int) -> Changed:
        """Let these nodes want `release`; a removal ends their history."""
        changed: Changed = [release]
        for peer, name in names.items():
            target = self.targets.get(peer) or RolloutTarget(self.agent, peer, name)
            history = self._with(target.history, release)
            changed.append(replace(_commanded(target, now_ms), name=name, history=history))
        return changed

    def deploy_to_tags(self, release: AgentRelease, tags: Iterable[str]) -> Changed:
        """Let the later members of these tags want `release`; a removal ends that."""
        known = (self.tags.get(tag) or RolloutTag(self.agent, tag) for tag in tags)
        return [
            RolloutTag(self.agent, one.tag, self._with(one.history, release) * bool(release.digest))
            for one in known
        ]

    def include(self, tag: str, names: dict[bytes, str], *, now_ms: int) -> Changed:
        """Give the history of a tag to those of its nodes that are new."""
        if (known := self.tags.get(tag)) is None:
            return []
        new = names.keys() - self.targets.keys() - set(known.forgotten)
        return [
            RolloutTarget(self.agent, peer, names[peer], known.history, floor=now_ms)
            for peer in sorted(new, key=names.__getitem__)
        ]

    def forget(self, peers: Sequence[bytes], tags: Collection[str]) -> Changed:
        """End these tags, and keep the others from taking these nodes again."""
        return [
            RolloutTag(self.agent, tag)
            if tag in tags
            else replace(one, forgotten=(*one.forgotten, *peers)[-FORGOTTEN_MAX:])
            for tag, one in self.tags.items()
        ]

    def roll_back_tags(self, tags: Iterable[str]) -> Changed:
        known = (self.tags[tag] for tag in tags if tag in self.tags)
        earlier = ((one, tuple(self._working(one.history[:-1]))) for one in known)
        return [replace(one, history=history) for one, history in earlier if history]

    def roll_back(self, peers: Iterable[bytes], *, now_ms: int) -> Changed:
        """Take the last release from those of these nodes that have one before it."""
        changed: Changed = []
        for target in map(self.targets.__getitem__, peers):
            if history := tuple(self._working(target.history[:-1])):
                ordered = NO_ORDER if target.is_finished else target.ordered  # so it is told anew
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
        return [one.number for one in found if one.digest and one.standing != ReleaseState.STOPPED]

    # --- events -----------------------------------------------------------------------------------

    def reported(self, peer: bytes, report: DeployReport) -> Changed:
        """Take the report of a node. One on another order than its last changes nothing."""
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
        """Give orders to the nodes whose turn it is; call it until nothing changes.

        A node that `is_slow` has taken too long to hold up the others.
        """
        changed: Changed = []
        trying: dict[int, list[RolloutTarget]] = {}
        for target in self.targets.values():
            due = self.due(target)
            if due in self.releases and self.releases[due].standing == ReleaseState.TRYING:
                trying.setdefault(due, []).append(target)
            elif due != target.ordered and is_there(target.peer):
                changed.append(_ordered(target, due))
        at_work = (None, OrderState.FETCHING, OrderState.INSTALLING)
        for number, targets in trying.items():
            first = min(FIRST_NODES_MAX, math.ceil(len(targets) / 10))
            good = sum(t.ordered == number and t.state == OrderState.RUNNING for t in targets)
            there = [target for target in targets if is_there(target.peer)]
            busy = sum(
                t.ordered == number and t.state in at_work and not is_slow(t.peer) for t in there
            )
            free = [target for target in there if target.ordered != number]
            if good >= first or (good and not busy and not free):
                changed.append(replace(self.releases[number], standing=ReleaseState.PROVEN))
            else:
                changed += [_ordered(one, number) for one in free[: max(0, first - good - busy)]]
        return changed


def _commanded(target: RolloutTarget, now_ms: int) -> RolloutTarget:
    return replace(target, floor=max(now_ms, target.report.latest if target.report else 0))


def _ordered(target: RolloutTarget, number: int) -> RolloutTarget:
    serial = min(max(target.serial, target.floor) + 1, SERIAL_MAX)
    return replace(target, ordered=number, serial=serial)
