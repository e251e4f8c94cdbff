"""`journal refetch` and `journal acknowledge`: the commands that end a reported gap."""

from typing import Annotated, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.journal import operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.presentation import human

_WHY_INCOMPLETE: Final = {
    "exceeded": "{peer} has more entries than were reported, so this node refused {rest}; "
    "check the new ones before you repeat this command",
    "ended": "{peer} has since erased or removed {rest}",
    "offline": "{peer} is not connected; it may send {rest} within 24 hours",
    "waiting": "{peer} has not yet sent {rest}, and may do so within 24 hours",
}


def refetch(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    *,
    author: Annotated[
        str | None,
        Option(metavar="WHO", help="Name or DID of a writer that this node does not accept."),
    ] = None,
    peer: Annotated[
        str | None, Option("--from", metavar="PEER", help="The node that has its entries.")
    ] = None,
) -> None:
    """Fetch removed or missing entries from peers again.

    With --author and --from, accept once as many entries of a removed, blocked or revoked writer
    as `status` has reported. List them on the peer first, because a thief may have written them.

    Example: akshi-node journal refetch notes
    """
    if author is None and peer is None:
        _show_refetched(session, session.call(operations.refetch, journal))
    elif author is None or peer is None:
        raise UsageError("--author and --from must be used together", hint="akshi-node peers")
    else:
        with output.progress("fetching entries"):
            result = session.call(operations.refetch_author, journal, author, peer)
        _show_author(session, result)


def _show_refetched(session: Session, result: operations.RefetchedJournal) -> None:
    text = f"{result.journal}: {human.plural(result.entries, 'entry')} fetched"
    session.answer(result, text=text)
    if result.missing:
        missing = human.plural(result.missing, "entry")
        output.note(f"{missing} still missing; the node will ask each peer that connects")
        output.hint("akshi-node peers")
    if result.keep:
        output.note(f'keep = "{result.keep}" removes any entries over that limit again')


def _show_author(session: Session, result: operations.RefetchedAuthor) -> None:
    entries = human.plural(result.entries, "entry")
    text = f"{result.journal}: {entries} by {result.author} fetched from {result.peer}"
    session.answer(result, text=text)
    if result.outcome == "complete":
        return
    rest = "the rest" if result.entries else "them"
    if result.outcome != "exceeded":
        rest = f"the {human.plural(result.permitted - result.entries, 'missing entry')}"
    output.note(_WHY_INCOMPLETE[result.outcome].format(peer=result.peer, rest=rest))
    output.hint("akshi-node peers")


def acknowledge(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    *,
    other_writers: Annotated[
        bool,
        Option("--other-writers", help="Leave out the writers that this node never accepted."),
    ] = False,
    undo: Annotated[bool, Option("--undo", help="Warn again, also about other writers.")] = False,
) -> None:
    """Stop warning about a journal's missing entries.

    This also covers the entries that differ from a peer's. The node still fetches missing entries
    if a peer has them, and reports any new gap.

    Example: akshi-node journal acknowledge notes
    """
    if not (other_writers or undo):
        session.call(node_operations.peers)  # compares, so that an erasure just now is covered
    done = session.call(operations.acknowledge, journal, other_writers=other_writers, undo=undo)
    session.answer(done, text=done["note"])
