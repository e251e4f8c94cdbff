"""Hooks through which one feature's commands use another feature's prompts and output.

A feature fills these hooks in the `fill_commands` function of its `hooks.py`. They are separate
from `akshi_mesh.context.hooks` so that services do not depend on the command line.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

from akshi_mesh.feature import each
from sync.hook import Hook

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.session import Session
    from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
    from akshi_mesh.process.home import Home
    from identity.keys import SigningKey


class CommandHooks:
    """Callbacks through which a CLI command uses another feature without importing it."""

    def __init__(self) -> None:
        # Implements `status --approvals`.
        self.print_approvals: Hook[[Session], None] = Hook()
        # Warns about agents that a restart would stop. True requests a thorough, slower check.
        self.note_changed_agents: Hook[[Session, bool], None] = Hook()
        # Implements `logs --agent NAME [--follow]`.
        self.print_agent_log: Hook[[Session, str, bool], None] = Hook()
        # Prints an agent's deployment status, waiting up to the given number of seconds.
        self.follow_deployment: Hook[[Session, str, float], None] = Hook()
        # Prints an approval request in full before the user answers it.
        self.print_approval: Hook[[ApprovalInfo], None] = Hook()
        # Prints the available "always" rules and returns the one that the user picks.
        self.choose_rule: Hook[
            [Sequence[AlwaysRule], Callable[[str], str | None]], AlwaysRule | None
        ] = Hook()
        # Returns a one-sentence summary of an approval request, and its details as lines.
        self.approval_in_words: Hook[[ApprovalInfo], tuple[str, list[str]]] = Hook()
        # Returns the label of the answer that approves a request.
        self.approval_button: Hook[[ApprovalInfo], str] = Hook()
        # Runs `join INVITATION --name --accept --start`. False if it is not a fleet invitation.
        self.join_fleet: Hook[[Session, str, str | None, bool, bool], bool] = Hook()
        # Asks for consent, unless the last argument is true, and uses this or a public iroh relay.
        # Returns its URL.
        self.use_relay: Hook[[Session, str | None, bool], str] = Hook()
        # Asks how other devices may reach this one. The flags say whether --reachable was given,
        # whether to offer a relay, and whether a flag such as --yes rules out prompts.
        self.offer_reachability: Hook[[Session, bool, bool, bool], None] = Hook()
        # Asks whether to use the models of the owner's other devices.
        self.offer_models: Hook[[Session], None] = Hook()
        # Lists the devices that this name or DID added earlier, if it is a restricted member.
        self.note_restricted_device: Hook[[Session, str], None] = Hook()
        # Whether the node is in a device group with other members. Works on a stopped node.
        self.has_other_devices: Hook[[Session], bool] = Hook()
        # Returns the `doctor` findings about the node's device group.
        self.device_findings: Hook[[Session], Sequence[Finding]] = Hook()
        # Prints a `NewInvitation` for one of the owner's devices, and how to use it.
        self.print_invitation: Hook[[Session, Any], None] = Hook()
        # Offers to enable `[discovery] lan`, or enables it if the owner already agreed.
        self.offer_lan: Hook[[Session, bool], None] = Hook()
        # Warns if no member has a tag. The last argument is a fleet's DID, or empty for any fleet.
        self.note_unused_tag: Hook[[Session, str, str], None] = Hook()
        # Prints a note if a device that was removed may still get notifications.
        self.note_notifications: Hook[[Session], None] = Hook()
        # Returns the `doctor` findings about the node's fleet.
        self.fleet_findings: Hook[[Session], Sequence[Finding]] = Hook()
        # Returns the `doctor` findings about the node's messengers.
        self.channel_findings: Hook[[Session], Sequence[Finding]] = Hook()
        # Returns the `doctor` findings about the node's backups.
        self.backup_findings: Hook[[Session], Sequence[Finding]] = Hook()
        # Asks for the recovery code of the node's sealed copies. Returns None if it makes none.
        self.recovery_key_of_copies: Hook[[Session], SigningKey | None] = Hook()
        # Says how to turn copies on, after the node has founded, extended or joined a group.
        self.note_copies: Hook[[Session], None] = Hook()
        # Says if a copy on this node could bring back the device with this DID.
        self.note_held_copy: Hook[[Session, str], None] = Hook()
        # Finds and adds a default model, unless the node has one. Raises if none was added.
        self.offer_first_model: Hook[[Session], None] = Hook()
        # Asks for the settings of a first assistant, and adds it.
        self.set_up_assistant: Hook[[Session], None] = Hook()
        # Asks for a budget for each assistant that has none, if its model is paid. The flag says
        # whether Enter accepts a suggested amount.
        self.offer_budget: Hook[[Session, bool], None] = Hook()
        # Offers to connect a messenger to the assistant.
        self.offer_messenger: Hook[[Session], None] = Hook()
        # Offers `ask_less` for the new assistant. Returns the typed line if it was not an answer.
        self.offer_ask_less: Hook[[Session], str] = Hook()
        # Offers to start the node at boot. Returns the typed line if it was not an answer.
        self.offer_boot: Hook[[Session], str] = Hook()
        # Restarts the node, after a command changed a setting that cannot be reloaded.
        self.restart_node: Hook[[Session], None] = Hook()
        # Does what `fsck --repair` does to a stopped node's database, and returns its findings.
        self.repair_database: Hook[[Home], list[str]] = Hook()


@cache
def command_hooks() -> CommandHooks:
    """Return the command hooks, filled by the features."""
    hooks = CommandHooks()
    for module in each("hooks"):
        if hasattr(module, "fill_commands"):
            module.fill_commands(hooks)
    return hooks
