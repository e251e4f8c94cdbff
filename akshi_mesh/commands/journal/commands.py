"""`journal append|read|follow|search|writers|verify|proof|list|remove`: the journal commands.

Except for `follow`, the commands that only read work without a running node.
"""

import shlex
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import click

from akshi_mesh.api.shapes import JournalGap, JournalInfo
from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_text
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.journal_rows import offers_of, scope_of, shares_of
from akshi_mesh.cli.lines import LineEnd
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.output import progress
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command, print_report
from akshi_mesh.cli.shortened import note_shortened, same_command
from akshi_mesh.cli.transfers import (
    Destination,
    describe_file,
    file_at,
    save_file,
    transfer_progress,
)
from akshi_mesh.commands.journal.batches import BatchSender, batches_of
from akshi_mesh.commands.journal.erase_command import Author, erase
from akshi_mesh.commands.journal.gap_commands import acknowledge, refetch
from akshi_mesh.commands.journal.handover_command import hand_over
from akshi_mesh.commands.journal.review_commands import (
    checked_author,
    confirm_upstream,
    read_by_arrival,
)
from akshi_mesh.config.time_text import past_ms
from akshi_mesh.errors import CommandFailed, OperatorError, Refused, Unreachable, UsageError
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.operations import (
    UNINDEXED,
    EntryInfo,
    EntryPage,
    SharedJournal,
    WriterInfo,
)
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.presentation import human
from sandbox.formats.hints import run_on
from sandbox.formats.journal_search import RESULTS_MAX, Mode

Name = Annotated[str, Argument("JOURNAL")]
Ids = Annotated[bool, Option("--ids", help="Start each line with the entry's ID.")]
ByArrival = Annotated[
    bool, Option("--by-arrival", help="List the entries of --author as they arrived here.")
]
Tag = Annotated[str, Option(metavar="PATTERN", help="Only show this tag. * is a wildcard.")]
Limit = Annotated[int, Option("-n", "--limit", min=1, max=1_000, help="Maximum number of entries.")]


def register(app: CommandGroup) -> None:
    app.headings = {
        "Entries": "append read save follow search list writers erase",
        "Sharing": "share accept hand-over unshare wait-synced",
        "Maintenance": "verify refetch acknowledge take-over proof remove",
    }
    command(app, "append")(append)
    command(app, "wait-synced")(wait_synced)
    command(app, "read")(read)
    command(app, "save")(save)
    command(app, "follow")(follow)
    command(app, "search")(search)
    command(app, "erase")(erase)
    command(app, "verify")(verify)
    derived_command(app, operations.writers, _show_writers)
    operation_command(app, operations.list_, _print_journals)
    derived_command(app, operations.share, _show_shared)
    command(app, "accept")(accept)
    command(app, "hand-over")(hand_over)
    operation_command(app, operations.decline, lambda done: output.print_lines(done["note"]))
    operation_command(app, operations.unshare, lambda done: output.print_lines(done["note"]))
    operation_command(app, operations.take_over, lambda done: output.print_lines(done["note"]))
    command(app, "refetch")(refetch)
    command(app, "acknowledge")(acknowledge)
    command(app, "proof")(proof)
    command(app, "remove")(drop)


def append(
    session: Session,
    journal: Name,
    text: Annotated[str, Argument("TEXT", help="Text of the entry, or - for standard input.")],
    *,
    tag: Annotated[str, Option(help="Tag for finding the entry later.")] = "",
    lines: Annotated[
        bool, Option("--lines", help="Write one entry per non-blank line of standard input.")
    ] = False,
    line_end: Annotated[LineEnd, Option(help="With lf, a bare CR never ends a line.")] = "auto",
    files: Annotated[
        list[str] | None,
        Option(
            "--file", metavar="PATH", help="Attach a file, or - for standard input. Repeatable."
        ),
    ] = None,
    idempotency_key: operations.IdempotencyKey = None,
) -> None:
    """Write one entry as this node, or one for each line of input.

    Example: akshi-node journal append notes "the kettle is in the shed"
    """
    if line_end != "auto" and not lines:
        hint = same_command(lines=True) if text == "-" else same_command(line_end=None)
        raise UsageError("--line-end applies only to --lines", hint=hint)
    if files and (lines or [text, *files].count("-") > 1):
        raise UsageError("--file cannot be combined with --lines, and only one - can be given")
    if lines:
        if text != "-":
            raise UsageError("--lines reads standard input, so TEXT must be -")
        if idempotency_key is not None:
            raise UsageError("--idempotency-key applies to one entry; --lines chooses its own keys")
        _append_lines(session, journal, tag, line_end)
        return
    text = given_text(text)
    if files:
        with NotePrinter().printing_logged(), transfer_progress() as show:
            entry = session.node().append(
                journal,
                text,
                tag=tag,
                idempotency_key=idempotency_key,
                files=map(file_at, files),
                on_progress=show,
            )
    else:
        entry = session.call(
            operations.append, journal, text, tag=tag, idempotency_key=idempotency_key
        )
    session.answer(entry, text=entry["id"] or entry["place"])
    NotePrinter().print(entry)
    if entry.get("is_erased"):
        output.note("nothing was written: the entry with this key was erased or trimmed")


def _append_lines(session: Session, journal: str, tag: str, line_end: LineEnd) -> None:
    """Append standard input in batches. After a failure, say how much of it was written."""
    entries = 0
    last_line = 0
    sender = BatchSender(session, journal, tag)
    try:
        for batch in batches_of(sys.stdin.buffer, line_end):
            sender.send(batch.texts)
            entries += len(batch.texts)
            last_line = batch.last_line
    except BaseException:
        if entries:
            output.note(f"wrote {human.plural(entries, 'entry')}, up to line {last_line}")
        raise
    text = f"{journal}: {human.plural(entries, 'entry')} written"
    session.answer({"journal": journal, "entries": entries}, text=text)
    with suppress(OperatorError):  # the entries are written, so the command must not fail now
        for info in session.call(operations.list_):
            if info["name"] == journal:
                _print_notes(info.get("warnings", ()))


def save(
    session: Session,
    journal: Name,
    entry: Annotated[str, Argument("ID", help="An ID from read --ids, or LOG:INDEX.")],
    *,
    destination: Destination,
    index: Annotated[int, Option(min=0, help="Which of the entry's files, from 0.")] = 0,
) -> None:
    """Save a file of an entry.

    Example: akshi-node journal save notes 3f9c0a7e5b1d48c2a6e07d91b4f2c835 --output roof.jpg
    """
    found = session.call(operations.erasure, journal, [entry]).entries  # this only looks it up
    if len(found) > 1:
        places = ", ".join(other.place for other in found)
        raise UsageError(f"several entries have this ID; pass one of these instead: {places}")
    if found[0].entry is None:
        raise UsageError(f"entry {entry} was erased, or is not on this node")
    save_file(session, found[0].entry, index, destination)


def wait_synced(
    session: Session,
    journal: Name,
    entry: Annotated[str, Argument("ENTRY", help="The entry's ID, or its place as LOG:INDEX.")],
    *,
    peer: Annotated[str, Option(metavar="PEER", help="A node's name or DID, or @TAG.")],
    wait: Annotated[float, Option(metavar="SECONDS", min=0, help="With 0, only ask.")] = 60,
    files: Annotated[bool, Option("--files/--no-files", help="Wait for its files too.")] = True,
) -> None:
    """Wait until an entry of this node is on a peer's disk.

    Exits with 4 if it has not arrived in time.

    Example: akshi-node journal wait-synced notes ENTRY --peer bob
    """
    places = [entry]
    if ":" not in entry:
        found = session.call(operations.erasure, journal, [entry]).entries  # only resolves the ID
        places = [match.place for match in found if match.everywhere] or [found[0].place]
    subject = {"journal": journal, "places": places}
    if not session.node().wait_synced(subject, peer, wait_s=wait, files=files):
        why = f"{peer} has not confirmed the entry"
        for info in session.call(node_operations.peers):
            if peer in (info["name"], info["did"]) and info["why"]:
                why += f" ({info['why']})"
        raise Unreachable(why, hint="akshi-node peers")
    session.answer({**subject, "peer": peer}, text=f"{peer} has the entry")


def drop(
    session: Session,
    journal: Name,
    *,
    yes: Annotated[bool, Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Remove a journal's entries from this node only.

    This may be the last copy of entries that peers have not received, or no longer keep.

    Example: akshi-node journal remove notes --yes
    """
    from akshi_mesh.client import NoNode

    if not yes:
        known = {info["name"]: info["entries"] for info in session.call(operations.list_)}
        question = (
            f"permanently remove {human.plural(known.get(journal, 0), 'entry')} from {journal}?"
        )
        with suppress(NoNode):  # only a running node knows the backlogs
            _note_backlogs("this would discard", session.call(operations.backlogs, journal))
        if journal in known and not (sys.stdin.isatty() and click.confirm(question, err=True)):
            hint = f"akshi-node journal remove {journal} --yes"
            raise Refused("nothing was removed, because the removal was not confirmed", hint=hint)
    dropped = session.call(operations.drop, journal)
    session.answer(dropped, text=f"{journal}: {human.plural(dropped.entries, 'entry')} removed")
    _note_backlogs("discarded", dropped.backlogs)
    for peer in () if session.as_json else dropped.shared_with:
        output.note(f"the journal is still shared with {peer}")
        output.hint(f"akshi-node journal unshare {journal} --with {shlex.quote(peer)}")
    if dropped.shared_with and not session.as_json:
        output.hint(f"to get back what peers still have: akshi-node journal refetch {journal}")


def _note_backlogs(action: str, backlogs: dict[str, int]) -> None:
    for consumer, count in backlogs.items():
        entries = human.plural(count, "entry")
        output.note(f"{action} {entries} that the consumer {consumer} has not handled")


def accept(
    session: Session,
    journals: Annotated[list[str], Argument("JOURNAL")],
    *,
    peer: Annotated[
        str | None, Option("--from", metavar="PEER", help="The node that offers it, if several do.")
    ] = None,
    index: Annotated[
        bool,
        Option("--index/--no-index", help="Without an index, the journal cannot be searched here."),
    ] = True,
    all_writers: Annotated[
        bool, Option("--all-writers", help="Store the entries that it sends, whoever wrote them.")
    ] = False,
    files: Annotated[
        Literal["all", "on-demand"] | None,
        Option(help="Fetch all of its files, or only those that are opened."),
    ] = None,
    keep_erased: Annotated[
        bool, Option("--keep-erased", help="Let its erasures only hide this node's entries.")
    ] = False,
    yes: Annotated[bool, Option("--yes", help="Do not ask about its earlier erasures.")] = False,
) -> None:
    """Accept journals that a peer offers, and share them in return.

    If the peer invited this node, the journal then follows it. For a link between equals, answer
    with `journal share` instead. If the peer hands the journal over, this node becomes its top.

    Repeat the command with --all-writers to add that to a journal that is already shared.

    Example: akshi-node journal accept diary --from bob
    """
    for journal in dict.fromkeys(journals):
        review = session.call(
            operations.review_upstream, journal, peer=peer, all_writers=all_writers
        )
        if review is not None:
            confirm_upstream(session, review, yes=yes)
        shared = session.call(
            operations.accept,
            journal,
            peer=peer,
            index=index,
            all_writers=all_writers,
            files=files,
            old_rulings=review["rulings"] if review else 0,
            keep_erased=keep_erased,
        )
        _show_shared(session, shared, {})


def _show_shared(session: Session, shared: SharedJournal, given: Given) -> None:
    entries = human.plural(shared.entries, "entry")
    if given.get("devices"):
        _show_devices(session, shared, entries)
        return
    if shared.state == "kept":
        _show_kept(session, shared, entries)
        return
    text = f"{shared.journal} ({entries}) is shared with {shared.peer}"
    if shared.state != "shared":
        text = f"{shared.journal} ({entries}) is offered to {shared.peer}"
    if shared.all_writers:
        text += ", which may relay all writers"
    session.answer(shared, text=f"{text}, read-only" if shared.read_only else text)
    if shared.state == "shared" and not shared.entries:
        notes = session.call(operations.newest, shared.journal, limit=1)["notes"]
        _print_notes(notes)  # for example, that this node has removed the entries
    if shared.note:
        output.note(shared.note)
    if session.as_json or shared.state == "shared":
        return
    when = "" if shared.state == "offered" else " once it is connected"
    accept = f"akshi-node journal accept {shared.journal}"
    output.note(f"to accept{when}, {run_on(shared.peer)} {accept}")


def _show_devices(session: Session, shared: SharedJournal, entries: str) -> None:
    devices = ", ".join(shared.devices) or "none yet"
    text = f"{shared.journal} ({entries}) is shared with your devices: {devices}"
    session.answer(shared, text=text)
    if shared.devices and not session.as_json:
        output.note("a device that already uses this name only lists an offer")


def _show_kept(session: Session, shared: SharedJournal, entries: str) -> None:
    keepers = ", ".join(shared.keepers) or "no node has this tag yet"
    session.answer(shared, text=f"{shared.journal} ({entries}) is kept by {shared.peer}: {keepers}")
    if "self" in shared.keepers and not session.as_json:
        allow = f"akshi-node trust add FLEET --tag TAG --allow journal:{shared.journal}"
        output.note("to let members with a tag read and write the journal:")
        output.hint(allow)
        output.hint(f"{run_on('each other keeper')} {allow}")


def proof(
    session: Session,
    journal: Name,
    *,
    out: Annotated[Path, Option("--output", metavar="FILE", help="Path of the .tar.gz to create.")],
) -> None:
    """Export the proof that an author signed two histories.

    Example: akshi-node journal proof notes --output fork.tar.gz
    """
    from akshi_mesh.storage.archive import pack

    proofs = session.call(operations.proofs, journal)
    network = session.last_config().mesh.network.encode()
    named = [(f"fork/{number}.cbor", data) for number, data in enumerate(proofs, 1)]
    pack(out, [("fork/network", network), *named], at_s=int(time.time()))
    session.answer(
        {"file": str(out), "proofs": len(proofs)},
        text=f"{out}: {human.plural(len(proofs), 'proof')}",
    )
    output.hint(f"akshi-node audit verify {shlex.quote(str(out))}")


def read(
    session: Session,
    journal: Name,
    *,
    after: Annotated[
        str | None,
        Option(metavar="CURSOR", help="Continue after this cursor, which the last page printed."),
    ] = None,
    limit: Limit = 100,
    last: Annotated[
        int | None,
        Option("--last", min=1, max=1_000, help="Only show this many of the newest entries."),
    ] = None,
    all_: Annotated[bool, Option("--all", help="Show all entries, without a limit.")] = False,
    since: Annotated[
        str | None, Option(metavar="TIME", help="Start time, such as 7d or 2026-01-31.")
    ] = None,
    tag: Tag = "*",
    latest: Annotated[bool, Option("--latest", help="Only show each tag's last entry.")] = False,
    ids: Ids = False,
    author: Author = None,
    by_arrival: ByArrival = False,
) -> None:
    """Print a journal's entries in order.

    Example: akshi-node journal read notes --last 10
    """
    is_filtered = since is not None or tag != "*"
    if by_arrival or author is not None:
        has_filter = is_filtered or latest or last is not None
        who = checked_author(journal, author, is_valid=by_arrival and not has_filter)
        read_by_arrival(session, journal, who, after=after, limit=None if all_ else limit)
        return
    empty = f"journal {journal!r} has no {'matching ' if is_filtered else ''}entries here"
    fetch: Callable[..., EntryPage]
    if last is None:
        since_ms = 0 if since is None else past_ms(since, now_ms=round(time.time() * 1000))
        operation = operations.latest if latest else operations.read
        fetch = partial(session.call, operation, journal, since_ms=since_ms, tag=tag)
    elif after is not None or all_ or is_filtered or latest:
        raise UsageError(
            "--last cannot be combined with --after, --all, --since, --tag or --latest"
        )
    else:
        fetch = partial(session.call, operations.newest, journal)
    page = _full_page(fetch, after, operations.PAGE_MAX if all_ else last or limit)
    if last is not None:
        page["entries"].reverse()
    notes = NotePrinter()
    _print(session, page, empty=empty, ids=ids, notes=notes)
    while all_ and page["after"] is not None:
        page = _full_page(fetch, page["after"], operations.PAGE_MAX)
        _print(session, page, ids=ids, notes=notes)
    if page["after"] is None:
        return
    # A full page has a cursor even if nothing follows it.
    following = _full_page(fetch, page["after"], 1)
    if following["entries"]:
        rest = same_command(after=page["after"]) if last is None else same_command(last=None)
        note_shortened(len(page["entries"]), "entry", rest)
    else:
        notes.print(following)


def _full_page(fetch: Callable[..., EntryPage], after: str | None, limit: int) -> EntryPage:
    """Return `limit` entries, or all that remain. With a filter, the node's pages can be short."""
    entries: list[EntryInfo] = []
    while True:
        page = fetch(after=after, limit=limit - len(entries))
        entries += page["entries"]
        after = page["after"]
        if after is None or len(entries) >= limit:
            return {**page, "entries": entries}


def follow(
    session: Session,
    journal: Name,
    *,
    after: Annotated[
        str, Option(metavar="POSITION", help="Continue after a position from --json, or now.")
    ] = "",
    tag: Tag = "*",
    no_wait: Annotated[bool, Option("--no-wait", help="Exit after the last entry.")] = False,
    erasures: Annotated[bool, Option("--erasures", help="Also report erased entries.")] = False,
    ids: Ids = False,
) -> None:
    """Print all entries in order of arrival, and wait for more.

    Unlike a cursor of `read`, a position never skips an entry that syncs late.

    Example: akshi-node journal follow notes --no-wait
    """
    from akshi_mesh.client import connect

    session.node()  # waits for a node that is starting
    position = after
    notes = NotePrinter()
    try:
        # This client reconnects after a restart.
        with notes.printing_logged(), connect(home=session.home.path) as node:
            batches = node.call(
                operations.follow,
                journal,
                after=after,
                tag=tag,
                wait=not no_wait,
                erasures=erasures,
            )
            for batch in batches:
                if batch.removed:
                    removed = human.plural(batch.removed, "entry")
                    output.note(f"skipping {removed} that this node has removed")
                if batch.erased and not erasures:
                    output.note(f"omitting {human.plural(batch.erased, 'erased entry')}")
                page = EntryPage(entries=[*batch.entries], after=None, notes=[])
                _print(session, page, ids=ids)
                notes.print_batch(batch.notes)
                position = batch.cursor
        if not position and not session.as_json:
            output.note(f"journal {journal!r} has no entries here")
    finally:
        if position != after and not session.as_json:
            output.hint(f"to continue: {same_command(after=position)}")


def search(
    session: Session,
    journal: Name,
    query: Annotated[str, Argument("QUERY")],
    *,
    mode: Annotated[Mode, Option(help="Keyword search, semantic search, or both.")] = "keyword",
    limit: Limit = 20,
    ids: Ids = False,
) -> None:
    """Search a journal by keyword or semantically.

    Example: akshi-node journal search notes kettle
    """
    found = session.call(operations.search, journal, query, limit=limit, mode=mode)
    _print(session, found, empty=f"no matches in journal {journal!r}", ids=ids)
    if any(note.get("subject") == UNINDEXED for note in found["notes"]):
        # A stopped node embeds nothing, so repeating the search would not help.
        hint = same_command() if session.home.is_held() else "akshi-node run --detach"
        raise CommandFailed("the search did not cover the whole journal", hint=hint)
    shown = len(found["entries"])
    if shown >= RESULTS_MAX:
        rest = f"use rarer words, or read all entries: akshi-node journal read {journal}"
        note_shortened(shown, "result", rest, is_certain=False)
    elif shown == limit:
        longer = session.call(operations.search, journal, query, limit=limit + 1, mode=mode)
        if len(longer["entries"]) > shown:
            note_shortened(shown, "result", same_command(limit=RESULTS_MAX))


def verify(session: Session, journal: Annotated[str | None, Argument("JOURNAL")] = None) -> None:
    """Check all hashes and signatures of one journal, or of all.

    Example: akshi-node journal verify notes
    """
    with progress("verifying hashes and signatures"):
        report = session.call(operations.verify, journal)
    print_report(session, report, what="verify")


def _print_journals(journals: Sequence[JournalInfo]) -> None:
    output.table_of(_row, empty="no journals")(journals)
    for journal in journals:
        if journal["offered_by"] and not journal["shared_with"]:
            output.hint(f"akshi-node journal accept {journal['name']}")


def _row(journal: JournalInfo) -> Sequence[str]:
    return (
        journal["name"],
        scope_of(journal),
        human.plural(journal["entries"], "entry"),
        human.plural(journal["logs"], "log"),
        f"{journal['frozen']} frozen" if journal["frozen"] else "",
        shares_of(journal),
        offers_of(journal),
    )


def _show_writers(session: Session, writers: list[WriterInfo], given: Given) -> None:
    session.rows(writers, _writer, empty="no entries")
    if len(writers) == operations.WRITERS_MAX:
        skip = (given["skip"] or 0) + len(writers)
        if session.call(operations.writers, given["journal"], skip=skip):
            note_shortened(len(writers), "author", same_command(skip=skip))


def _writer(info: WriterInfo) -> Sequence[str]:
    hidden = f"{info['hidden']} hidden by a fork" if info["hidden"] else ""
    return info["writer"], human.plural(info["entries"], "entry"), hidden


def _print(
    session: Session,
    page: EntryPage,
    *,
    empty: str = "",
    ids: bool,
    notes: NotePrinter | None = None,
) -> None:
    """Print a page of journal entries, followed by any notes on why entries are missing."""
    if page["entries"] or empty:
        session.rows(page["entries"], partial(_entry_row, ids=ids), empty=empty)
    (notes or NotePrinter()).print(page)


def _entry_row(entry: EntryInfo, *, ids: bool) -> Sequence[str]:
    files = enumerate(entry.get("files", ()))
    if not entry["id"]:  # a report from `follow --erasures`
        return ("erased", entry["place"])
    return (
        *((entry["id"],) if ids else ()),
        human.when(entry["at_ms"]),
        entry["writer"],
        _claim(entry),
        entry["tag"] or "-",
        entry["text"]
        + "".join(f" [file {index}: {describe_file(file)}]" for index, file in files)
        + (" [dated in the future]" if entry.get("is_in_future") else ""),
    )


def _print_notes(notes: Sequence[JournalGap]) -> None:
    for note in notes:
        output.note(note["text"])
        if note["hint"]:
            output.hint(note["hint"])


def _claim(entry: EntryInfo) -> str:
    """Return "for NAME" if a journal entry was written on another's behalf, otherwise "-".

    This is only the author's claim; the named party has not signed it.
    """
    if entry["originator"] in ("", entry["author"]):
        return "-"
    return f"for {entry['originator_name']}"
