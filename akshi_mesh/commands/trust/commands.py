"""The `trust` commands."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import click

from akshi_mesh.api.shapes import Done
from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_file
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.trust import operations
from akshi_mesh.features.trust.operations import TrustedInfo
from akshi_mesh.presentation import human
from sandbox.formats.hints import run_on

REVOCATION_BYTES_MAX = 64 * 1024


def register(app: click.Group) -> None:
    derived_command(app, operations.add, _show_added)
    empty = "no trusted nodes; add one: akshi-node trust add DID"
    operation_command(app, operations.list_, output.table_of(_row, empty=empty))
    command(app, "show")(show)
    command(app, "remove")(remove)
    command(app, "confirm")(confirm)
    command(app, "move")(move_node)
    command(app, "revoked")(revoked)
    derived_command(app, operations.accept_fork, _show_accepted)


def move_node(
    session: Session,
    who: Annotated[str, Argument("WHO", help="Name, path or DID of the node that moves.")],
    *,
    to: Annotated[str, Option(metavar="NODE", help="Its new inviter, or self.")],
) -> None:
    """Let a node of a tree move to another inviter.

    Run this on its present inviter, or on a node above both. Nothing changes until the new inviter
    runs `invite --move`, and the node runs `join --move`.

    Example: akshi-node trust move north/n2 --to south
    """
    from akshi_mesh.features.journal.operations import allow_move

    move = session.call(allow_move, who, to=to)
    session.answer(move, text=f"{move.name} may move to {move.to} in {', '.join(move.journals)}")
    words = ["akshi-node", "invite", "--move", move.did, "--name", "NAME"]
    for journal in move.journals:
        is_reader = journal in move.read_only
        words += ["--read-only", journal] if is_reader else ["--allow", f"journal:{journal}"]
    place = "" if move.to == "self" else f"{run_on(move.to)} "
    output.hint(place + shlex.join(words))


def _show_added(session: Session, trusted: operations.TrustedInfo, given: Given) -> None:
    rights = tuple(given["allow"] or ())
    session.answer(trusted, text=_sentence(trusted, given["tags"] or ()))
    if trusted.name == "self":
        return
    if given["reinstate"]:
        output.note("it stays removed from the journals of the node that removed it")
        return
    if trusted.state == "suspended":
        output.note(f"it stays suspended, because {trusted.removed_by} has removed it")
        output.hint("akshi-node status")
    if "@" in given["did"]:
        output.note(
            "this node is now trusted individually: the entry stays even if its fleet revokes it"
        )
    if trusted.kind == "fleet":
        for tag in given["tags"] or ():
            from akshi_mesh.commands.fleet.commands import note_unused_tag

            note_unused_tag(session, tag, did=trusted.did)
    if any(given[limit] is not None for limit in ("spend", "rate", "until_ms")):
        from akshi_mesh.commands.devices.notes import note_restricted

        note_restricted(session, trusted.name or trusted.did)
    agents = _agents_here(session) if rights else []
    for missing in _unknown_agents(rights, agents):
        output.note(f"no agent named {missing!r} on this node; there are: {', '.join(agents)}")
    if not session.as_json and (trusted.kind != "fleet" or trusted.tags):
        _print_next_steps(trusted)


def _print_next_steps(trusted: TrustedInfo) -> None:
    """Suggest commands for the permissions that a newly trusted node does not have yet."""
    who = trusted.did
    if trusted.kind == "fleet":
        who += f" --tag {shlex.quote(trusted.tags[0])}"
    is_pool_member = trusted.kind != "fleet" and trusted.tags  # it needs no permission here
    if not trusted.allow and not is_pool_member:
        output.hint(f"to allow tasks for every agent: akshi-node trust add {who} --allow 'a2a:*'")
        output.hint(f"to share a journal: akshi-node trust add {who} --allow journal:NAME")
    if not trusted.caps and any(right.startswith("a2a:") for right in trusted.allow):
        output.hint(
            "its tasks may not use any capability yet; to allow one:"
            f" akshi-node trust add {who} --cap CAP"
        )


def _sentence(trusted: TrustedInfo, tags: Sequence[str]) -> str:
    if trusted.name == "self":
        pools = ", ".join(f"@{tag}" for tag in trusted.tags) or "none"
        return f"pools that this node has joined for its own tasks: {pools}"
    rights = ", ".join(trusted.allow) or "it may connect and nothing else"
    end = "" if trusted.until_ms is None else f", until {human.when(trusted.until_ms)}"
    uses = f"; its tasks may use {_uses(trusted)}" if trusted.caps else ""
    if trusted.kind == "fleet":
        fleet = f"the fleet {trusted.name or trusted.did}"
        if not tags:
            return f"trusted: {fleet}"
        which = "" if tags[-1] == "*" else f" with the tag {tags[-1]}"
        also = f" (also given to: {', '.join(tags[:-1])})" if tags[:-1] else ""
        return f"trusted: each member of {fleet}{which}: {rights}{uses}{also}"
    labels = f"; its tags: {', '.join(trusted.tags)}" if trusted.tags else ""
    approves = "; it answers requests for you" if trusted.approves else ""
    if approves and not trusted.allow:
        rights = "it may connect"
    return f"trusted: {trusted.did}: {rights}{uses}{end}{labels}{approves}"


def _agents_here(session: Session) -> list[str]:
    """Return the running node's agent names, or an empty list if it is stopped."""
    from akshi_mesh.client import NoNode

    if not session.home.is_held():
        return []
    try:
        return [agent["name"] for agent in session.node().call(agents_operations.list_)]
    except NoNode:
        return []


def _unknown_agents(rights: Sequence[str], agents: Sequence[str]) -> list[str]:
    """Return the agent names in the `a2a:` permissions `rights` that are not among `agents`.

    Return [] if `agents` is empty, as it is when the node is stopped.
    """
    named = [right.removeprefix("a2a:") for right in rights if right.startswith("a2a:")]
    return [name for name in named if agents and "*" not in name and name not in agents]


def _row(trusted: TrustedInfo) -> Sequence[str]:
    return (
        trusted.name or "-",
        trusted.did,
        trusted.address or "-",
        ",".join(trusted.allow) or "-",
        _uses(trusted),
        _state(trusted) + _tags(trusted) + (", approves" if trusted.approves else ""),
    )


def _tags(trusted: TrustedInfo) -> str:
    if trusted.kind != "fleet":
        return f", tags {','.join(trusted.tags)}" if trusted.tags else ""
    if not trusted.tags:
        return " fleet"
    return " fleet, every member" if trusted.tags == ("*",) else f" fleet, tag {trusted.tags[0]}"


def show(
    session: Session,
    who: Annotated[str, Argument("WHO", help="A DID, or the name given with --name.")],
) -> None:
    """Show a trusted node and the permissions on both sides.

    Example: akshi-node trust show bob
    """
    trusted = session.call(operations.show, who)
    if who == "self":
        session.answer(trusted, text=_sentence(trusted, ()))
        return
    there = _rights_there(session, trusted.did)
    if session.as_json:
        output.print_json(asdict(trusted) | ({"there": there} if there else {}))
        return
    output.print_table(
        [
            ("did    ", trusted.did),
            ("name   ", trusted.name or "-"),
            ("address", trusted.address or "-"),
            ("allow  ", " ".join(trusted.allow) or "to connect, nothing else"),
            ("may use", _uses(trusted)),
            ("state  ", _state(trusted)),
            *([("answers", "requests of agents, for you")] if trusted.approves else []),
            *([("tags   ", " ".join(trusted.tags))] if trusted.tags else []),
            *([("there  ", f"this node may: {'; '.join(there)}")] if there else []),
        ]
    )


def _rights_there(session: Session, did: str) -> list[str]:
    """Describe the permissions that the peer `did` has given to this node.

    They are read from the grants and invitations that this node received from the peer, so they may
    be out of date.
    """
    from akshi_mesh.client import NoNode
    from akshi_mesh.features.grant import operations as grants

    found = [
        f"{' '.join(grant.allow + grant.caps) or 'connect'} (by a grant)"
        for grant in session.call(grants.list_)
        if (grant.side, grant.issuer, grant.state) == ("held", did, "in force")
    ]
    if not session.home.is_held():
        return found
    from akshi_mesh.features.invite import operations as invitations

    with suppress(NoNode):  # only a running node lists its invitations
        found += [
            f"{' '.join(invitation.allow) or 'connect'} (by its invitation)"
            for invitation in session.call(invitations.list_)
            if (invitation.state, invitation.peer) == ("joined", did)
        ]
    return found


def _uses(trusted: TrustedInfo) -> str:
    spend = [f"spend {trusted.spend}"] if trusted.spend else []
    caps = [cap for cap in trusted.caps if not (spend and cap == "spend")]
    rate = [f"rate {trusted.rate}"] if trusted.rate else []
    return ",".join([*caps, *spend, *rate]) or "-"


def _state(trusted: TrustedInfo) -> str:
    if trusted.removed_by:
        return f"{trusted.state}, removed by {trusted.removed_by}"
    if trusted.until_ms is None or trusted.state != "trusted":
        return trusted.state
    return f"until {human.when(trusted.until_ms)}"


def remove(
    session: Session,
    who: Annotated[str, Argument("WHO", help="A DID, a name, or with --undo-after NAME/NAME.")],
    *,
    right: Annotated[
        str | None,
        Option(metavar="PERMISSION", help="Remove only this permission, such as a2a:clerk."),
    ] = None,
    tag: Annotated[
        str | None,
        Option(
            metavar="TAG", help="Remove only this tag from a node, or its permissions from a fleet."
        ),
    ] = None,
    cap: Annotated[
        str | None, Option(metavar="CAP", help="Remove only this capability, such as journal.")
    ] = None,
    approves: Annotated[
        bool, Option(help="Remove only the permission to answer approval requests.")
    ] = False,
    undo_after: Annotated[
        str | None,
        Option(metavar="TIME", help="Undo what it sent after 2027-01-04T20:30, 3h or an entry ID."),
    ] = None,
    yes: Annotated[bool, Option("--yes", help="With --undo-after, do not ask.")] = False,
) -> None:
    """Stop trusting a node or a fleet.

    This closes its connection and cancels its tasks. With --undo-after, its later journal entries
    and erasures stop counting, on every node of each journal's tree.

    Example: akshi-node trust remove bob
    """
    part = "approves" if approves else right or tag or cap
    if undo_after is not None:
        if approves or (right, tag, cap) != (None, None, None):
            raise UsageError("--undo-after removes the whole node, and takes only --yes")
        from akshi_mesh.commands.journal.removal_command import remove_writer

        remove_writer(session, who, undo_after, yes=yes)
        return
    if "/" in who:
        why = f"could not remove {who[:80]!r}: a node that another has invited needs --undo-after"
        raise UsageError(why, hint="add it, with the time at which that node was lost")
    done = session.call(operations.remove, who, right=right, tag=tag, cap=cap, approves=approves)
    if part is None:
        session.answer({"removed": who}, text=f"no longer trusted: {who}")
        _note_rules(session, who)
    else:
        session.answer({"removed": part, "from": who}, text=f"{who}: {done['note']}")
    from akshi_mesh.commands.devices.notes import note_restricted

    note_restricted(session, who)


def confirm(
    session: Session,
    *,
    except_: Annotated[
        list[str] | None,
        Option("--except", metavar="NAME", help="Withdraw this first, as in peer:bob. Repeatable."),
    ] = None,
    dry_run: Annotated[bool, Option(help="Only list what is on hold, with its names.")] = False,
    yes: Annotated[bool, Option(help="Do not ask what you have withdrawn.")] = False,
) -> None:
    """End the hold that follows a restore or a repair.

    The node may have forgotten what you have withdrawn. Until you confirm, its peers, tokens,
    secrets and payments are on hold, and tasks that could need them wait. At a terminal and
    without --except, it asks what you have withdrawn.

    Example: akshi-node trust confirm --except peer:laptop --except token:editor
    """
    from akshi_mesh.commands import confirming

    may_ask = not (yes or session.as_json)
    confirming.confirm(session, except_ or (), is_preview=dry_run, may_ask=may_ask)


def _note_rules(session: Session, who: str) -> None:
    with suppress(OperatorError):  # the removal stands, even if runtime.toml cannot be read
        for rule in session.call(operations.rules, who):
            output.note(f"still refers to its name: {rule.what}")
            output.hint(rule.command)


def revoked(
    session: Session,
    file: Annotated[Path, Argument("FILE", help="A node's revocation.cbor.")],
) -> None:
    """Import a node's revocation of its own key.

    That key is never trusted again.

    Example: akshi-node trust revoked revocation.cbor
    """
    from identity import envelope
    from identity.errors import IdentityError

    data = given_file(file, bytes_max=REVOCATION_BYTES_MAX)
    try:  # the signature is verified later
        is_revocation = envelope.peek(data).kind == envelope.Kind.REVOCATION
    except IdentityError:
        is_revocation = False
    if not is_revocation:
        raise UsageError(f"{file}: not a revocation; expected a node's revocation.cbor file")
    did = session.call(operations.revoked, data).did
    session.answer({"revoked": did}, text=f"permanently revoked: {did}")
    from akshi_mesh.commands.journal.review_commands import note_entries_of

    note_entries_of(session, did)


def _show_accepted(session: Session, _: Done, given: Given) -> None:
    session.answer({"accepted": given["who"]}, text=f"fork accepted: {given['who']}")
