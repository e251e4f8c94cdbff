"""Look up one node's entries for the owner, by order of arrival. Runs in the reader's thread."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.features.journal.operations import ArrivalPage, ReviewedEntry
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.journal.tree_names import find_in_trees
from identity.keys import Did
from sync.journal.by_arrival import arrival_of, places_by_arrival
from sync.journal.entry import AHEAD_MS_MAX, EntryPlace, check_name
from sync.journal.view import JournalView
from sync.records.patch import Patch

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

COPIES_SHOWN: Final = 5  # a thief can copy one ID any number of times
ID_CHARS: Final = 32


def require_journal(journals: JournalService, journal: str) -> None:
    if check_name(journal) not in JournalView(journals.database).journals():
        raise NotFound(f"no journal {journal!r} on this node", hint="akshi-node journal list")


async def find_node(journals: JournalService, journal: str, who: str) -> bytes:
    """Resolve a name or DID, even of a node that is not trusted. An agent stands for its node."""
    require_journal(journals, journal)
    return await find_writer(journals, [journal], who)


async def find_writer(journals: JournalService, names: Sequence[str], who: str) -> bytes:
    """Like `find_node`, for a writer of any of the journals `names`."""
    try:
        return find_in_trees(journals, who)
    except NotFound:  # it may be a fleet's member that has left, or never linked to this node
        named = await journals.ask(
            lambda reader: {node for name in names for node in reader.nodes_named(name, who)}
        )
        if len(named) != 1:
            raise
        return named.pop()


def places_after(
    reader: JournalReader, journal: str, node: bytes, after: str | None
) -> Iterator[EntryPlace]:
    """Return the places of `node`'s entries that arrived after the ID or place `after`."""
    places = places_by_arrival(reader.database, journal, node)
    last = None if after is None else place_of(reader, journal, node, after)
    for place in places if last else ():
        if place == last:
            break
    return places


def place_of(reader: JournalReader, journal: str, node: bytes, after: str) -> EntryPlace:
    """Return the place of `node`'s entry with the ID or LOG:INDEX `after`."""
    places = places_by_arrival(reader.database, journal, node)
    hint = f"akshi-node journal read {journal} --author {Did(node)} --by-arrival"
    if ":" in after:
        candidates = {EntryPlace.parse(after)}
    elif len(after) == ID_CHARS and set(after.lower()) <= set("0123456789abcdef"):
        candidates = set(reader.places_of(journal, [after.lower()])[after.lower()])
    else:
        raise BadRequest("expected an entry's ID (32 hex digits), or LOG:INDEX", hint=hint)
    matches = list(islice(filter(candidates.__contains__, places), COPIES_SHOWN))
    if not matches:
        raise NotFound(f"that author has no entry {after} in journal {journal!r} here", hint=hint)
    if len(matches) > 1:
        raise BadRequest(
            "several of that author's entries have this ID, so a thief may have copied it; pass "
            f"one of these instead, listed in order of arrival: {', '.join(map(str, matches))}",
            hint=f"{hint} --json",
        )
    return matches[0]


def arrival_page(
    reader: JournalReader, journal: str, node: bytes, *, after: str | None, limit: int
) -> ArrivalPage:
    places = list(islice(places_after(reader, journal, node, after), limit + 1))
    cursor = str(places[limit - 1]) if len(places) > limit else None
    entries = described(reader, journal, places[:limit])
    return {"node": str(Did(node)), "entries": entries, "after": cursor}


def described(
    reader: JournalReader, journal: str, places: Iterable[EntryPlace]
) -> list[ReviewedEntry]:
    """Describe the entries at `places`, including those that no read shows."""
    found: list[ReviewedEntry] = []
    for place in places:
        entry = reader.stored(journal, place)
        arrival = arrival_of(reader.database, journal, place)
        patch = Patch.parse(entry["text"]) if entry and entry["record"] is not None else None
        found.append(
            {
                "place": str(place),
                "entry": entry,
                "arrived_ms": arrival.at_ms,
                "is_delete": patch is not None and patch.is_delete,
                "is_in_future": entry is not None and entry["at_ms"] > reader.now_ms + AHEAD_MS_MAX,
                "is_hidden_by_fork": arrival.is_hidden_by_fork,
            }
        )
    return found
