"""Limits how often an agent's decisions notify a person, because hundreds of them can wait."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from akshi_mesh.features.approvals.operations import ApprovalInfo, is_decision
from sandbox.rules.approvals import PENDING_PER_AGENT_MAX

PAUSE_S: Final = 60.0  # between two notifications for one agent
_Key = tuple[str, str]  # a node, and a request's ID or an agent's name


@dataclass(eq=False, repr=False)
class DecisionPace:
    """Chooses which decisions one destination must not announce yet.

    A notification covers all of an agent's new decisions. A messenger needs a message for each, so
    with `one_by_one`, it gets one at a time, and none while it has several unanswered ones.
    """

    one_by_one: bool

    def __post_init__(self) -> None:
        self._released: set[_Key] = set()
        self._due_s: dict[_Key, float] = {}

    def held(self, pending: Iterable[ApprovalInfo], now_s: float) -> set[_Key]:
        """Return the (node, ID) of those decisions in `pending` that must wait."""
        by_agent: dict[_Key, list[_Key]] = {}
        for info in sorted(filter(is_decision, pending), key=lambda info: info["asked_ms"]):
            keys = by_agent.setdefault((info["node"], info["agent"]), [])
            keys.append((info["node"], info["id"]))
        waiting = {key for keys in by_agent.values() for key in keys}
        self._released &= waiting
        self._due_s = {agent: due_s for agent, due_s in self._due_s.items() if due_s > now_s}
        for agent, keys in by_agent.items():
            new = [key for key in keys if key not in self._released]
            is_full = self.one_by_one and len(keys) - len(new) >= PENDING_PER_AGENT_MAX
            if new and not is_full and agent not in self._due_s:
                self._released.update(new[:1] if self.one_by_one else new)
                self._due_s[agent] = now_s + PAUSE_S
        return waiting - self._released
