"""Write a rule into runtime.toml, so that an agent no longer asks for acts like one it asked for.

    question of medium risk:  http_fetch = true  ──▶  http_fetch = { when = "high" }
    question of high risk:    spend = true       ──▶  spend = false

One line of the file changes, or one is added. The result is parsed and compared before it is
written: nothing else may mean anything else.
"""

import copy
import os
import re
import stat
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from akshi_mesh.api.errors import Denied
from akshi_mesh.config.load import DiskFiles, read_config
from akshi_mesh.config.toml_text import KeyPath, decode_text, parse_toml
from akshi_mesh.errors import UsageError
from akshi_mesh.features.approvals.operations import AlwaysRule
from sandbox.rules.approvals import Tier, When

# From which tier on an agent asks, once it no longer asks for acts of this tier.
ASKS_FROM: Final[Mapping[str, When]] = {
    Tier.LOW: "medium",
    Tier.MEDIUM: "high",
    Tier.HIGH: "never",
}
_HEADER: Final = re.compile(r"[ \t]*\[")


@dataclass(frozen=True, slots=True)
class RuleFile:
    """The configuration file of the node."""

    path: Path

    def preview(self, agent: str, capability: str, tier: str) -> AlwaysRule:
        """Return the change of the file, which `write` would make.

        Raises:
            Denied: the program cannot make it.
        """
        return self._change(agent, capability, tier)[0]

    def write(self, agent: str, capability: str, tier: str, *, shown: str) -> None:
        """Change the file, if the new line is still the one that a person has seen.

        Raises:
            Denied: as for `preview`, or the new line would be another one.
        """
        rule, text = self._change(agent, capability, tier)
        if rule.after != shown:
            raise Denied(f"{self.path.name} has changed; look at the rule again")
        path = self.path.resolve()
        mode = stat.S_IMODE(path.stat().st_mode)
        # A crash leaves the old file or the new one, and never half of it.
        descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
        try:
            with os.fdopen(descriptor, "w", encoding="utf-8", newline="") as file:
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
            Path(name).chmod(mode)
            Path(name).replace(path)
        except OSError as failure:
            Path(name).unlink(missing_ok=True)
            raise Denied(f"{path}: {failure.strerror}") from failure

    def _change(self, agent: str, capability: str, tier: str) -> tuple[AlwaysRule, str]:
        try:
            text = decode_text(self.path.read_bytes(), file=self.path.name)
            edit = _Edit(text, agent, capability, ASKS_FROM[tier], file=self.path.name)
            changed = edit.result()
            read_config(changed, file=self.path.name, files=DiskFiles(self.path.parent))
        except OSError as failure:
            raise Denied(f"{self.path}: {failure.strerror}") from failure
        except UsageError as wrong:
            raise Denied(str(wrong), hint="akshi-node config check") from wrong
        rule = AlwaysRule(str(self.path), agent, edit.before, edit.after, ASKS_FROM[tier])
        return rule, changed


class _Edit:
    """One changed line in the text of a configuration."""

    def __init__(self, text: str, agent: str, capability: str, when: When, *, file: str) -> None:
        self.before = self.after = ""
        self._text = text
        self._file = file
        self._capability = capability
        self._values, self._lines = parse_toml(text, file=file)
        names = [one.get("name") for one in self._agents(self._values)]
        if agent not in names:
            raise Denied(f"{agent} is not in {file}")
        self._number = names.index(agent)
        table = self._agents(self._values)[self._number].get("approval", {})
        old = table.get(capability, {}) if isinstance(table, dict) else {}
        self._kept = (
            {key: old[key] for key in ("timeout_s", "quorum") if key in old}
            if isinstance(old, dict)
            else {}
        )
        self._rule: Any = False if when == "never" else {"when": when, **self._kept}

    def result(self) -> str:
        """Return the new text.

        Raises:
            Denied: the file is written in a way that this class does not know.
        """
        lines = self._text.split("\n")
        end = "\r" if lines[0].endswith("\r") else ""
        table: KeyPath = ("agents", self._number, "approval")
        self.after = f"{self._capability} = {_written(self._rule)}"
        if at := self._lines.get((*table, self._capability)):
            self.before = lines[at - 1].strip()
            lines[at - 1] = self.after + end
        elif at := self._lines.get(table):
            lines.insert(at, self.after + end)
        else:
            last = max(line for path, line in self._lines.items() if path[:2] == table[:2])
            while last < len(lines) and not _HEADER.match(lines[last]):
                last += 1
            while last and not lines[last - 1].strip():
                last -= 1
            gap = [""] if last < len(lines) else []
            added = ["", "[agents.approval]", self.after, *gap]
            lines[last:last] = [line + end for line in added]
        changed = "\n".join(lines)
        self._check(changed)
        return changed

    def _check(self, changed: str) -> None:
        """Raise unless exactly this rule is different."""
        wanted = copy.deepcopy(self._values)
        self._agents(wanted)[self._number].setdefault("approval", {})[self._capability] = self._rule
        try:
            found, _ = parse_toml(changed, file=self._file)
        except UsageError:
            found = {}
        if found != wanted:
            where = f"into {self._file}, in [agents.approval] of the agent"
            raise Denied(f"write this rule by hand {where}: {self.after}")

    @staticmethod
    def _agents(values: Any) -> list[dict[str, Any]]:
        found = values.get("agents", [])
        return found if isinstance(found, list) else []


def _written(rule: Any) -> str:
    if rule is False:
        return "false"
    pairs = (
        f'{key} = "{value}"' if key == "when" else f"{key} = {value}" for key, value in rule.items()
    )
    return f"{{ {', '.join(pairs)} }}"
