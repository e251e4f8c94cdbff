"""The assistant's part in the mesh's commands, which `assistant/hooks.py` implements.

Commands may not import the assistant, because a node runs without it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.agent_choices import Choices
    from akshi_mesh.cli.session import Session
    from akshi_mesh.features.agents.operations import InstalledAgent


class AssistantCommands(Protocol):
    def channel_findings(self, session: Session) -> Sequence[Finding]:
        """Check the node's messengers, for `doctor`."""

    def offer_budget(self, session: Session) -> None:
        """Ask for a budget for each assistant that has none, if its model is paid."""

    def is_builtin(self, word: str, choices: Choices) -> bool:
        """Return whether `word`, the argument of `agents add`, names a built-in agent."""

    def for_assistant(
        self,
        word: str,
        choices: Choices,
        instructions: str | None,
        model: str | None,
        *,
        has_python: bool,
    ) -> Choices:
        """Add the assistant's options to `choices`. Raises UsageError for any other agent."""

    def write_builtin(self, session: Session, name: str, choices: Choices) -> InstalledAgent:
        """Run `agents add` for the built-in agent `name`."""

    def hint_assistant(self, session: Session, name: str) -> None:
        """Print the command that lets the assistant ask `name`, if it is a documents agent."""

    def try_assistant(self, session: Session, model: str | None, *, yes: bool) -> None:
        """Run `models test --assistant`."""
