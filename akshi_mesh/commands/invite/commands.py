"""The `invite` and `join` commands."""

import shlex
import sys
import time
from collections.abc import Sequence
from typing import Annotated, Any, Final, Literal

import click

from akshi_mesh.api.options import INHERIT, budget_option
from akshi_mesh.cli import init, output
from akshi_mesh.cli.background_node import POLL_S, start_node
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.needs import Needs, needs_of, rights_of_own_device
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import AllowOption, CapOption, Session, command
from akshi_mesh.commands.discovery.offer import offer_lan
from akshi_mesh.commands.invite import consent, journal_summary, reachability
from akshi_mesh.config.time_text import from_now_ms
from akshi_mesh.errors import OperatorError, Unreachable, UsageError
from akshi_mesh.features.fleet.operations import LINE_PREFIX
from akshi_mesh.features.invite import operations
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.features.invite.operations import InvitationInfo, Joined
from akshi_mesh.presentation import human
from akshi_mesh.process.paste import read_paste
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import ELSEWHERE
from akshi_mesh.transport.limits import THROUGH
from identity.pasted import bare_code
from sandbox.formats.hints import run_on
from sandbox.formats.text_encoding import NotUtf8, decode_utf8

LINK_WAIT_S: Final = 3.0  # the link to a new peer opens only after the join
SHORT_DIGITS = 12
DEVICE_ELSEWHERE = "from another network: akshi-node devices add NAME --anywhere"
AllWriters = Annotated[
    bool, Option("--all-writers", help="Store the inviter's journal entries, whoever wrote them.")
]
ReadOnly = Annotated[
    list[str] | None,
    Option(metavar="NAME", help="Let the node read this journal, but not write; repeatable."),
]
RelaysWriters = Annotated[
    bool,
    Option("--all-writers", help="Store the journal entries that it sends, whoever wrote them."),
]
AllowErase = Annotated[
    bool, Option("--allow-erase", help="Let the inviter's erasures destroy this node's entries.")
]
KeepErased = Annotated[
    bool, Option("--keep-erased", help="Let the inviter's erasures only hide this node's entries.")
]
Equal = Annotated[
    bool, Option("--equal", help="Link as equals: neither node decides for the other's journals.")
]
OwnWriters = Annotated[
    bool, Option("--own-writers", help="Store only the entries of this node and its own peers.")
]
FetchedFiles = Annotated[
    Literal["all", "on-demand"] | None,
    Option(help="Fetch all files of the inviter's journals, or only those that are opened."),
]
Reachable = Annotated[
    bool, Option(help="Accept connections from your devices on other machines, without asking.")
]
Lan = Annotated[
    bool, Option("--lan", help="Turn on [discovery] lan: find peers whose address has changed.")
]
OwnDevice = Annotated[
    bool,
    Option(
        "--own-device", help="Allow all agents and their capabilities, and let it approve for you."
    ),
]
Addresses = Annotated[
    list[str] | None,
    Option(
        metavar="HOST:PORT",
        help="Address for the other node to dial, if it differs from --listen; repeatable.",
    ),
]
Anywhere = Annotated[
    bool, Option("--anywhere", help="Be reachable from any network via an iroh relay. Asks first.")
]
OwnRelay = Annotated[
    str | None, Option(metavar="URL", help="Like --anywhere, with your own relay: iroh://HOST.")
]
Budget = Annotated[str | None, budget_option("Daily budget for the node's tasks, such as 2.00EUR.")]
Moved = Annotated[
    str | None, Option(metavar="WHO", help="Move this node of a tree here; see `trust move`.")
]
Move = Annotated[bool, Option("--move", help="Leave the present upstream for the inviter.")]
Yes = Annotated[bool, Option("--yes", help="Agree to the relay without a prompt.")]


def register(app: CommandGroup) -> None:
    command(app, None)(invite)
    empty = "no invitations; create one: akshi-node invite --allow a2a:AGENT"
    operation_command(app, operations.list_, output.table_of(_row, empty=empty))
    operation_command(
        app, operations.undo, lambda done: output.print_lines(done["note"]), name="remove"
    )


def invite(
    session: Session,
    *,
    name: Annotated[str | None, Option(help="Name for the node that joins.")] = None,
    allow: AllowOption = None,
    cap: CapOption = None,
    own_device: OwnDevice = False,
    spend: Budget = None,
    address: Addresses = None,
    expires: Annotated[
        str, Option(metavar="TIME", help="When the invitation expires, at most 7 days from now.")
    ] = "1h",
    anywhere: Anywhere = False,
    relay: OwnRelay = None,
    yes: Yes = False,
    direct: Annotated[
        bool, Option(help="Omit brokers and relaying peers from the invitation.")
    ] = False,
    lan: Lan = False,
    read_only: ReadOnly = None,
    all_writers: RelaysWriters = False,
    equal: Equal = False,
    move: Moved = None,
    inherit: Annotated[bool, INHERIT] = False,
) -> None:
    """Print a single-use invitation. After a join, both nodes trust each other.

    In each journal that it names, the node that joins follows this one, unless you pass --equal.

    Example: akshi-node invite --name bob --allow a2a:reader
    """
    anywhere = anywhere or relay is not None
    consent.check_flags(anywhere=anywhere, direct=direct, yes=yes)
    if own_device:
        allow, cap, spend = rights_of_own_device(session, allow or (), cap or (), spend)
    needs = Needs() if session.as_json else needs_of(session, allow or ())
    if not cap and sys.stdin.isatty() and sys.stdout.isatty():  # never prompt a script
        cap, spend = needs.asked(spend)
    if anywhere:
        consent.use_relay(session, relay, yes=yes)
    made = session.call(
        operations.make,
        name=name,
        allow=tuple(allow or ()),
        caps=tuple(cap or ()),
        addresses=tuple(address or ()),
        until_ms=from_now_ms(expires),
        direct=direct,
        spend=spend,
        approves=own_device,
        read_only=tuple(read_only or ()),
        all_writers=all_writers,
        equal=equal,
        inherit=inherit,
        move=move,
    )
    if lan or (own_device and not session.as_json and any(map(_is_on_lan, made.addresses))):
        offer_lan(session, is_agreed=lan)
    session.answer(made, text=made.line)
    if session.as_json:
        return
    _print_ways(made)
    needs.note_missing(name, cap or (), spend)
    _print_usage(made, is_move=bool(move))


def print_device_invitation(session: Session, made: operations.NewInvitation) -> None:
    """Print the invitation that `devices add` created."""
    if not session.as_json and any(map(_is_on_lan, made.addresses)):
        offer_lan(session, is_agreed=False)
    session.answer(made, text=made.line)
    if not session.as_json:
        _print_ways(made, is_for_device=True)
        _print_usage(made)


def _print_usage(made: operations.NewInvitation, *, is_move: bool = False) -> None:
    output.note(f"works once, until {human.when(made.until_ms)}")
    typed = "akshi-node join --move" if is_move else "akshi-node join"
    output.hint(f"copy the invitation; {run_on('the other machine')} {typed}")


def _print_ways(made: operations.NewInvitation, *, is_for_device: bool = False) -> None:
    """Print the invitation as a QR code, and explain how the other node will connect."""
    if sys.stdout.isatty():
        output.print_qr_code(made.line)
    if made.is_local and made.through:
        output.note(
            "the broker is only reachable from this machine; to invite others, put its "
            "network address in [mesh] brokers"
        )
    elif made.is_local and is_for_device:
        output.note("this node is only reachable from this machine; for another, add --reachable")
    elif made.is_local:
        output.note(
            "this node is only reachable from this machine; to invite others, start it with "
            "--listen :4820 --keep"
        )
    elif dialled := [text for text in made.addresses if not Address.parse(text).is_local]:
        output.note(f"the other node dials {', '.join(dialled)}")
    if made.is_private and not made.is_local:
        output.note(
            "the invitation has only private addresses: it works in this network or its VPN"
        )
        output.hint(DEVICE_ELSEWHERE if is_for_device else ELSEWHERE)
    if made.through:
        output.note(f"the other node finds this one through {', '.join(made.through)}")
    for error in made.relay_errors:
        output.note(error)


def _is_on_lan(text: str) -> bool:
    """Return True for the address of another machine in a private network."""
    if text.startswith(THROUGH):
        return False
    address = Address.parse(text)
    return address.is_private and not address.is_local


def register_root(app: click.Group) -> None:
    command(app, "join")(join)


def join(
    session: Session,
    typed: Annotated[
        list[str] | None, Argument("LINE", help="The invitation from the other machine.")
    ] = None,
    *,
    name: Annotated[
        str | None, Option(help="Name for the other node; in a fleet, for this one.")
    ] = None,
    direct: Annotated[bool, Option(help="Ignore the brokers in the invitation.")] = False,
    anywhere: Annotated[
        bool, Option("--anywhere", help="Agree to the invitation's iroh relay without a prompt.")
    ] = False,
    accept: Annotated[
        bool, Option(help="Grant the permissions that a device or fleet invitation asks for.")
    ] = False,
    start: Annotated[
        bool, Option(help="After joining a fleet, start the node if it is stopped.")
    ] = False,
    lan: Lan = False,
    reachable: Reachable = False,
    all_writers: AllWriters = False,
    files: FetchedFiles = None,
    allow_erase: AllowErase = False,
    keep_erased: KeepErased = False,
    equal: Equal = False,
    own_writers: OwnWriters = False,
    move: Move = False,
    inherit: Annotated[bool, INHERIT] = False,
) -> None:
    """Join your devices, a node or a fleet with an invitation.

    After joining a node, both nodes trust each other.

    Prompts for the invitation from `devices add`, `invite` or `fleet invite`, or reads it from
    standard input.

    Example: akshi-node join --name alice
    """
    line = _read_invitation(typed)
    for_journals = {"--allow-erase": allow_erase, "--files": files, "--own-writers": own_writers}
    for_journals["--keep-erased"] = keep_erased
    for_journals["--move"] = move
    _check_kind(line, reachable=reachable, flags=[key for key, on in for_journals.items() if on])
    if bare_code(line).startswith(LINE_PREFIX):
        from akshi_mesh.commands.fleet.commands import join as join_fleet

        join_fleet(session, line, name, accept, start)
        _note_unused_in_fleet(anywhere=anywhere, all_writers=all_writers)
        if lan:
            offer_lan(session, is_agreed=lan)
        return
    consent.check_flags(anywhere=anywhere, direct=direct)
    if all_writers and Invitation.parse(line).group:
        raise UsageError("--all-writers needs an invitation from `invite --allow journal:NAME`")
    if not start and consent.confirm_group_join(line, yes=accept):
        asks = reachability.may_ask(session, is_scripted=accept)
        needs_relay = not (direct or anywhere or consent.has_relay(line))
        _prepare_device(session, asks=asks, reachable=reachable, needs_relay=needs_relay)
        joined = _join_devices(session, line, name=name, direct=direct, anywhere=anywhere, lan=lan)
        _finish_device(session, joined, asks=asks)
        return
    if accept or start:
        raise UsageError(
            "--start needs a fleet invitation, and --accept needs a fleet or device invitation"
        )
    options = {"all_writers": all_writers, "files": files, "inherit": inherit, "equal": equal}
    options |= {"allow_erase": allow_erase, "keep_erased": keep_erased, "own_writers": own_writers}
    options["move"] = move
    _join_node(session, line, name=name, direct=direct, anywhere=anywhere, lan=lan, options=options)


def _note_unused_in_fleet(*, anywhere: bool, all_writers: bool) -> None:
    if anywhere:
        output.note("--anywhere has no effect, since a fleet uses no iroh relay")
    if all_writers:
        output.note("--all-writers has no effect, since a fleet's keepers relay its journals")


def _check_kind(line: str, *, reachable: bool, flags: Sequence[str]) -> None:
    if reachable and not Invitation.parse(line).group:
        raise UsageError("--reachable needs an invitation from `devices add`")
    if flags and not any(right.act == "journal" for right in Invitation.parse(line).rights):
        raise UsageError(f"{flags[0]} needs an invitation from `invite --allow journal:NAME`")


def _prepare_device(session: Session, *, asks: bool, reachable: bool, needs_relay: bool) -> None:
    if asks and not init.has_node(session.home):
        _offer_node(session)
    reachability.offer_listening(session, is_agreed=reachable, asks=asks)
    if asks and needs_relay:
        reachability.offer_relay(session)


def _finish_device(session: Session, joined: Joined, *, asks: bool) -> None:
    if asks:
        from akshi_mesh.commands.inference.followed_models import offer_models

        offer_models(session)
        from akshi_mesh.commands.service.offer import offer_boot

        offer_boot(session)
    if not session.as_json:
        from akshi_mesh.commands.backups.automatic import note_copies

        note_copies(session)
        _print_device_steps(session, joined, was_asked=asks)


def _offer_node(session: Session) -> None:
    question = "This machine has no node. Create one, and keep it running in the background?"
    if click.confirm(question, default=True, err=True):
        init.ensure_node(session)
        init.hint_revocation(session.home)
        if not start_node(session, listen=None, is_quiet=True):
            hint = "once the node runs: akshi-node join"
            raise Unreachable("could not start the node", hint=hint)


def _read_invitation(typed: list[str] | None) -> str:
    from akshi_mesh.presentation.pasted import TEXT_CHARS_MAX, find_invitation

    # Every local user can read command-line arguments, and whoever uses the invitation first wins.
    if typed:
        output.note(
            "other users of this machine could read the invitation; next time, paste it at "
            "the prompt: akshi-node join"
        )
    text = " ".join(typed) if typed else _pasted(TEXT_CHARS_MAX + 1)
    if not text.strip():
        hint = "if the command that makes the invitation has failed, fix its error first"
        raise UsageError("no invitation was given", hint=hint)
    return find_invitation(text).strip()


def _join_node(
    session: Session,
    line: str,
    *,
    name: str | None,
    direct: bool,
    anywhere: bool,
    lan: bool,
    options: dict[str, Any],
) -> None:
    uses_relays = not direct and consent.confirm_invitation_relays(session, line, yes=anywhere)
    joined = session.call(
        operations.join, line, name=name, direct=direct, anywhere=uses_relays, **options
    )
    who = f"{joined.did} ({joined.name})" if joined.name else joined.did
    text = [
        f"joined: {who}",
        f"there, this node may: {_rights(joined.may)}",
        f"here, it may: {_rights(joined.allow)}",
        *_broker_lines(joined),
    ]
    session.answer(joined, text=text)
    journal_summary.print_consent(joined)
    for note in joined.notes:
        output.note(note)
    is_own = "a2a:*" in joined.may  # the only sign of an own-device invitation
    if lan or (is_own and not session.as_json and _is_on_lan(joined.address)):
        offer_lan(session, is_agreed=lan)
    if not session.as_json:
        _print_next_steps(session, joined)


def _join_devices(
    session: Session, line: str, *, name: str | None, direct: bool, anywhere: bool, lan: bool
) -> Joined:
    anywhere = not direct and consent.confirm_invitation_relays(session, line, yes=anywhere)
    joined = session.call(
        operations.join, line, name=name, direct=direct, anywhere=anywhere, as_device=True
    )
    text = [f"joined: {joined.did} ({joined.name})", joined.membership, *_broker_lines(joined)]
    session.answer(joined, text=text)
    for note in joined.notes:
        output.note(note)
    if lan or (not session.as_json and _is_on_lan(joined.address)):
        offer_lan(session, is_agreed=lan)
    return joined


def _print_device_steps(session: Session, joined: Joined, *, was_asked: bool) -> None:
    _print_next_steps(session, joined)
    output.hint("akshi-node devices list")
    if not was_asked:
        models = shlex.quote(f"{joined.name or joined.did}/*")
        output.hint(f"to use the other device's models: akshi-node models add {models}")
    output.hint("to make a folder here searchable: akshi-node agents add documents")


def _broker_lines(joined: Joined) -> list[str]:
    return [
        *(f"this node uses the broker {url}; see [mesh] brokers" for url in joined.brokers),
        *(f"this node does not use the relay {url}" for url in joined.relays_left_out),
    ]


def _pasted(chars_max: int) -> str:
    """Prompt for the invitation on a terminal, or else read it from standard input."""
    if sys.stdin.isatty():
        return "\n".join(read_paste("invitation from the other machine: "))
    if not hasattr(sys.stdin, "buffer"):  # a caller of `main` replaced stdin with a text stream
        return sys.stdin.read(chars_max)
    data = sys.stdin.buffer.read(4 * chars_max)  # a character has at most 4 bytes
    try:
        return decode_utf8(data)
    except NotUtf8 as failure:
        why = f"could not read the invitation: line {failure.line}: {failure}"
        raise UsageError(why) from failure


def _typed_agents(session: Session, joined: Joined) -> set[str]:
    """Return the names of the other node's agents that take JSON, as far as it reports them."""
    from akshi_mesh.features.directory import operations as directory

    if not any(right.startswith("a2a:") and "*" not in right for right in joined.may):
        return set()
    end_s = time.monotonic() + LINK_WAIT_S
    try:
        listings = session.call(directory.agents, joined.did)
        while any(listing.is_absent for listing in listings) and time.monotonic() < end_s:
            time.sleep(POLL_S)
            listings = session.call(directory.agents, joined.did)
    except OperatorError:  # the join itself succeeded
        return set()
    agents = (agent for listing in listings for agent in listing.agents)
    return {agent.address.rpartition("/")[2] for agent in agents if agent.is_typed}


def _print_next_steps(session: Session, joined: Joined) -> None:
    for error in joined.relay_errors:
        output.note(error)
    typed = _typed_agents(session, joined)
    journals = []
    for right in joined.may:
        act, _, target = right.partition(":")
        if "*" in target or act == "writers":
            continue
        if act == "a2a":
            agent = shlex.quote(f"{joined.name or joined.did}/{target}")
            if target in typed:
                node = shlex.quote(joined.name or joined.did)
                output.hint(f"akshi-node task send {agent} --data JSON")
                output.hint(f"to see its input schema: akshi-node agents list {node} --json")
            else:
                output.hint(f'akshi-node task send {agent} "hello"')
        elif act == "inference":
            model = shlex.quote(f"{joined.name or joined.did}/{target}")
            output.hint(f"akshi-node models add {model}")
        else:
            journals.append(target)
    journal_summary.print_next_steps(joined, journals)


def _rights(rights: Sequence[str]) -> str:
    return ", ".join(rights) or "connect, nothing else"


def _row(info: InvitationInfo) -> Sequence[str]:
    at_ms = info.until_ms if info.used_ms is None else info.used_ms
    when = "" if at_ms is None else human.when(at_ms)
    return (
        info.id[:SHORT_DIGITS],
        f"{info.state} until {when}" if info.state == "open" else f"{info.state} {when}",
        info.peer or "-",
        info.name or "-",
        ",".join(info.allow) or "-",
    )
