"""`agents update` and `agents rollback`: preview the changes, confirm, and apply them."""

import shlex
import sys

import click

from akshi_mesh.authoring.compiling import noting_compilation
from akshi_mesh.cli import output
from akshi_mesh.cli.agent_choices import Choices
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.allow import asked_labels
from akshi_mesh.commands.agents.packages import accept_tier, describe, note_missing
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import PackagePreview
from akshi_mesh.features.agents.rights import from_here
from sandbox.errors import UnknownAgent


def show_changes(session: Session, changes: PackagePreview) -> None:
    """Show what would change if the agent got this package. Raises UnknownAgent."""
    if not changes.source:
        raise UnknownAgent(changes.name)
    describe(changes)
    signer_change = f"{changes.old_signer or 'none'} -> {changes.signer}"
    rows = {
        "version": [f"{changes.old_version or 'none'} -> {changes.version}"],
        "tier": [f"{changes.old_tier} -> {changes.tier}"]
        if changes.old_tier != changes.tier
        else [],
        "gets the mounts": list(changes.mounts),
        "gets the databases": [cap for cap in changes.has.rights if cap.startswith("postgres:")],
        "new requests": changes.wants_more or ["nothing"],
        "not granted": changes.missing,
        "not requested": changes.unused,
        "signer": [signer_change] if changes.old_signer != changes.signer else [],
        "files": changes.files,
        "libraries": changes.libraries,
    }
    if not session.as_json:
        output.print_table((what, ", ".join(items)) for what, items in rows.items() if items)


def update(
    session: Session, upload: str, changes: PackagePreview, choices: Choices, *, is_asked: bool
) -> None:
    """Update the agent from the uploaded package. On failure, the agent is unchanged."""
    is_signer_accepted = choices.signer is not None or changes.signer == changes.old_signer
    # The node refuses any other signer, so do not prompt.
    if is_signer_accepted and is_asked and sys.stdin.isatty():
        click.confirm(f"Update {changes.name}?", abort=True, err=True)
    tier = choices.tier
    if is_signer_accepted:
        tier = accept_tier(session, upload, changes, tier, is_asked=is_asked)
    labels = choices.has_labels
    if labels is None and is_signer_accepted and is_asked:
        labels = asked_labels(session, changes.name, choices.allow)
    with noting_compilation():
        done = session.call(
            operations.update,
            upload,
            agent=changes.name,
            signer=choices.signer,
            allow=from_here(session, choices.allow),
            settings=choices.takes_settings,
            trial=choices.has_trial,
            replaces=changes.source,
            tier=tier,
            labels=labels,
        )
    session.answer(changes, text=f"{done.name} has version {done.version}")
    note_missing(done)
    if changes.unused:
        argv = ["akshi-node", "agents", "deny", done.name, *changes.unused]
        output.hint(f"to revoke what the package does not request: {shlex.join(argv)}")


def rollback(session: Session, agent: str) -> None:
    """Restore the code that the agent had before its last update or rollback."""
    done = session.call(operations.rollback, agent)
    session.answer(done, text=f"{agent} has version {done.version or done.cid} again")
    note_missing(done)
