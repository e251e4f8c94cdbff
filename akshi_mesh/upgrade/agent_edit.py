"""Add settings to one agent without overwriting the owner's, and collect what to tell the owner."""

import json
from typing import Any

from akshi_mesh.config.edit import ConfigEdit


class AgentEdit:
    """The upgrade of one [[agents]] table.

    Attributes:
        table: The agent's settings before the upgrade.
        lines: The descriptions of the changes so far.
    """

    def __init__(self, edit: ConfigEdit, name: str) -> None:
        self.edit = edit
        self.name = name
        self.path = edit.agent(name)
        self.table: dict[str, Any] = edit.get(self.path)
        self.lines: list[str] = []

    @property
    def is_component(self) -> bool:
        return self.table.keys().isdisjoint({"source", "command", "url", "builtin"})

    @property
    def is_native(self) -> bool:
        return self.table.get("tier") in (2, 3)

    def get(self, key: str) -> Any:
        """Return the current value of a dotted key such as "limits.fuel", or None."""
        return self.edit.get((*self.path, *key.split(".")))

    def add(self, settings: dict[str, object], *, why: str) -> None:
        """Write those of `settings` whose dotted keys are missing."""
        missing = {key: value for key, value in settings.items() if self.get(key) is None}
        if missing:
            self.write(missing, why=why)

    def write(self, settings: dict[str, object], *, why: str) -> None:
        for key, value in settings.items():
            self.edit.set((*self.path, *key.split(".")), value, inline=True)
        written = ", ".join(f"{key} = {json.dumps(value)}" for key, value in settings.items())
        self.say(f"wrote {written}, so that {why}")

    def say(self, text: str) -> None:
        self.lines.append(f"agent {self.name}: {text}")
