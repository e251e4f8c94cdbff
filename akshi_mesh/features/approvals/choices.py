"""Build and describe the rules that "always" offers when a label requires approval.

    destination   call-tool files/edit with any search,replace where {"path": "/notes/a.md"}
    folder        call-tool files/edit with any search,replace in /notes
    tool          call-tool files/edit to *

The agent chooses a call's values, so only an argument's name can make it free (unrestricted). An
unknown name could be an address, an account or a chat id, so only the last choice leaves it free.
"""

import json
import posixpath
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from akshi_mesh.presentation.escape import readable
from sandbox.errors import MalformedInput
from sandbox.rules import bindings, destinations, labels, own_documents, tool_lines
from sandbox.rules.destinations import ANY, DEFAULT, ArgumentLeaf, KeyPath, LeafKind
from sandbox.rules.tool_lines import ToolLine, plain_name

Lines = tuple[str, ...]
Kind = Literal["destination", "folder", "tool"]

FREE_MAX: Final = 8  # free arguments per rule
FOLDER_CHARS_MAX: Final = 200
WHERE_CHARS_MAX: Final = 2_000  # the user has to read the rule
_THEN: Final = "Untrusted text can then make the agent"
# Rules ignore `destinations.TEXT_ARGUMENTS`, including any that the approved call did not have.
_ADDED_TEXT: Final = "It can also add a text argument, such as a note, date or location."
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
# A name built only from these words denotes a time if it includes a unit: `days_ahead` does, but
# `phone_day` does not.
_UNITS: Final = "dates day hour minute month months nights week weekday weekdays weeks year years"
_QUALIFIERS: Final = (
    "after ago ahead arrival back before begin check count departure due end first from in last "
    "max min new next num number of offset old out past range repeat since start the to until"
)
_UNIT_WORDS: Final = _FREE_LAST_WORDS.union(_UNITS.split())
_TIME_WORDS: Final = _UNIT_WORDS.union(_QUALIFIERS.split())
# Free only for read-only tools. In other tools, these could hold SQL.
_SEARCHES: Final = frozenset({"keywords", "q", "query"})
_TABLES: Final = frozenset({"changes", "edits", "end", "event", "options", "reminders", "start"})
# The words from which tools build the names of their edit arguments; see `_edit_paths`.
_BEFORE: Final = frozenset(
    ["existing", "find", "match", "old", "original", "pattern", "regex", "search"]
)
_AFTER: Final = frozenset(["new", "replace", "replacement", "substitute", "updated"])
_CONTENT: Final = frozenset(
    ["block", "body", "content", "contents", "diff", "markdown", "patch", "snippet", "text"]
)
_EDIT_WORDS: Final = _BEFORE | _AFTER | _CONTENT | {"for", "str", "string", "to", "with"}
_RELOCATING_VERBS: Final = frozenset(["copy", "cp", "link", "move", "mv", "rename", "symlink"])
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+|[0-9]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingToolCall:
    """An MCP tool call that awaits approval. It builds the "always allow" rules to offer for it.

    Attributes:
        values: The strings in the call that may say where data goes, such as recipients. They
            include the names of any arguments that the tool does not declare.
        has_link: Whether a text argument contains a link that the user did not type.

    >>> PendingToolCall(scope="call-tool c/add", arguments={"minutes": 60}).choices()
    [('call-tool c/add with any minutes to default',), ('call-tool c/add to *',)]
    """

    scope: str
    arguments: Mapping[str, object]
    values: Collection[str] = ()
    is_reading: bool = False
    has_network: bool = True
    has_link: bool = False

    def choices(self) -> list[Lines]:
        """Return the "always allow" choices for this tool call, narrowest first.

        Each choice is a tuple of allow rules that covers the call.
        """
        leaves = self._leaves()
        # Text arguments are always free. Without network access, naming them also allows links.
        kinds = {LeafKind.VALUE} if self.has_network else {LeafKind.VALUE, LeafKind.TEXT}
        paths = dict.fromkeys(leaf.path for leaf in leaves if leaf.kind in kinds)
        by_name = [path for path in paths if _may_be_free(path, is_reading=self.is_reading)]
        free = tuple(dict.fromkeys([*self._edit_paths(leaves), *by_name]))[:FREE_MAX]
        found: list[Lines] = []
        with suppress(MalformedInput):
            found.append(self._for_destination(leaves, free))
        if folder := _folder_of(_bound_leaves(leaves, free)):
            found.append(self._covering(ToolLine(self.scope, free, folder=folder), leaves))
        return [*found, (str(ToolLine(self.scope, place=ANY)),)]

    def narrowest(self) -> Lines:
        """Return the default "always allow" rules for this tool call.

        They match later calls that differ only in their free-text arguments, such as a mail body.

        Raises:
            MalformedInput: The remaining arguments are too long for a rule, or do not look like
                destinations such as addresses or paths.
        """
        leaves = self._leaves()
        return self._for_destination(leaves, self._edit_paths(leaves)[:FREE_MAX])

    def _leaves(self) -> tuple[ArgumentLeaf, ...]:
        declared = {name for name in self.arguments if name not in self.values}
        return destinations.leaves_of(self.arguments, declared)

    def _for_destination(self, leaves: Sequence[ArgumentLeaf], free: tuple[KeyPath, ...]) -> Lines:
        bound = _bound_leaves(leaves, free)
        if not bound:
            return self._covering(ToolLine(self.scope, free, DEFAULT), leaves)
        destinations.check_destinations(
            [leaf.text for leaf in bound if leaf.kind is LeafKind.VALUE]
        )
        where = bindings.printable_json(bindings.bound_arguments(self.arguments, free))
        if len(where) > WHERE_CHARS_MAX:
            raise MalformedInput("the arguments are too long for a rule")
        return self._covering(ToolLine(self.scope, free, where=where), leaves)

    def _covering(self, line: ToolLine, leaves: Sequence[ArgumentLeaf]) -> Lines:
        """Return the allow rule `line`, plus a second rule if `line` does not match this tool call.

        The second rule allows only this exact call. It is needed if, for example, a text argument
        contains a link. `leaves` are the call's individual argument values.
        """
        if self._is_allowed((str(line),), leaves):
            return (str(line),)
        return str(line), str(ToolLine(self.scope, digest=bindings.digest_of(self.arguments)))

    def is_allowed_by(self, lines: Lines) -> bool:
        return self._is_allowed(lines, self._leaves())

    def _is_allowed(self, lines: Lines, leaves: Sequence[ArgumentLeaf]) -> bool:
        values, texts = destinations.values_and_texts(leaves)
        if not self.has_link:  # the user typed any links in the text arguments
            texts = ()
            leaves = [
                leaf._replace(text="") if leaf.kind is LeafKind.TEXT else leaf for leaf in leaves
            ]
        egress = labels.Egress(
            labels.Reach.SENDS if self.has_network else labels.Reach.CHANGES,
            scopes=(self.scope,),
            is_tool=True,
            values=values,
            texts=texts,
            leaves=tuple(leaves),
            arguments_json=json.dumps(self.arguments),
        )
        return labels.is_allowed(labels.LabelRules(allow=lines), egress)

    def _edit_paths(self, leaves: Sequence[ArgumentLeaf]) -> tuple[KeyPath, ...]:
        """Return the key paths of the arguments that hold an editing tool's old or new text.

        An allow rule may accept any value for these arguments. The result is empty if the MCP
        server has network access, or if no other argument identifies what is edited. An argument
        such as `search` is only included if the call also has a replacement argument, because on
        its own it might select what the tool deletes.
        """
        tool_words = _WORD.findall(self.scope.partition("/")[2])
        if self.has_network or not _RELOCATING_VERBS.isdisjoint(map(str.lower, tool_words)):
            return ()
        targets = {leaf.path for leaf in leaves if leaf.kind is LeafKind.VALUE}
        candidates: dict[KeyPath, set[str]] = {}
        for path in dict.fromkeys(_string_paths(self.arguments)):
            words = set(split_identifier(path[-1]).split(" "))
            if words <= _EDIT_WORDS and all(map(tool_lines.NAME.fullmatch, path)):
                candidates[path] = words
        replaced_in = {path[:-1] for path, words in candidates.items() if words & _AFTER}
        searched_in = {path[:-1] for path, words in candidates.items() if words & _BEFORE}
        paired = replaced_in & searched_in
        edits = tuple(
            path
            for path, words in candidates.items()
            if (words & _CONTENT and not words & _BEFORE and path in targets)
            or (words & (_BEFORE | _AFTER) and path[:-1] in paired)
        )
        return edits if targets.difference(edits) else ()


def _string_paths(value: object, path: KeyPath = ()) -> Iterator[KeyPath]:
    """Yield the key path of every string nested in the JSON `value`.

    Empty strings are included, because an editing tool uses them to delete text.
    """
    if isinstance(value, dict):
        for key, child in value.items():
            yield from _string_paths(child, (*path, key))
    elif isinstance(value, list):
        for item in value:
            yield from _string_paths(item, path)
    elif isinstance(value, str):
        yield path


def _bound_leaves(leaves: Sequence[ArgumentLeaf], free: Iterable[KeyPath]) -> list[ArgumentLeaf]:
    return [leaf for leaf in tool_lines.bound(leaves, free) if leaf.kind is not LeafKind.TEXT]


def _may_be_free(path: KeyPath, *, is_reading: bool) -> bool:
    """Return whether an allow rule may leave the tool argument at `path` unrestricted.

    Its name must denote content, a time or a count, rather than a destination.
    """
    if not all(map(tool_lines.NAME.fullmatch, path)):
        return False
    *tables, name = map(plain_name, path)
    is_free = name in _FREE or (is_reading and name in _SEARCHES)
    return _TABLES.issuperset(tables) and (is_free or _is_time(path[-1]))


def _is_time(name: str) -> bool:
    """Return whether an argument name denotes a date, time or duration."""
    words = split_identifier(name).split(" ")
    has_unit = not _UNIT_WORDS.isdisjoint(words)
    return words[-1] in _FREE_LAST_WORDS or (has_unit and _TIME_WORDS.issuperset(words))


def _folder_of(values: Sequence[ArgumentLeaf]) -> str:
    """Return the deepest directory that contains all the file paths in the tool arguments `values`.

    Return "" if any value is not such a path, or if the directory cannot be used in an allow rule.
    """
    try:
        folder = posixpath.commonpath([posixpath.dirname(leaf.text) for leaf in values])
    except ValueError:  # no values, or a mix of absolute and relative paths
        return ""
    is_plain = len(folder) <= FOLDER_CHARS_MAX and folder.isprintable()
    contains_all = all(tool_lines.is_below(leaf, folder) for leaf in values)
    return folder if is_plain and contains_all and tool_lines.is_folder(folder) else ""


class ChoiceDescription(NamedTuple):
    """The text shown to the user for one "always allow" option of an approval request.

    Attributes:
        kind: Whether the option covers one destination, a folder or the whole tool.
        title: The calls that it covers, such as "For the folder /notes".
        free: The names of the arguments that may have any value.
        gives_up: The risk that the user accepts by choosing it.
    """

    kind: Kind
    title: str
    free: tuple[str, ...]
    gives_up: str


def describe_rules(lines: Sequence[str], texts: Iterable[str] = ()) -> ChoiceDescription:
    """Describe for the user what the "always allow" rules in `lines` would permit.

    `texts` are the names of the tool call's free-text arguments.
    """
    try:
        parsed = [ToolLine.parse(line) for line in lines]
    except MalformedInput:
        return _of_scope(readable("; ".join(lines)))
    rules = [line for line in parsed if not line.digest]
    if not rules:
        cost = f"{_THEN} repeat that call."
        return ChoiceDescription("destination", "For one call with identical arguments", (), cost)
    description = _of_tool(rules, texts)
    if len(rules) == len(parsed):
        return description
    note = "This exact call may also be repeated; other calls with links still need approval."
    return description._replace(gives_up=f"{description.gives_up} {note}")


def _of_tool(rules: Sequence[ToolLine], texts: Iterable[str]) -> ChoiceDescription:
    first = rules[0]
    names = (*(path[-1] for path in first.free), *texts)
    free = tuple(dict.fromkeys(map(split_identifier, names)))
    if first.place == ANY:
        cost = f"{_THEN} use this tool on any recipient or file, with anything that it has read."
        return ChoiceDescription("tool", "For any call to this tool", ("every argument",), cost)
    if first.folder:
        cost = (
            f"{_THEN} do this to any file in or below that folder, except hidden files."
            f" One call can combine it with other folders that this tool may use. {_ADDED_TEXT}"
        )
        return ChoiceDescription("folder", f"For the folder {readable(first.folder)}", free, cost)
    if first.place == DEFAULT or first.where == "{}":
        server = readable(first.scope.removeprefix("call-tool ").partition("/")[0])
        cost = f"{_THEN} do this, and send {server} anything that it has read. {_ADDED_TEXT}"
        return ChoiceDescription("destination", "For calls without a recipient or file", free, cost)
    if first.where:
        bound = json.loads(first.where)
        values = list(bound.values())
        title = joined([_binding_text(name, value) for name, value in bound.items()])
    elif first.place:
        values = [rule.place for rule in rules]
        title = f"{joined(values)}, in any argument"
    else:
        cost = "Untrusted text can then choose the arguments. Private data still needs approval."
        title = "Until the task reads private data"
        return ChoiceDescription("destination", title, ("every argument",), cost)
    if all(str(value).startswith(("/", "~/")) for value in values):
        cost = f"{_THEN} do this to that file."
    else:
        cost = f"{_THEN} send anything that it has read to that destination."
    return ChoiceDescription("destination", f"For {readable(title)}", free, f"{cost} {_ADDED_TEXT}")


def _binding_text(name: str, value: object) -> str:
    # Quoting keeps a name or value that the agent chose from posing as another binding.
    shown = name if tool_lines.NAME.fullmatch(name) else bindings.printable_json(name)
    return f"{shown}={bindings.printable_json(value)}"


def _of_scope(scope: str) -> ChoiceDescription:
    """Describe an allow rule for anything other than an MCP tool."""
    act, _, place = scope.partition(" ")
    if act == "send" and " exactly " in place:
        cost = f"{_THEN} repeat this question. Any other question still needs approval."
        return ChoiceDescription("destination", "For exactly this question", (), cost)
    if own_documents.is_rule(scope):
        title = f"For your documents agent {place.removesuffix(own_documents.CONDITION)}"
        cost = f"{_THEN} tell that agent, and so its model, anything that it has read."
        return ChoiceDescription("destination", title, (), cost)
    titles = {
        "send": f"For tasks to {place}",
        "charge": f"For payments to {place}",
        "append": f"For entries in journal {place}"
        if place
        else "For entries in its shared journal",
        "GET": f"For pages on {place}",
    }
    does = (
        "pay there, within its budget"
        if act == "charge"
        else "send anything that it has read to that destination"
    )
    title = titles.get(act, f"For {act} requests to {place}")
    return ChoiceDescription("destination", title, (), f"{_THEN} {does}.")


def split_identifier(name: str) -> str:
    """Split a camelCase or snake_case name into words. Unusual names are returned unchanged.

    >>> split_identifier("oldText"), split_identifier("duration_minutes"), split_identifier("a b")
    ('old text', 'duration minutes', 'a b')
    """
    words = _WORD.findall(name) if tool_lines.NAME.fullmatch(name) else []
    return " ".join(words).lower() or name


def joined(words: Sequence[str]) -> str:
    """Join `words` with commas and a final "and".

    >>> joined(["a"]), joined(["a", "b", "c"])
    ('a', 'a, b and c')
    """
    return " and ".join(filter(None, (", ".join(words[:-1]), *words[-1:])))
