"""The pages for reading, searching, verifying, appending to and erasing from journals."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, cast, get_args
from urllib.parse import urlencode

import trio
from starlette.responses import Response

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.api.shapes import JournalInfo
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.operations import EntryInfo, EntryPage, Note
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.gateways.dashboard.record_table import record_table
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from sandbox.formats.journal_search import Mode

PAGE: Final = 50
CHARS_MAX: Final = 200_000  # total entry text per page
FOUND_MAX: Final = 200  # matches fetched before filtering by author
COMPARED: Final = 10_000  # matches ranked per page; each costs 2 to 5 µs of CPU time
WORDS_MAX: Final = 32  # search also ignores query words after this many
_WORD: Final = re.compile(r"\w+")
TEXT_CHARS: Final = 600  # longer entries are collapsed
LATEST_MAX: Final = 12  # tags shown above the entries
LATEST_S: Final = 2.0  # per request; indexing a large journal continues with the next refresh


async def known_journals(view: View) -> list[JournalInfo]:
    """List the journals. Raises NotFound if the URL names another one."""
    known = await view.call(operations.list_)
    name = view.path.get("name")
    if name and all(info["name"] != name for info in known):
        known = await view.call(operations.list_, also=name)  # it may only be configured
    if name and all(info["name"] != name for info in known):
        why = f"this node has no journal named {name[:64]!r}"
        raise NotFound(why, hint="akshi-node journal list")
    return known


async def journals(view: View) -> Response:
    """Show one journal: its records, its newest entries, or those that match a search."""
    known = await known_journals(view)
    name = view.path.get("name") or (known[0]["name"] if known else "")
    if not name:
        return view.page("journals.j2", journals=[])
    query = view.query.get("q", "").strip()
    author = view.query.get("by", "")
    mode = view.query.get("mode", "keyword")
    found = await _found(view, name, query, mode, author)
    older = {"q": query, "mode": mode, "by": author, **found.older}
    is_first = "after" not in view.query and "skip" not in view.query
    is_overview = is_first and not (query or author)
    summary = await view.call(records.summary, name, wait_s=0)
    has_patches = any(entry["record"] is not None for entry in found.entries)
    has_records = summary["has_records"] or has_patches
    show = view.query.get("show", "records" if is_overview and has_records else "entries")
    table = None
    if show in {"records", "conflicts"}:
        try:
            table = await record_table(view, name, conflicts=show == "conflicts")
        except Denied as refusal:
            found.notes.append({"text": str(refusal), "hint": refusal.hint})
    if has_records and not summary["tally"]:
        summary = await view.call(records.summary, name)
    view.note_conflicts(name, summary)
    shows_latest = is_overview and not (table or has_records)
    return view.page(
        "journals.j2",
        table=table,
        tally=summary["tally"],
        show=show if table else "entries",
        has_records=has_records,
        is_read_only=summary["is_read_only"],
        shows_latest=shows_latest,
        latest=await _latest(view, name) if shows_latest else None,
        consumers=await view.call(schedules.consumers, name) if is_overview else [],
        journals=known,
        name=name,
        writers=[] if table else await view.call(operations.writers, name),
        found=found,
        older=urlencode({key: value for key, value in older.items() if value}),
        query=query,
        mode=mode,
        author=author,
        is_first=is_first,
        text_chars=TEXT_CHARS,
        marked=lambda text: list(marked(text, query)),
    )


async def _latest(view: View, name: str) -> EntryPage | None:
    """Return the last entries of the first tags, or None while the tags are being indexed."""
    with trio.move_on_after(LATEST_S):
        return await view.call(operations.latest, name, limit=LATEST_MAX)
    return None


@dataclass(frozen=True, slots=True)
class Found:
    """One page of journal entries."""

    entries: list[EntryInfo]
    notes: list[Note]  # explanations for missing entries
    older: Mapping[str, str]  # the next page's query parameters, with empty values on the last page


async def _found(view: View, name: str, query: str, mode: str, author: str) -> Found:
    after = view.query.get("after")
    if not query:
        arguments = {"journal": name, "author": author or None, "after": after, "limit": PAGE}
        page = await view.call(operations.newest, **operations.newest.arguments(arguments))
        count = _fitting(page["entries"])
        if count < len(page["entries"]):  # query again to get the cursor for the shorter page
            arguments["limit"] = count
            page = await view.call(operations.newest, **operations.newest.arguments(arguments))
        return Found(page["entries"], notes_to_show(page), {"after": page["after"] or ""})
    limit = FOUND_MAX if author else 2 * PAGE
    known = cast("Mode", mode if mode in get_args(Mode) else "keyword")
    page = await view.call(
        operations.search, name, query, limit=limit, mode=known, depth=COMPARED, after=after
    )
    entries = [entry for entry in page["entries"] if author in ("", entry["author"])]
    given = re.fullmatch(r"[0-9]{1,3}", view.query.get("skip", ""))
    skipped = int(given[0]) if given else 0
    count = _fitting(entries[skipped:])
    end = skipped + count
    older = {"after": page["after"] or ""}
    if end < len(entries):
        older = {"skip": str(end), "after": after or ""}
    return Found(entries[skipped:end], notes_to_show(page), older)


def _fitting(entries: Sequence[EntryInfo]) -> int:
    """Return how many of the entries fit on one page. The first entry always fits."""
    chars = 0
    for count, entry in enumerate(entries[:PAGE]):
        chars += len(entry["text"])
        if count and chars > CHARS_MAX:
            return count
    return len(entries[:PAGE])


def marked(text: str, query: str) -> Iterator[tuple[str, bool]]:
    """Split `text` into (segment, is_highlighted) pairs, highlighting the words of `query`."""
    wanted = {word.casefold() for word in _WORD.findall(query)[:WORDS_MAX]}
    end = 0
    for found in _WORD.finditer(text):
        if found[0].casefold() in wanted:
            if end < found.start():
                yield text[end : found.start()], False
            yield found[0], True
            end = found.end()
    if end < len(text):
        yield text[end:], False


async def verify(view: View) -> Response:
    """Check the hashes and signatures of a journal."""
    name = view.path["name"]
    await known_journals(view)
    report = await view.call(operations.verify, name)
    wrong = [finding for finding in report["findings"] if not finding["ok"]]
    if wrong:
        why = "; ".join(f"{finding['what']}: {finding['why']}" for finding in wrong)
        return view.page("error.j2", why=why, hint=f"akshi-node journal verify {name}")
    return view.go(f"/journals/{name}", flash="All hashes and signatures are valid.")


async def append(view: View) -> Response:
    """Append the submitted text to a journal, with this node as its author."""
    name = view.path["name"]
    await known_journals(view)
    text = view.form.get("text", "")
    tag = view.form.get("tag", "")
    if (await view.call(records.summary, name, wait_s=0))["has_records"]:
        raise Denied(
            f"nothing was written: {name!r} is a journal of records",
            hint="keep plain entries in a journal of their own",
        )
    entry = await view.call(operations.append, name, text, tag=tag)
    notes = "".join(f" Note: {note['text']}." for note in notes_to_show(entry))
    return view.go(f"/journals/{name}", flash=f"Written.{notes}")


async def erasure(view: View) -> Response:
    """Ask whether to erase an entry, or show which peers have erased it."""
    name = view.path["name"]
    report = await view.call(operations.erasure, name, [view.path["place"]])
    target = report.entries[0]
    effects = []
    if target.entry and target.entry["record"] is not None and not report.refusal:
        effects = await view.call(records.erasure_effects, name, [target.place])
    return view.page("journal_erase.j2", name=name, report=report, target=target, effects=effects)


async def erase(view: View) -> Response:
    report = await view.call(operations.erase, view.path["name"], [view.path["place"]])
    return view.go(f"/journals/{report.journal}/erase/{report.entries[0].place}")


ROUTES = (
    Get("/journals", journals),
    Get("/journals/{name}", journals),
    Post("/journals/{name}", append),
    Post("/journals/{name}/verify", verify),
    Get("/journals/{name}/erase/{place}", erasure),
    Post("/journals/{name}/erase/{place}", erase, is_slow=True),
)
