"""What "always" offers for the question of a label, and what each choice gives up.

    destination   call-tool files/edit_file with any edits.oldText,edits.newText to /notes/a.md
    folder        call-tool files/edit_file with any edits.oldText,edits.newText in /notes
    tool          call-tool files/edit_file to *

An agent chooses the values of a call, so only the name of an argument can make it free. An unknown
name may be an address, an account or the id of a chat: only the last choice leaves it free.
"""

import posixpath
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, Literal, NamedTuple

from akshi_mesh.presentation.escape import readable
from sandbox.errors import MalformedInput
from sandbox.rules import destinations, tool_lines
from sandbox.rules.destinations import ANY, DEFAULT, ArgumentLeaf, KeyPath, LeafKind
from sandbox.rules.tool_lines import ToolLine, plain_name

Lines = tuple[str, ...]
Kind = Literal["destination", "folder", "tool"]

FREE_MAX: Final = 8  # arguments that one line leaves free
FOLDER_CHARS_MAX: Final = 200
_EDITS: Final = "htmlbody newstr newstring newtext notes oldstr oldstring oldtext"
_SETTINGS: Final = "allday count dryrun encoding limit maxresults offset pagesize timezone"
_TIMES: Final = (
    "begin deadline due dueat dueon end endat endsat remindat since start startat startsat until "
    "when"
)
_FREE: Final = frozenset(
    {*map(plain_name, destinations.TEXT_ARGUMENTS), *f"{_EDITS} {_SETTINGS} {_TIMES}".split()}
)
_FREE_LAST_WORDS: Final = frozenset(
    ["date", "datetime", "days", "duration", "hours", "minutes", "seconds", "time"]
)
# A name of only these words says when, if it has a unit: `days_ahead`, but not `phone_day`.
_UNITS: Final = "dates day hour minute month months nights week weekday weekdays weeks year years"
_QUALIFIERS: Final = (
    "after ago ahead arrival back before begin check count departure due end first from in last "
    "max min new next num number of offset old out past range repeat since start the to until"
)
_UNIT_WORDS: Final = _FREE_LAST_WORDS.union(_UNITS.split())
_TIME_WORDS: Final = _UNIT_WORDS.union(_QUALIFIERS.split())
_SEARCHES: Final = frozenset({"keywords", "q", "query"})  # of a tool that acts, they may be SQL
_TABLES: Final = frozenset({"changes", "edits", "end", "event", "options", "reminders", "start"})
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+|[0-9]+")


def choices_for(
    scope: str,
    arguments: Mapping[str, object],
    *,
    values: Collection[str],
    is_reading: bool,
    has_network: bool,
) -> list[Lines]:
    """Return the lines of each choice for a call of a tool, the narrowest first.

    `values` are those of the objection; they include the names that the tool's schema lacks.

    >>> choices_for("call-tool c/add", {"minutes": 60}, values=["60"], is_reading=False,
    ...             has_network=True)
    [('call-tool c/add with any minutes to default',), ('call-tool c/add to *',)]
    """
    leaves = destinations.leaves_of(arguments, [name for name in arguments if name not in values])
    # A plain line leaves texts free already. Naming them lets them have links, without a network.
    kinds = {LeafKind.VALUE} if has_network else {LeafKind.VALUE, LeafKind.TEXT}
    paths = (one.path for one in leaves if one.kind in kinds)
    free = tuple(path for path in dict.fromkeys(paths) if _may_be_free(path, is_reading=is_reading))
    line = ToolLine(scope, free[:FREE_MAX], DEFAULT)
    rest = [one for one in tool_lines.bound(leaves, line.free) if one.kind is not LeafKind.TEXT]
    found: list[Lines] = []
    with suppress(MalformedInput):
        places = destinations.places_for([one.text for one in rest])
        found.append(tuple(str(replace(line, place=place)) for place in places))
    if folder := _folder_of(rest):
        found.append((str(replace(line, place="", folder=folder)),))
    return [*found, (str(ToolLine(scope, place=ANY)),)]


def _may_be_free(path: KeyPath, *, is_reading: bool) -> bool:
    """Return whether an argument says what, when or how much, and not where."""
    if not all(map(tool_lines.NAME.fullmatch, path)):
        return False
    *tables, name = map(plain_name, path)
    is_free = name in _FREE or (is_reading and name in _SEARCHES)
    return _TABLES.issuperset(tables) and (is_free or _is_time(path[-1]))


def _is_time(name: str) -> bool:
    """Return whether the name of an argument is that of a day, a time or a duration."""
    words = name_in_words(name).split(" ")
    has_unit = not _UNIT_WORDS.isdisjoint(words)
    return words[-1] in _FREE_LAST_WORDS or (has_unit and _TIME_WORDS.issuperset(words))


def _folder_of(values: Sequence[ArgumentLeaf]) -> str:
    """Return the folder that has all `values`, if each is a path; else an empty text."""
    try:
        folder = posixpath.commonpath([posixpath.dirname(one.text) for one in values])
    except ValueError:  # there are none, or only some are absolute
        return ""
    is_plain = len(folder) <= FOLDER_CHARS_MAX and folder.isprintable()
    is_whole = all(tool_lines.is_below(one, folder) for one in values)
    return folder if is_plain and is_whole and tool_lines.is_folder(folder) else ""


class ChoiceDescription(NamedTuple):
    """A choice for people: where it holds, the arguments that it leaves free, and its price."""

    kind: Kind
    title: str
    free: tuple[str, ...]
    gives_up: str


def meaning_of(lines: Sequence[str], texts: Iterable[str] = ()) -> ChoiceDescription:
    """Return what the lines of one choice allow. `texts` are the names of the call's texts."""
    try:
        parsed = [ToolLine.parse(line) for line in lines]
    except MalformedInput:
        return _of_scope(readable("; ".join(lines)))
    first = parsed[0]
    then = "Text of others can then make the agent"
    server = readable(first.scope.removeprefix("call-tool ").partition("/")[0])
    names = (*(path[-1] for path in first.free), *texts)
    free = tuple(dict.fromkeys(map(name_in_words, names)))
    if first.place == ANY:
        cost = f"{then} use this tool for any receiver or file, with anything that it has read."
        return ChoiceDescription(
            "tool", "For this tool, whatever it gets", ("every argument",), cost
        )
    if first.folder:
        cost = f"{then} do this to each file there and below, except hidden ones."
        return ChoiceDescription("folder", f"For the folder {readable(first.folder)}", free, cost)
    if not first.place:
        cost = "Text of others can then choose what this tool gets. Private data still asks."
        return ChoiceDescription(
            "destination", "While it has read nothing private", ("every argument",), cost
        )
    if first.place == DEFAULT:
        cost = f"{then} do this, and {server} can get anything that it has read."
        return ChoiceDescription("destination", "When it names no receiver or file", free, cost)
    places = readable(joined([one.place for one in parsed]))
    if all(one.place.startswith(("/", "~/")) for one in parsed):
        return ChoiceDescription(
            "destination", f"For {places}", free, f"{then} do this to that file."
        )
    cost = f"{then} send anything that it has read to that destination."
    return ChoiceDescription("destination", f"For {places}", free, cost)


def _of_scope(scope: str) -> ChoiceDescription:
    """Return the meaning of a line that is not for a tool."""
    act, _, place = scope.partition(" ")
    titles = {
        "send": f"For tasks to {place}",
        "charge": f"For payments to {place}",
        "append": "For entries of its shared journal",
        "GET": f"For pages of {place}",
    }
    does = (
        "pay there, within its budget"
        if act == "charge"
        else "send anything that it has read to that destination"
    )
    title = titles.get(act, f"For {act} requests to {place}")
    return ChoiceDescription(
        "destination", title, (), f"Text of others can then make the agent {does}."
    )


def name_in_words(name: str) -> str:
    """Return the name of an argument or a tool as words; an unusual one stays as it is.

    >>> name_in_words("oldText"), name_in_words("duration_minutes"), name_in_words("a b")
    ('old text', 'duration minutes', 'a b')
    """
    words = _WORD.findall(name) if tool_lines.NAME.fullmatch(name) else []
    return " ".join(words).lower() or name


def joined(words: Sequence[str]) -> str:
    """Return `words` as a list in a sentence.

    >>> joined(["a"]), joined(["a", "b", "c"])
    ('a', 'a, b and c')
    """
    return " and ".join(filter(None, (", ".join(words[:-1]), *words[-1:])))
