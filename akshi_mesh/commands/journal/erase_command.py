"""`journal erase`: show the entries, ask, erase them, and say which peers have confirmed."""

from pathlib import Path
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.journal import review_commands
from akshi_mesh.commands.journal.erase_prompt import TEXT_CHARS_SHOWN, confirm_erasure, note_effects
from akshi_mesh.errors import UsageError
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.operations import ErasedEntry, ErasureReport
from akshi_mesh.presentation import human
from sandbox.formats.plain_text import truncate

FORMER_PEERS_SHOWN = 20  # a fleet can have thousands
Author = Annotated[
    str | None, Option(metavar="WHO", help="Name or DID of a node. It includes the node's agents.")
]


def erase(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    entries: Annotated[
        list[str] | None, Argument("ID", help="An ID from read --ids, or LOG:INDEX.")
    ] = None,
    *,
    peer: Annotated[
        str | None, Option("--from", metavar="PEER", help="Apply this node's waiting rulings.")
    ] = None,
    everywhere: Annotated[
        bool, Option("--everywhere", help="Sign the erasures, whoever wrote the entries.")
    ] = False,
    refused: Annotated[
        bool, Option("--refused", help="Erase this node's entries that its peers refuse.")
    ] = False,
    hidden: Annotated[
        bool, Option("--hidden", help="Destroy the hidden copies that wait for this node's owner.")
    ] = False,
    out: Annotated[
        Path | None,
        Option("--output", metavar="FILE", help="With --refused, the .tar.gz to save them to."),
    ] = None,
    yes: Annotated[bool, Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Erase entries, on every peer if this node wrote them.

    Other nodes' entries are erased only here. Repeat the command to see which peers have confirmed.

    To undo a thief's entries, use `trust remove --undo-after`.

    Example: akshi-node journal erase notes 3f9c0a7e5b1d48c2a6e07d91b4f2c835
    """
    if [bool(entries), peer is not None, refused, hidden].count(True) != 1:
        why = "expected a journal's name, and then either the IDs of entries or --from PEER"
        why += " or --refused or --hidden"
        raise UsageError(why, hint="`journal read JOURNAL --ids` shows the IDs")
    _require(refused == (out is not None), "--refused and --output FILE need each other")
    _require(not (everywhere and (peer or refused or hidden)), "--everywhere applies only to IDs")
    if everywhere:
        review = session.call(operations.review_entries, journal, entries or [])
        review_commands.erase_everywhere(session, review, yes=yes)
    elif hidden:
        review_commands.destroy_hidden(session, journal, yes=yes)
    elif out is not None:
        review_commands.erase_refused(session, journal, out, yes=yes)
    elif peer is None:
        _erase_entries(session, journal, entries or [], yes=yes)
    else:
        review_commands.apply_waiting(session, journal, peer, yes=yes)


def _require(is_valid: bool, why: str) -> None:
    if not is_valid:
        raise UsageError(why, hint="add --help to see the options")


def _erase_entries(session: Session, journal: str, entries: list[str], *, yes: bool) -> None:
    report = session.call(operations.erasure, journal, entries)
    targets = report.entries
    new = [target for target in targets if target.is_hidden or not target.is_erased]
    if new and not (yes or report.refusal):  # a refused erasure needs no question
        for target in new:
            output.note(_preview(target))
        patches = [target.place for target in new if target.entry and target.entry["record"]]
        note_effects(session, journal, patches)
        confirm_erasure(f"permanently erase {human.plural(len(new), 'entry')} from {journal}?")
    _show(session, session.call(operations.erase, journal, [target.place for target in targets]))


def _preview(target: ErasedEntry) -> str:
    if target.is_hidden:
        return f"to destroy here: the hidden copy of {target.place}"
    where = "to erase everywhere" if target.everywhere else "to erase only here"
    if (entry := target.entry) is None:
        return f"{where}: {target.place}, which is not stored here"
    text = truncate(entry["text"], TEXT_CHARS_SHOWN)
    return f"{where}: {human.when(entry['at_ms'])}  {entry['writer']}  {text!r}"


def _show(session: Session, report: ErasureReport) -> None:
    lines = [f"{report.journal}: {human.plural(len(report.entries), 'entry')} erased here"]
    lines += [f"{peer.name}: {peer.state} ({peer.detail})" for peer in report.peers]
    session.answer(report, text=lines)
    for note in report.notes:
        output.note(note)
    if report.former_peers:
        names = ", ".join(report.former_peers[:FORMER_PEERS_SHOWN])
        if len(report.former_peers) > FORMER_PEERS_SHOWN:
            names += " and more (see --json)"
        output.note(f"former peers of this journal may keep their copies: {names}")
    if report.peers:
        output.note("nodes that sync only through a peer get the erasure later, and are not listed")
    if count := sum(not target.everywhere for target in report.entries):
        kept = human.plural(count, "entry")
        output.note(f"peers keep {kept} unless this command is also run on the author's node")
    for path in report.copies:
        output.note(f"an old copy of the database may still have the text; delete it: {path}")
    output.note("backups, the audit log, task results and agents' databases keep their copies")
    output.hint("if the text had a password or a key, change it")
