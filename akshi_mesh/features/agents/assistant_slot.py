"""The assistant's part in the operations of `api/assistant.py`.

This feature may not import the assistant, because a node runs without it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from akshi_mesh.errors import NO_ASSISTANT, UsageError

if TYPE_CHECKING:
    from akshi_mesh.features.agents.api.assistant import (
        AssistantSettings,
        FoundSkills,
        SkillInfo,
        WebAccess,
    )
    from akshi_mesh.features.agents.api.installing import InstalledAgent
    from akshi_mesh.features.agents.changes.local import EditedNode
    from sandbox.agent_spec import AgentSpec


@dataclass(frozen=True, slots=True)
class AssistantChange:
    """New assistant settings. None leaves a setting unchanged."""

    instructions: str | None = None
    model: str | None = None
    python: bool | None = None
    memory: bool | None = None
    grant_tools: bool | None = None
    shared_memory: bool | None = None
    timezone: str | None = None
    notes: str | None = None  # a folder to add, which the assistant may read and write


class AssistantSetup(Protocol):
    """Implemented by `assistant/setup/agent_setup.py`. Pass its changes to `EditedNode.run`."""

    def from_builtin(
        self,
        node: EditedNode,
        builtin: str,
        name: str,
        folders: Sequence[str],
        budget: str | None,
        *,
        inherits: bool,
        labels: bool | None,
        approval_s: int | None,
        change: AssistantChange,
    ) -> InstalledAgent: ...

    def settings_of(self, spec: AgentSpec) -> AssistantSettings: ...

    def configure(
        self, node: EditedNode, name: str, change: AssistantChange
    ) -> AssistantSettings: ...

    def web_access(self, node: EditedNode, name: str) -> WebAccess: ...

    def set_web(
        self, node: EditedNode, name: str, *, is_enabled: bool, search: str | None
    ) -> WebAccess: ...

    def list_skills(self, node: EditedNode, name: str) -> list[SkillInfo]: ...

    def preview_skills(self, node: EditedNode, name: str, path: str) -> FoundSkills: ...

    def add_skills(
        self, node: EditedNode, name: str, path: str, digests: Sequence[str]
    ) -> FoundSkills: ...

    def remove_skill(self, node: EditedNode, name: str, skill: str) -> list[SkillInfo]: ...


def setup_of(node: EditedNode) -> AssistantSetup:
    """Return the assistant's setup. Raises UsageError if the assistant is not installed."""
    if node.hooks.assistant is None:
        raise UsageError(NO_ASSISTANT)
    setup: AssistantSetup = node.hooks.assistant.agent_setup()
    return setup
