"""Hooks through which one feature's commands use another feature's prompts and output.

Each protocol is implemented by the feature's `hooks.py` module, which imports its code lazily.
They are separate from `context.home_hooks` so that services do not depend on the command line.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Protocol

from akshi_mesh.errors import UsageError

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.agent_choices import Choices
    from akshi_mesh.cli.groups import CommandGroup
    from akshi_mesh.cli.session import Session
    from akshi_mesh.features.agents.operations import InstalledAgent
    from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
    from akshi_mesh.features.invite.operations import NewInvitation
    from akshi_mesh.process.home import Home
    from identity.keys import SigningKey


class AgentsCommandProvider(Protocol):
    def print_log(self, session: Session, agent: str, *, follow: bool) -> None:
        """Run `logs --agent`."""

    def note_changed(self, session: Session, *, thorough: bool) -> None:
        """Warn about agents that a restart would stop. A thorough check is slower."""


class ApprovalsCommandProvider(Protocol):
    def print_open(self, session: Session) -> None:
        """Run `status --approvals`."""

    def print_request(self, info: ApprovalInfo) -> None:
        """Print a request in full, before the user answers it."""

    def choose_rule(
        self, rules: Sequence[AlwaysRule], ask: Callable[[str], str | None]
    ) -> AlwaysRule | None:
        """Print the available "always" rules, and return the one that the user picks."""

    def describe(self, info: ApprovalInfo) -> tuple[str, list[str]]:
        """Return a one-sentence summary of a request, and its details as lines."""

    def button_label(self, info: ApprovalInfo) -> str:
        """Return the label of the answer that approves a request."""


class BackupsCommandProvider(Protocol):
    def findings(self, session: Session) -> Sequence[Finding]:
        """Check the node's backups, for `doctor`."""

    def recovery_key_of_copies(self, session: Session) -> SigningKey | None:
        """Ask for the recovery code of the node's sealed copies. Return None if it makes none."""

    def note_copies(self, session: Session) -> None:
        """Say how to turn copies on, after the node has founded, extended or joined a group."""

    def note_held_copy(self, session: Session, did: str) -> None:
        """Say if a copy on this node could bring back the device `did`."""


class DeployCommandProvider(Protocol):
    def follow(self, session: Session, agent: str, wait_s: float) -> None:
        """Print an agent's deployment status, waiting up to `wait_s` for it."""


class DevicesCommandProvider(Protocol):
    def findings(self, session: Session) -> Sequence[Finding]:
        """Check the node's device group, for `doctor`."""

    def has_others(self, session: Session) -> bool:
        """Return whether the node's device group has other members. Works on a stopped node."""

    def note_restricted(self, session: Session, who: str) -> None:
        """List the devices that `who` added earlier, if it is a restricted member."""


class DiscoveryCommandProvider(Protocol):
    def offer_lan(self, session: Session, *, is_agreed: bool) -> None:
        """Offer to enable `[discovery] lan`, or enable it if the owner has already agreed."""


class FleetCommandProvider(Protocol):
    def findings(self, session: Session) -> Sequence[Finding]:
        """Check the node's fleet, for `doctor`."""

    def try_join(
        self, session: Session, line: str, name: str | None, *, accept: bool, starts: bool
    ) -> bool:
        """Run `join`, or return False if `line` is not a fleet invitation."""

    def note_unused_tag(self, session: Session, tag: str, *, did: str) -> None:
        """Warn if no member of the fleet `did` has `tag`. An empty `did` means any fleet."""


class InferenceCommandProvider(Protocol):
    def offer_models(self, session: Session) -> None:
        """Ask whether to use the models of the owner's other devices."""


class InviteCommandProvider(Protocol):
    def use_relay(self, session: Session, url: str | None, *, yes: bool) -> str:
        """Use the iroh relay `url` or a public one, and return its URL. Ask first, unless `yes`."""

    def offer_reachability(
        self, session: Session, *, is_agreed: bool, offers_relay: bool, is_scripted: bool
    ) -> None:
        """Ask how other devices may reach this one. `is_agreed` stands for `--reachable`."""

    def print_invitation(self, session: Session, made: NewInvitation) -> None:
        """Print an invitation for one of the owner's devices, and how to use it."""


class JournalCommandProvider(Protocol):
    def note_entries_of(self, session: Session, did: str) -> None:
        """Print the commands that list the entries of a lost node, for its owner to review."""

    def remove_writer(self, session: Session, who: str, undo_after: str, *, yes: bool) -> None:
        """Run `trust remove --undo-after`."""


class NodeCommandProvider(Protocol):
    def restart(self, session: Session) -> None:
        """Restart the node, after a command changed a setting that cannot be reloaded."""

    def repair_database(self, home: Home) -> list[str]:
        """Repair a stopped node's database as `fsck --repair` does, and return the findings."""


class NotifyCommandProvider(Protocol):
    def note_webhook(self, session: Session) -> None:
        """Say if a device that was removed may still get notifications."""


class ServiceCommandProvider(Protocol):
    def offer_boot(self, session: Session) -> None:
        """Offer to start the node at boot."""


class AssistantCommandProvider(Protocol):
    def channel_findings(self, session: Session) -> Sequence[Finding]:
        """Check the node's messengers, for `doctor`."""

    def offer_budget(self, session: Session) -> None:
        """Ask for a budget for each assistant that has none, if its model is paid."""

    def register_agent_commands(self, app: CommandGroup) -> None:
        """Add `web` and `skills` to the `agents` group."""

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


class CommandHooks:
    """The features that a command can use without importing them."""

    agents: AgentsCommandProvider
    approvals: ApprovalsCommandProvider
    backups: BackupsCommandProvider
    deploy: DeployCommandProvider
    devices: DevicesCommandProvider
    discovery: DiscoveryCommandProvider
    fleet: FleetCommandProvider
    inference: InferenceCommandProvider
    invite: InviteCommandProvider
    journal: JournalCommandProvider
    node: NodeCommandProvider
    notify: NotifyCommandProvider
    service: ServiceCommandProvider
    assistant: AssistantCommandProvider | None = None  # None if its package is absent


@cache
def command_hooks() -> CommandHooks:
    """Return the providers. The first call imports each `hooks.py`."""
    hooks = CommandHooks()
    import_module("akshi_mesh.hook_providers").fill_commands(hooks)
    return hooks


def require_assistant() -> AssistantCommandProvider:
    """Return the assistant's provider, for an option that cannot work without it."""
    assistant = command_hooks().assistant
    if assistant is None:
        raise UsageError("the built-in assistant is not installed on this node")
    return assistant
