"""Write a rule into runtime.toml, so that an agent no longer asks for acts like one it asked for.

    http_fetch = true  ──▶  http_fetch = { when = "always", allow = ["GET https://example.org"] }

The rule gets one more entry in `allow`: the scope of the call, which its capability defines. All
other calls ask as before.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from akshi_mesh.api.errors import Denied
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config_change import changing
from akshi_mesh.errors import UsageError
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
from sandbox.capabilities import FUNCTIONS
from sandbox.capabilities.base import Parameter
from sandbox.rules.approvals import RULE_DEFAULT


def scope_of(info: ApprovalInfo) -> str:
    """Return the scope of the call in a question, as the gate computes it.

    Raises:
        Denied: the question does not hold a whole call that this release knows.
    """
    if info["capability"] == "deploy":
        raise Denied("a right to deploy is given with `deploy allow`; answer this question once")
    try:
        name, *written, place = json.loads(info["request"])
        function = FUNCTIONS[name]
        arguments = [
            json.loads(argument) if kind is Parameter.JSON else argument
            for argument, kind in zip(written, function.parameters, strict=True)
        ]
        return function.scope_of_shown(arguments, place["at"])
    except (ValueError, LookupError, TypeError) as failure:
        raise Denied("no rule can be made of this question; answer it once") from failure


@dataclass(frozen=True, slots=True)
class RuleFile:
    """The configuration file of the node."""

    path: Path

    def preview(self, agent: str, capability: str, scope: str) -> AlwaysRule:
        """Return the change of the file, which `write` would make.

        Raises:
            Denied: the program cannot make it.
        """
        with _denying():
            return _allow(ConfigEdit(self.path), agent, capability, scope)

    def write(self, agent: str, capability: str, scope: str, *, shown: str) -> None:
        """Change the file, if the new line is still the one that a person has seen.

        Raises:
            Denied: as for `preview`, or the new line would be another one.
        """
        with _denying(), changing(self.path) as edit:
            if _allow(edit, agent, capability, scope).after != shown:
                raise Denied(f"{self.path.name} has changed; look at the rule again")


@contextmanager
def _denying() -> Iterator[None]:
    try:
        yield
    except UsageError as wrong:
        raise Denied(str(wrong), hint="akshi-node config check") from wrong


def _allow(edit: ConfigEdit, agent: str, capability: str, scope: str) -> AlwaysRule:
    edit.check()
    place = (*edit.agent(agent), "approval", capability)
    old = edit.get(place)
    if not isinstance(old, dict):
        when = {None: RULE_DEFAULT.when, True: "always", False: "never"}[old]
        edit.set(place, {"when": when, "allow": [scope]}, inline=True)
    elif scope not in old.get("allow", ()):
        edit.append((*place, "allow"), scope)
    edit.check()
    new = edit.get(place)
    before = "" if old is None else f"{capability} = {_written(old)}"
    asks_from = new.get("when", "always").replace("always", "low")
    after = f"{capability} = {_written(new)}"
    return AlwaysRule(str(edit.path), agent, before, after, asks_from, scope)


def _written(rule: Any) -> str:
    """Return a rule on one line. JSON spells its values as TOML does."""
    if not isinstance(rule, dict):
        return json.dumps(rule, ensure_ascii=False)
    return f"{{ {', '.join(f'{key} = {_written(value)}' for key, value in rule.items())} }}"
