"""Parse and match the allow rules for MCP tools.

    call-tool mail/send where {"to": "ann"}                  these arguments, with any text
    call-tool mail/send exactly sha256:9f86…                 one call, including its text
    call-tool calendar/add with any minutes to default       `minutes` is not a destination
    call-tool files/edit with any edits.text to /notes/a.md  nor is `text` in each of `edits`
    call-tool files/move in /notes                           every path is below this directory

Plain `to VALUE` rules are matched by `destinations.covers`. Spec: docs/spec/labels.md.
"""

import json
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, Self

from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.rules import bindings, destinations
from sandbox.rules.destinations import ANY, DEFAULT, TO, ArgumentLeaf, KeyPath, LeafKind

WITH_ANY: Final = " with any "
IN: Final = " in "
WHERE: Final = " where "
EXACTLY: Final = " exactly sha256:"
NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")  # argument names allowed after `with any`
_LINE: Final = re.compile(
    r"(?P<scope>call-tool [^/\s*]+/[^\s*]+)(?: with any (?P<free>\S+))?"
    r"(?: to (?P<place>.+)| in (?P<folder>.+)| where (?P<where>\{.*\})"
    r"| exactly sha256:(?P<digest>[0-9a-f]{64}))?"
)
# Only these arguments count as paths. The value cannot decide: "/notes/a@example.org" is also an
# email address.
_PATHS: Final = "destination dir directory file filename filepath folder path paths source"
PATH_ARGUMENTS: Final = frozenset(_PATHS.split())
# Characters at which a server might decode, expand or split a path.
_UNSAFE_CHARS: Final = frozenset('\\%$`;|<>*?:@"{}')


@dataclass(frozen=True, slots=True)
class ToolLine:
    """An allow rule that exempts some calls to an MCP tool from approval.

    If the rule only names the tool (`scope`) and does not restrict the arguments, it exempts calls
    by a task that has read untrusted data, but not by a task that has read private data.

    >>> rule = ToolLine.parse("call-tool files/edit with any edits.text,mode in /my notes")
    >>> rule.free, rule.folder
    ((('edits', 'text'), ('mode',)), '/my notes')
    """

    scope: str
    free: tuple[KeyPath, ...] = ()
    place: str = ""
    folder: str = ""
    where: str = ""  # the bound arguments, as a JSON object
    digest: str = ""  # the hash of all arguments

    def __post_init__(self) -> None:
        if not all(NAME.fullmatch(key) for path in self.free for key in path):
            raise MalformedInput(
                "a tool rule with comma-separated argument names after 'with any', such as "
                "'with any minutes,edits.text'"
            )
        if self.free and (self.place or self.folder or self.where) in ("", ANY):
            raise MalformedInput(
                "a tool rule with 'where JSON', 'to VALUE', 'to default' or 'in FOLDER' "
                "after the arguments of 'with any'"
            )
        if self.folder and not is_folder(self.folder):
            raise MalformedInput(
                "a folder such as /home/ann/notes in the tool rule, without '..' or a final slash"
            )
        if self.where:
            try:
                guest_json.read(self.where)
            except MalformedInput as error:
                raise MalformedInput(
                    'a tool rule whose condition is a JSON object, as in where {"to": "ann"}'
                ) from error
            self._check_where()

    def _check_where(self) -> None:
        # Text and free arguments are removed before the comparison, so the rule could never match.
        arguments = json.loads(self.where)
        if bindings.bound_arguments(arguments, self.free) != arguments:
            raise MalformedInput(
                "a tool rule that has a 'where' object without text arguments or 'with any' "
                "arguments (these never match)"
            )

    @classmethod
    def parse(cls, line: str) -> Self:
        """Parse a rule. Raises MalformedInput, whose `why` says what was expected."""
        if (found := _LINE.fullmatch(line)) is None:
            raise MalformedInput(
                "call-tool SERVER/TOOL [with any ARGUMENT] [where JSON | to VALUE | in FOLDER]"
            )
        parts = found.groupdict("")
        names = parts.pop("free")
        free = tuple(tuple(name.split(".")) for name in names.split(",")) if names else ()
        return cls(free=free, **parts)

    def __str__(self) -> str:
        free = WITH_ANY + ",".join(map(".".join, self.free)) if self.free else ""
        return (
            self.scope
            + free
            + (self.place and TO + self.place)
            + (self.folder and IN + self.folder)
            + (self.where and WHERE + self.where)
            + (self.digest and EXACTLY + self.digest)
        )


def is_folder(text: str) -> bool:
    """Return whether `text` is valid in an allow rule's `in DIRECTORY` clause. `/` is not."""
    return (
        bool(text.strip("/.~")) and not text.endswith("/") and ".." not in text and ANY not in text
    )


def is_below(leaf: ArgumentLeaf, folder: str) -> bool:
    """Return whether the tool argument `leaf` is a path that is certain to be inside `folder`.

    Paths that a server might decode or expand are rejected. So are hidden files, because they can
    configure other programs, as git hooks do.
    """
    if not (is_path(leaf) and leaf.text.startswith(f"{folder}/")):
        return False
    rest = leaf.text[len(folder) + 1 :]
    if len(rest) > destinations.PATH_CHARS_MAX or not rest.isprintable():
        return False
    rest = unicodedata.normalize("NFKC", rest)
    if ".." in rest or not _UNSAFE_CHARS.isdisjoint(rest):
        return False
    return all(name == name.strip(" ,&'~") != "" and name[0] != "." for name in rest.split("/"))


def is_path(leaf: ArgumentLeaf) -> bool:
    """Return whether `leaf` is the value of an argument whose name denotes a path."""
    return leaf.kind is LeafKind.VALUE and plain_name(leaf.path[-1]) in PATH_ARGUMENTS


def plain_name(key: str) -> str:
    """Normalize an argument name, ignoring case, underscores and hyphens.

    >>> plain_name("oldText"), plain_name("old_text")
    ('oldtext', 'oldtext')
    """
    return key.lower().replace("_", "").replace("-", "")


def covers(
    allow: tuple[str, ...],
    scope: str,
    leaves: Sequence[ArgumentLeaf],
    *,
    typed: str,
    has_network: bool,
) -> bool:
    """Return whether rules that name destinations or directories exempt a tool call from approval.

    These are the rules of the forms `TOOL with any ARGUMENTS to VALUE` and `TOOL in DIRECTORY`.
    Each argument value must match a rule's destination or directory, unless it is free text or the
    matching rules list the argument after `with any`.

    Args:
        allow: The agent's allow rules.
        scope: The tool, as in `call-tool mail/send`.
        leaves: The call's flattened arguments.
        typed: The text that the user wrote. The call may only repeat links that appear in it.
        has_network: Whether the tool has network access. If not, the arguments listed after
            `with any` may contain any link.
    """
    index = _index_of(allow, scope)
    if not (leaves and index):
        return False
    paths = {leaf.path for leaf in leaves}
    return any(
        not destinations.has_untyped_link(_texts_to_check(leaves, free, has_network), typed)
        for free in {free & paths for free in index.covering(leaves)}
    )


def covers_bound(
    allow: tuple[str, ...],
    scope: str,
    arguments: Mapping[str, object],
    leaves: Sequence[ArgumentLeaf],
    *,
    typed: str,
    has_network: bool,
) -> bool:
    """Return whether a single rule in `allow` matches all of a tool call's `arguments`.

    This checks the rules that give the arguments as JSON (`where`) or as a hash (`exactly`). Under
    a `where` rule, the call's free text may only contain links that the user typed. The other
    parameters are as for `covers`.
    """
    if scope + EXACTLY + bindings.digest_of(arguments) in allow:
        return True
    has_link = destinations.has_untyped_link if has_network else destinations.has_untyped_url
    return any(
        bindings.canonical(bindings.bound_arguments(arguments, free)) in allowed
        and not has_link(_texts_to_check(leaves, free, has_network), typed)
        for free, allowed in _bindings_of(allow, scope).items()
    )


@lru_cache(maxsize=256)
def _bindings_of(allow: tuple[str, ...], scope: str) -> dict[frozenset[KeyPath], set[str]]:
    """Return the argument objects that the `where` rules for the tool `scope` allow.

    They are canonical JSON, grouped by the arguments that each rule leaves unconstrained.
    """
    groups: dict[frozenset[KeyPath], set[str]] = {}
    for line in _rules_of(allow, scope):
        if line.where:
            allowed = groups.setdefault(frozenset(line.free), set())
            allowed.add(bindings.canonical(json.loads(line.where)))
    return groups


def _rules_of(allow: Iterable[str], scope: str) -> list[ToolLine]:
    return [ToolLine.parse(line) for line in allow if line.startswith(f"{scope} ")]


def unbound_warnings(allow: Iterable[str]) -> list[str]:
    """Return a warning for each tool that has several `to VALUE` rules, but no `to *` rule.

    Such rules accept their values in any argument and any combination, which may be unintended.
    """
    places: dict[str, set[str]] = {}
    for text in allow:
        if text.startswith("call-tool "):
            line = ToolLine.parse(text)
            places.setdefault(line.scope, set()).add(line.place)
    return [
        f"the rules '{scope} to ...' accept their values in any argument and any combination"
        for scope, values in places.items()
        if ANY not in values and len(values - {"", DEFAULT}) > 1
    ]


@dataclass(slots=True)
class _FolderTree:
    """A node in a trie of the directories that a tool's allow rules name.

    `mask` is the directory's bitmask, as described in `_LineIndex`. It is 0 for an intermediate
    directory that no rule names.
    """

    path: str = ""
    mask: int = 0
    children: dict[str, _FolderTree] = field(default_factory=dict)


class _LineIndex:
    """An index of one tool's allow rules, which matches a call in one pass over its arguments.

    A rule's `with any` clause names a set of arguments that may have any value. Each distinct set
    is assigned one bit, and each allowed destination or directory gets a bitmask. A set's bit is on
    in that mask if some rule for the destination leaves at least those arguments unconstrained.
    Matching a call then only takes a bitwise AND of the masks of its argument values.
    """

    def __init__(self, lines: Sequence[ToolLine]) -> None:
        distinct = {frozenset(line.free) for line in lines}
        self._bits = {free: 1 << number for number, free in enumerate(distinct)}
        self._free_values: Counter[KeyPath] = Counter()  # bit masks, defaulting to 0
        self._free_keys: Counter[KeyPath] = Counter()
        self._places: Counter[str] = Counter()
        self._root = _FolderTree()
        for free, bit in self._bits.items():
            for path in free:
                self._free_values[path] |= bit
            for path in _keys_to(free):
                self._free_keys[path] |= bit
        for line in lines:
            self._add(line)

    def covering(self, leaves: Sequence[ArgumentLeaf]) -> list[frozenset[KeyPath]]:
        """Return the sets of unconstrained arguments under which the rules allow a tool call.

        Each candidate set comes from a rule's `with any` clause. It is returned if every value in
        `leaves` outside that set, apart from free text, matches an allowed destination or
        directory.
        """
        covered = sum(self._bits.values())
        # An interpretation that leaves no destination at all needs a `to default` rule.
        has_destination = self._places[DEFAULT]
        for leaf in leaves:
            if covered and leaf.kind is not LeafKind.TEXT:
                masks = self._free_keys if leaf.kind is LeafKind.KEY else self._free_values
                covered &= masks[leaf.path] | self._mask_of(leaf)
                has_destination |= ~masks[leaf.path]
        return [free for free, bit in self._bits.items() if bit & covered & has_destination]

    def _add(self, line: ToolLine) -> None:
        named = frozenset(line.free)
        mask = sum(bit for free, bit in self._bits.items() if free <= named)
        if line.place:
            self._places[line.place] |= mask
        if line.folder:
            folder = self._root
            for name in line.folder.split("/"):
                folder = folder.children.setdefault(name, _FolderTree())
            folder.path = line.folder
            folder.mask |= mask

    def _mask_of(self, leaf: ArgumentLeaf) -> int:
        """Return the OR of the bitmasks of all allowed destinations and folders matching `leaf`.

        Each bit stands for one set of arguments that a rule leaves unconstrained.
        """
        mask = 0
        folder = self._root
        for place in destinations.places_naming(leaf.text):
            mask |= self._places[place]
        for name in leaf.text.split("/"):
            if name not in folder.children:
                break
            folder = folder.children[name]
            if folder.mask & ~mask and is_below(leaf, folder.path):
                mask |= folder.mask
        return mask


@lru_cache(maxsize=256)
def _index_of(allow: tuple[str, ...], scope: str) -> _LineIndex | None:
    """Build a lookup index of the rules in `allow` for the tool `scope`.

    Return None if no rule has the form `with any ... to` or `in DIRECTORY`.
    """
    lines = [line for line in _rules_of(allow, scope) if not (line.where or line.digest)]
    return _LineIndex(lines) if any(line.free or line.folder for line in lines) else None


def _texts_to_check(
    leaves: Sequence[ArgumentLeaf], free: frozenset[KeyPath], has_network: bool
) -> list[str]:
    # Without network access, links are allowed in the arguments that the rule names explicitly.
    return [
        leaf.text
        for leaf in leaves
        if (has_network if leaf.path in free else leaf.kind is LeafKind.TEXT)
    ]


def bound(leaves: Iterable[ArgumentLeaf], free: Iterable[KeyPath]) -> list[ArgumentLeaf]:
    """Return the flattened tool arguments that an allow rule still has to match.

    This omits the unconstrained arguments at the paths in `free`, and the keys leading to them.
    """
    paths = set(free)
    keys = _keys_to(paths)
    return [
        leaf for leaf in leaves if leaf.path not in (keys if leaf.kind is LeafKind.KEY else paths)
    ]


def _keys_to(paths: Iterable[KeyPath]) -> set[KeyPath]:
    return {path[: end + 1] for path in paths for end in range(len(path))}
