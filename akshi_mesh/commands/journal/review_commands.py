"""The commands that reject a thief's entries, apply a peer's rejection, or drop refused entries.

Each one lists the entries, asks, and then erases exactly what it has listed.
See `features/journal/reviews.py`.
"""

import json
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.shortened import note_shortened, same_command
from akshi_mesh.cli.transfers import describe_file
from akshi_mesh.commands.journal.erase_prompt import TEXT_CHARS_SHOWN, confirm_erasure, note_effects
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.operations import EntryInfo, ErasureReview, ReviewedEntry
from akshi_mesh.presentation import human
from sandbox.formats.hints import run_on
from sandbox.formats.plain_text import truncate
from sync.journal.redaction import MARK

JOURNALS_SHOWN: Final = 10


def note_entries_of(session: Session, did: str) -> None:
    """Print the command that lists a lost node's entries, for each journal that has any."""
    try:
        journals = session.call(operations.written_by, did)
    except OperatorError as failure:  # the revocation has succeeded, so the command must not fail
        output.note(f"could not check which journals the lost node wrote to: {failure}")
        return
    if journals:
        output.note("a thief may have written some of the lost node's entries; to review them:")
    for journal in journals[:JOURNALS_SHOWN]:
        output.hint(f"akshi-node journal read {journal} --author {did} --by-arrival")
    if others := len(journals[JOURNALS_SHOWN:]):
        output.note(f"it also wrote to {human.plural(others, 'other journal')}")
        output.hint("akshi-node journal list")


def checked_author(journal: str, author: str | None, *, is_valid: bool) -> str:
    """Return the value of `read --author`, if it is given and the other options are valid."""
    if not (author and is_valid):
        who = shlex.quote(author or "WHO")
        hint = f"akshi-node journal read {shlex.quote(journal)} --author {who} --by-arrival"
        raise UsageError("expected both --author and --by-arrival, and no other filter", hint=hint)
    return author


def read_by_arrival(
    session: Session, journal: str, who: str, *, after: str | None, limit: int | None
) -> None:
    """Print one node's entries in order of arrival. Without a `limit`, print all of them."""
    shown = 0
    while True:
        size = operations.PAGE_MAX if limit is None else limit
        page = session.call(operations.by_arrival, journal, who, after=after, limit=size)
        if page["entries"] or not shown:
            empty = f"journal {journal!r} has no {'later ' if after else ''}entries of {who} here"
            session.rows(page["entries"], _row, empty=empty)
        shown += len(page["entries"])
        after = page["after"]
        if after is None or limit is not None:
            break
    if after is not None:
        note_shortened(shown, "entry", same_command(after=after))
    if shown and not session.as_json:
        node = page["node"]
        output.note("this node recorded the order and the arrival; the author chose the rest")
        output.hint(
            "to undo the entries after the last honest one: "
            f"akshi-node trust remove {node} --undo-after ID"
        )
        output.note("if none is honest, pass a time before the first instead of an ID")


def erase_everywhere(session: Session, review: ErasureReview, *, yes: bool) -> None:
    """Erase the reviewed entries here, and say how the other nodes erase them too."""
    journal = review["journal"]
    _list(session, review)
    if review["entries"] and not yes:
        _note_record_effects(session, review)
        confirm_erasure(f"permanently erase {_count(review)} from {journal}?")
    if not _erase(session, review, "erased here"):
        return
    others = [author for author in review["authors"] if author["node"] != review["signer"]]
    if others:
        output.note("an equal keeps these entries until its owner applies the erasures")
        command = f"akshi-node journal erase {journal} --from {review['signer']}"
        output.hint(f"{run_on('each equal')} {command}")
    for author in others:
        if author["may_write"]:
            output.note(f"{author['name']} may still write here; if it was stolen, revoke its key")


def apply_waiting(session: Session, journal: str, peer: str, *, yes: bool) -> None:
    """Apply a peer's erasures beyond its daily limit, and its rulings about other authors."""
    own = 0
    with suppress(NotFound):
        own = session.call(operations.waiting_erasures, journal, peer)
    try:
        review = session.call(operations.review_erasures_of_others, journal, peer)
    except NotFound, Denied:
        if not own:
            raise
        review = None
    if review is not None:
        _list(session, review)
    if not yes:
        # The waiting erasures are not listed, so a preview could show values that they remove.
        if review is not None and not own:
            _note_record_effects(session, review)
        total = own + (review["entries"] if review else 0)
        confirm_erasure(f"permanently erase {human.plural(total, 'entry')} for {peer}?")
    count = session.call(operations.approve_erasures, journal, peer, own) if own else 0
    if review is None:
        text = f"{journal}: {human.plural(count, 'entry')} erased"
        session.answer({"journal": journal, "entries": count}, text=text)
    else:
        _erase(session, review, "erased", earlier=count)


def confirm_upstream(session: Session, review: ErasureReview, *, yes: bool) -> None:
    _list(session, review)
    if not yes:
        rulings = human.plural(review["rulings"], "earlier ruling")
        confirm_erasure(f"follow that node, whose {rulings} will then count here?")


def destroy_hidden(session: Session, journal: str, *, yes: bool) -> None:
    review = session.call(operations.review_hidden, journal)
    for author in review["authors"]:
        output.note(f"to destroy: {human.plural(author['entries'], 'entry')} by {author['name']}")
    if review["entries"] and not yes:
        output.note("if a thief has erased them, `trust remove --undo-after` brings them back")
        confirm_erasure(f"permanently destroy the hidden copies of {_count(review)} in {journal}?")
    _erase(session, review, "destroyed here")


def erase_refused(session: Session, journal: str, path: Path, *, yes: bool) -> None:
    from akshi_mesh.commands.journal.refused_archive import require_new, save_entries

    require_new(path)
    review = session.call(operations.review_refused, journal)
    if not review["entries"]:
        _erase(session, review, "erased")
        output.note("a peer has, or once had, each of this node's remaining entries")
        return
    question = f"save {_count(review)} to {path}, and permanently erase them from {journal}?"
    if any(_is_redacted(item) for page in _pages(session, review) for item in page):
        output.note(f"the archive will have {MARK} in place of the secrets that this node knows")
    _list(session, review)
    if not yes:
        _note_record_effects(session, review)
        confirm_erasure(question)
    entries = (item["entry"] for page in _pages(session, review) for item in page)
    save_entries(session, filter(None, entries), path)
    output.note(f"saved the entries and their files to {shlex.quote(str(path))}")
    _erase(session, review, "erased", file=str(path))


def _note_record_effects(session: Session, review: ErasureReview) -> None:
    items = (item for page in _pages(session, review) for item in page)
    patches = [item["place"] for item in items if item["entry"] and item["entry"]["record"]]
    note_effects(session, review["journal"], patches)


def _is_redacted(item: ReviewedEntry) -> bool:
    entry = item["entry"]
    return entry is not None and (MARK in entry["text"] or MARK in entry["tag"])


def _count(review: ErasureReview) -> str:
    return human.plural(review["entries"], "entry")


def _pages(session: Session, review: ErasureReview) -> Iterator[list[ReviewedEntry]]:
    for skip in range(0, review["entries"], operations.REVIEWED_MAX):
        yield session.call(operations.reviewed, review["review"], skip=skip)


def _list(session: Session, review: ErasureReview) -> None:
    """List the entries and their authors, even with --yes, so that a script's log has them."""
    for name in review["removals"]:
        output.note(f"to remove: {name}")
    for page in _pages(session, review):
        for item in page:
            output.note(f"to erase: {'  '.join(_row(item))}")
    for author in review["authors"]:
        line = f"{human.plural(author['entries'], 'entry')} by {author['name']}"
        is_writer = author["may_write"] and author["name"] != "self"
        output.note(f"{line}, which is still a writer here" if is_writer else line)


def _erase(
    session: Session, review: ErasureReview, done: str, *, file: str | None = None, earlier: int = 0
) -> int:
    count = 0
    if review["entries"] or review["rulings"]:
        with output.progress("erasing"):
            count = session.call(operations.erase_reviewed, review["review"], is_saved=bool(file))
    result = {
        "journal": review["journal"],
        "entries": earlier + count,
        "authors": review["authors"],
    }
    text = f"{review['journal']}: {human.plural(earlier + count, 'entry')} {done}"
    session.answer({**result, "file": file} if file else result, text=text)
    if skipped := review["entries"] - count:
        output.note(f"skipped {human.plural(skipped, 'entry')} whose state changed meanwhile")
    return count


def _row(item: ReviewedEntry) -> Sequence[str]:
    entry = item["entry"]
    if entry is None:
        return (item["place"], "not stored here, and will never be fetched")
    arrived_ms = item["arrived_ms"]
    marks = ["[hidden by a fork]"] if item["is_hidden_by_fork"] else []
    if item["is_in_future"]:
        marks.append("[dated in the future]")
    return (
        entry["id"],
        f"arrived {'at an unknown time' if arrived_ms is None else _within_hour(arrived_ms)}",
        f"dated {human.when(entry['at_ms'])}",
        entry["writer"],
        " ".join([*marks, _change(entry, is_delete=item["is_delete"])]),
    )


def _within_hour(at_ms: int) -> str:
    return f"within an hour after {human.when(at_ms).rpartition(':')[0]}"


def _change(entry: EntryInfo, *, is_delete: bool) -> str:
    """Say what an entry does. Its text is quoted, so that it cannot imitate a mark or a hint."""
    files = "".join(f" [file {describe_file(file)!r}]" for file in entry["files"])
    text = truncate(entry["text"], TEXT_CHARS_SHOWN)
    if entry["record"] is None:
        return f"adds {text!r}{files}" + (f" with the tag {entry['tag']!r}" if entry["tag"] else "")
    record = f"record {entry['record']!r}"
    if is_delete:
        return f"deletes {record}"
    try:
        values = dict(json.loads(entry["text"])["set"])
    except ValueError, TypeError, KeyError, RecursionError:
        return f"has a malformed patch of {record}: {text!r}"
    values.pop("_deleted", None)
    if files:
        return f"attaches to {record}, in {', '.join(map(repr, values))}:{files}"
    return f"updates {record}: {truncate(json.dumps(values, ensure_ascii=False), TEXT_CHARS_SHOWN)}"
