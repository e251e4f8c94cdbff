"""The `fleet` commands, and `join` with a fleet invitation."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.background_node import has_chosen_address, start_node
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.init import ensure_node
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import OperatorError, Refused, UsageError
from akshi_mesh.features.fleet import operations
from akshi_mesh.features.fleet.operations import (
    FleetStatus,
    LineInfo,
    MemberInfo,
    NewFleet,
    NewLine,
    RevokedMembers,
)
from akshi_mesh.features.pool import operations as pool_operations
from akshi_mesh.presentation import human
from akshi_mesh.process import passphrase
from identity.errors import AkshiError
from sandbox.formats.hints import run_on

SHORT_DIGITS = 12
TAGS_SHOWN = 20
_ACCEPTED = {"no": "proposed", "now": "accepted", "before": "accepted before"}


def register(app: CommandGroup) -> None:
    command(app, "init")(init)
    command(app, "site")(site)
    operation_command(app, operations.invite, _print_line)
    operation_command(app, operations.members, output.table_of(_member_row, empty="no member"))
    operation_command(app, operations.status, lambda found: output.print_lines(*_status(found)))
    no_lines = "no invitations; create one: akshi-node fleet invite --tag TAG --uses 10"
    operation_command(
        app, operations.lines, output.table_of(_line_row, empty=no_lines), name="invites"
    )
    operation_command(
        app, operations.end, lambda done: output.print_lines(done["note"]), name="remove-invite"
    )
    operation_command(app, operations.revoke, _print_revoked)
    operation_command(app, operations.leave, lambda done: output.print_lines(done["note"]))
    operation_command(app, pool_operations.drain, _print_drain)
    operation_command(app, pool_operations.resume, _print_drain)
    app.group_options(
        "invite",
        {
            "Options": "--tag --uses --expires",
            "Permissions to propose to each member": (
                "--allow --asker --deploy --deployer --cap --budget --limit --schedule --errors"
                " --tier"
            ),
        },
    )


def _print_drain(state: pool_operations.DrainState) -> None:
    if not state.is_draining:
        output.print_lines("this node accepts pool tasks")
        return
    left = [f"{human.plural(state.tasks, 'task')} not finished"] if state.tasks else []
    left += [f"{human.plural(state.results, 'result')} not delivered"] if state.results else []
    said = f"draining: {', '.join(left)}" if left else "drained: this node can be stopped"
    output.print_lines(said)
    output.hint("to accept pool tasks again: akshi-node fleet resume")


def init(
    session: Session,
    *,
    name: Annotated[str | None, Option(help="Name of the fleet. Defaults to `fleet`.")] = None,
    node_name: Annotated[
        str | None, Option(metavar="NAME", help="Name of this node. Defaults to the hostname.")
    ] = None,
    tag: Annotated[list[str] | None, Option(help="Tag for this node. Repeatable.")] = None,
    broker: Annotated[
        list[str] | None,
        Option(metavar="URL", help="URL that nodes use for nats-server. Pass three for a cluster."),
    ] = None,
    stock: Annotated[bool, Option(help="Use an existing broker, without fleet accounts.")] = False,
    no_broker: Annotated[
        bool, Option("--no-broker", help="Connect members directly, without a broker.")
    ] = False,
    route_port: Annotated[
        list[int] | None,
        Option(metavar="PORT", help="Cluster route port. Defaults to the client port + 2000."),
    ] = None,
    cert: Annotated[
        Path | None, Option(metavar="FILE", help="The servers' certificate, for tls:// and wss://.")
    ] = None,
    cert_key: Annotated[Path | None, Option(metavar="FILE", help="Private key for --cert.")] = None,
    ca: Annotated[
        Path | None, Option(metavar="FILE", help="CA certificate for TLS between cluster servers.")
    ] = None,
    data: Annotated[
        Path | None, Option(metavar="DIR", help="Data directory for the NATS servers.")
    ] = None,
    key: Annotated[
        Path | None,
        Option(metavar="FILE", help="Key of an existing fleet, to replace its registrar."),
    ] = None,
) -> None:
    """Make this node a fleet's registrar, and configure its broker.

    Example: akshi-node fleet init --name acme --broker nats://broker.example.com:4222
    """
    if stock and no_broker:
        raise UsageError("pass either --stock or --no-broker, not both")
    ensure_node(session)
    made = session.call(
        operations.init,
        name=name,
        node_name=node_name,
        tags=tuple(tag or ()),
        brokers=tuple(broker or ()),
        broker_kind="none" if no_broker else "stock" if stock else "own",
        route_ports=tuple(route_port or ()),
        certificate=_absolute(cert),
        certificate_key=_absolute(cert_key),
        authority=_absolute(ca),
        data=_absolute(data),
        key_file=_absolute(key),
    )
    text = [f"fleet {made.name}: {made.did}", *(f"broker {url}" for url in made.brokers)]
    session.answer(made, text=text)
    if not session.as_json:
        _print_next_steps(session, made)


def site(
    session: Session,
    name: Annotated[str, Argument("NAME", help="Name of the site, such as berlin.")],
    *,
    broker: Annotated[
        list[str] | None,
        Option(metavar="URL", help="URL that members use for the site's nats-server."),
    ] = None,
    data: Annotated[
        Path | None,
        Option(metavar="DIR", help="Directory for the site's files on its own machine."),
    ] = None,
    cert: Annotated[
        Path | None, Option(metavar="FILE", help="The site's certificate, for tls:// and wss://.")
    ] = None,
    cert_key: Annotated[Path | None, Option(metavar="FILE", help="Private key for --cert.")] = None,
    ca: Annotated[
        Path | None, Option(metavar="FILE", help="Private CA that signed the hub's certificate.")
    ] = None,
    hub_port: Annotated[
        list[int] | None,
        Option(
            metavar="PORT", help="The hub's leaf node port. Defaults to its client port + 3200."
        ),
    ] = None,
    remove: Annotated[bool, Option(help="Remove the site and revoke its credentials.")] = False,
) -> None:
    """Configure a NATS leaf node for the members at one site.

    Example: akshi-node fleet site berlin --broker nats://10.1.0.2:4222 --data /var/lib/nats
    """
    if remove:
        if broker or data or cert or cert_key or ca or hub_port:
            raise UsageError("--remove cannot be combined with other options")
        done = session.call(operations.remove_site, name)
        session.answer(done, text=[done["note"]])
        return
    made = session.call(
        operations.add_site,
        name,
        brokers=tuple(broker or ()),
        hub_ports=tuple(hub_port or ()),
        certificate=_absolute(cert),
        certificate_key=_absolute(cert_key),
        authority=_absolute(ca),
        data=_absolute(data),
    )
    session.answer(made, text=[f"site {made.name}: {', '.join(made.brokers)}"])
    if not session.as_json:
        for config in made.hub_configs:
            output.note(f"{config} has a new port for sites: restart that server with it")
        place = f"as {data.absolute()}" if data else "at the same path (use --data to change it)"
        output.note(f"copy {made.folder} to the site's machine, {place}")
        output.hint(f"nats-server -c {shlex.quote(made.config)}")
        output.hint(f"akshi-node fleet invite --site {made.name} --tag TAG --uses 10")


def _absolute(path: Path | None) -> str:
    return str(path.absolute()) if path else ""


def _print_next_steps(session: Session, made: NewFleet) -> None:
    if made.key_file:
        output.note(
            f"move {made.key_file} to a safe place: you only need it to replace the registrar"
        )
    if len(made.configs) > 1:
        output.note("copy each of these files to its server, in the order of --broker")
    for config in made.configs:
        output.hint(f"nats-server -c {shlex.quote(config)}")
    if not session.home.is_held():
        _print_start(has_broker=bool(made.brokers))
    output.hint("akshi-node fleet invite --tag TAG --uses 10")


def _print_start(*, has_broker: bool) -> None:
    listening = "akshi-node run --detach --listen :4820 --keep"
    output.hint("akshi-node run --detach" if has_broker else listening)


def join(session: Session, line: str, name: str | None, accept: bool, starts: bool) -> None:
    """Join a fleet with the invitation `line`, initializing the node first if necessary."""
    from akshi_mesh.features.fleet.invitation import FleetInvitation

    contact = FleetInvitation.parse(line).contact
    ensure_node(session, network=contact.network)
    joined = session.call(operations.join, line, name=name, accept=accept)
    rights = (f"{_ACCEPTED[joined.accepted]}: {right}" for right in joined.proposed)
    session.answer(joined, text=[f"joined: {joined.fleet_name}", *_status(joined)[1:], *rights])
    if not session.as_json:
        _print_rights_to_give(joined)
    if session.home.is_held():
        return
    if starts:  # with a broker, the node does not need to listen
        listen = "off" if contact.brokers else "0.0.0.0:4820"
        _start(session, listen=None if has_chosen_address(session) else listen)
    elif not session.as_json:
        _print_start(has_broker=bool(joined.brokers))


def _print_rights_to_give(joined: FleetStatus) -> None:
    if not joined.proposed:
        output.note("members have no permissions on this node until you grant some to a tag")
        output.hint(f"akshi-node trust add {joined.fleet} --tag TAG --allow a2a:AGENT")
    elif joined.accepted == "no":
        output.hint(
            "to grant these permissions, join again with the same invitation: akshi-node "
            "join --accept"
        )
    elif joined.accepted == "before":
        output.note("any permission changes that you made since then were kept")


def _start(session: Session, *, listen: str | None) -> None:
    if not start_node(session, listen=listen, is_quiet=session.as_json):
        raise Refused("joined the fleet, but could not start the node", hint="akshi-node doctor")


def note_unused_tag(session: Session, tag: str, did: str) -> None:
    """Warn if no member of the fleet `did` has `tag`.

    Lookup errors are ignored, because the calling command has already succeeded.
    """
    with suppress(OperatorError, AkshiError), passphrase.without_passphrase_prompts():
        if (others := session.call(operations.other_tags, tag, did=did)) is not None:
            named = ", ".join(others[:TAGS_SHOWN]) + (", …" if others[TAGS_SHOWN:] else "")
            output.note(f"no member has the tag {tag} so far; the members have: {named or 'none'}")


def _status(status: FleetStatus) -> list[str]:
    is_registrar = status.members is not None
    return [
        f"fleet {status.fleet_name}: {status.fleet}",
        f"this node is {status.name}, with the tags: {', '.join(status.tags) or 'none'}",
        f"it is the registrar, of {human.plural(status.members or 0, 'member')}"
        if is_registrar
        else f"the registrar is {status.registrar}",
        "the membership was revoked: only a node with a new key can join"
        if status.is_revoked
        else (
            f"the membership renews automatically; it is valid until {human.when(status.until_ms)}"
        ),
        *(f"this node uses the broker {url}; see [mesh] brokers" for url in status.brokers),
    ]


def _print_line(made: NewLine) -> None:
    output.print_lines(made.line)
    if made.is_local:
        output.note(
            "the registrar is only reachable from this machine, so the invitation only works here"
        )
    nodes = human.plural(made.uses, "node")
    until = human.when(made.until_ms)
    output.note(f"invitation {made.id[:SHORT_DIGITS]}: for {nodes}, until {until}; keep it secret")
    for right in made.proposed:
        output.note(f"it proposes: {right}")
    typed = "akshi-node join --accept --start" if made.proposed else "akshi-node join"
    output.hint(f"copy the invitation; {run_on('each machine')} {typed}")


def _print_revoked(result: RevokedMembers) -> None:
    output.print_lines(
        *(f"revoked: {member.did} {member.name}".rstrip() for member in result.revoked)
    )
    if result.line:
        output.print_lines(f"revoked: invitation {result.line[:SHORT_DIGITS]}")
    if result.broker_trouble:
        output.note(f"could not update the broker yet, and will retry: {result.broker_trouble}")
    for line in result.open_lines:
        output.note(
            "the revoked node could rejoin with a new key while its invitation is open; to "
            "close it:"
        )
        output.hint(f"akshi-node fleet remove-invite {line[:SHORT_DIGITS]}")


def _member_row(member: MemberInfo) -> Sequence[str]:
    renewed = f"renewed {human.when(member.renewed_ms)}" if member.renewed_ms else ""
    line = f"invitation {member.line[:SHORT_DIGITS]}" if member.line else ""
    return (
        member.name or "-",
        ",".join(member.tags) or "-",
        member.state,
        member.did,
        renewed,
        line,
    )


def _line_row(invitation: LineInfo) -> Sequence[str]:
    return (
        invitation.id[:SHORT_DIGITS],
        invitation.state,
        ",".join(invitation.tags) or "-",
        f"used {invitation.used} of {invitation.uses}",
        f"until {human.when(invitation.until_ms)}",
    )
