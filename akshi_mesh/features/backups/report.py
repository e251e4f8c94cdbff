"""Tell the owner what a restore has brought back, and what needs their attention."""

import shlex
import time

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.features.backups.installing import Restored
from akshi_mesh.features.client import operations as client_operations
from akshi_mesh.features.deploy import operations as deploy_operations
from akshi_mesh.features.grant import operations as grant_operations
from akshi_mesh.features.spend import operations as spend_operations
from akshi_mesh.features.trust import operations as trust_operations


def report_restore(session: Session, made: Restored) -> None:
    """Print the result of a restore. `session` must belong to the restored home."""
    session.answer(
        made, text=(made.did, f"home {made.home}, as it was at {output.when(made.made_ms)}")
    )
    if made.tasks_held:
        output.note(
            f"paused {output.plural(made.tasks_held, 'task')} that may have continued after "
            "the backup"
        )
    for note in made.notes:
        output.note(note)
    for agent in made.without_database:
        output.note(f"the backup has no database for agent {agent}, which starts with an empty one")
    output.note("secrets and budgets were also reset to their state at backup time")
    _list_restored_permissions(session)


def _list_restored_permissions(session: Session) -> None:
    """List the restored permissions, because the owner may have revoked some after the backup."""
    for peer in session.call(trust_operations.list_):
        if peer.state == "trusted":
            who = peer.name or peer.did
            if peer.kind == "fleet" and peer.tags:
                who += f" --tag {shlex.quote(peer.tags[0])}"
            output.note(f"the {peer.kind} {who} is trusted; if you removed it after the backup:")
            output.hint(f"akshi-node trust remove {who}")
            if peer.approves:
                output.note(
                    f"{who} can approve requests for you; if you revoked that after the backup:"
                )
                output.hint(f"akshi-node trust remove {who} --approves")
    for grant in session.call(grant_operations.list_):
        if grant.side != "held" and grant.state == "in force":
            output.note(f"a grant to {grant.holder} is active; if you revoked it after the backup:")
            output.hint(f"akshi-node grant remove {grant.id[:12]}")
    for right in session.call(deploy_operations.rights):
        who = right.who.replace("*", "'*'")
        output.note(f"{who} may deploy agents here; if you revoked that after the backup:")
        output.hint(f"akshi-node deploy deny {who}")
    if not session.call(spend_operations.show).halted:
        output.note("payments are enabled; if you stopped them after the backup:")
        output.hint("akshi-node spend kill")
    for client in session.call(client_operations.list_):
        if client.until_ms is None or client.until_ms > 1_000 * time.time():
            output.note(
                f"the token of {client.name} is valid; if you removed or replaced it "
                "after the backup:"
            )
            output.hint(f"akshi-node client remove {client.name}")
