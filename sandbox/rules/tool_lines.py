"""The lines of `allow` for a tool, as values, and the forms that name arguments or a folder.

    call-tool calendar/add with any minutes to default       `minutes` is no destination
    call-tool files/edit with any edits.text to /notes/a.md  nor is `text` in each of `edits`
    call-tool files/move in /notes                           each path is below this folder

`destinations.covers` decides by the plain lines, and never sees these. Spec: docs/spec/labels.md.
"""

import re
import unicodedata
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Self

from sandbox.errors import MalformedInput
from sandbox.rules import destinations
from sandbox.rules.destinations import ANY, DEFAULT, TO, ArgumentLeaf, KeyPath, LeafKind

WITH_ANY: Final = " with any "
IN: Final = " in "
NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")  # of an argument that a line can leave free
_LINE: Final = re.compile(r"(call-tool [^/\s*]+/[^\s*]+)(?: with any (\S+))?(?: to (.+)| in (.+))?")
# Only these count as paths: "/notes/a@example.org" is a mail address, too.
_PATHS: Final = "destination dir directory file filename filepath folder path paths source"
PATH_ARGUMENTS: Final = frozenset(_PATHS.split())
# A server may decode, expand or split a path at these.
_ODD: Final = frozenset('\\%$`;|<>*?:@"{}')


@dataclass(frozen=True, slots=True)
class ToolLine:
    """One line for a tool. With neither `place` nor `folder`, it only lets outside text steer.

    >>> ToolLine.parse("call-tool files/edit with any edits.text,mode in /my notes")
    ToolLine(scope='call-tool files/edit', free=(('edits', 'text'), ('mode',)), place='', \
folder='/my notes')
    """

    scope: str
    free: tuple[KeyPath, ...] = ()
    place: str = ""
    folder: str = ""

    def __post_init__(self) -> None:
        if not all(NAME.fullmatch(key) for path in self.free for key in path):
            raise MalformedInput("names of arguments after 'with any', as in minutes,edits.text")
        if self.free and (self.place or self.folder) in ("", ANY):
            raise MalformedInput("'to VALUE', 'to default' or 'in FOLDER' after the arguments")
        if self.folder and not is_folder(self.folder):
            raise MalformedInput("a folder such as /home/ann/notes, without '..' or a final slash")

    @classmethod
    def parse(cls, line: str) -> Self:
        """Read a line. Raises MalformedInput, whose `why` says what was expected."""
        if (found := _LINE.fullmatch(line)) is None:
            raise MalformedInput("call-tool SERVER/TOOL [with any ARGUMENT] [to VALUE | in FOLDER]")
        free = tuple(tuple(name.split(".")) for name in found[2].split(",")) if found[2] else ()
        return cls(found[1], free, found[3] or "", found[4] or "")

    def __str__(self) -> str:
        free = WITH_ANY + ",".join(map(".".join, self.free)) if self.free else ""
        return (
            self.scope
            + free
            + (self.place and TO + self.place)
            + (self.folder and IN + self.folder)
        )


def is_folder(text: str) -> bool:
    """Return whether a line can name `text` as a folder. The root is none."""
    return (
        bool(text.strip("/.~")) and not text.endswith("/") and ".." not in text and ANY not in text
    )


def is_below(leaf: ArgumentLeaf, folder: str) -> bool:
    """Return whether `leaf` is a path below `folder`, however a server may read it.

    A hidden file is not: it may be the configuration of another program, such as a hook of git.
    """
    if not (is_path(leaf) and leaf.text.startswith(f"{folder}/")):
        return False
    rest = leaf.text[len(folder) + 1 :]
    if len(rest) > destinations.PATH_CHARS_MAX or not rest.isprintable():
        return False
    rest = unicodedata.normalize("NFKC", rest)
    if ".." in rest or not _ODD.isdisjoint(rest):
        return False
    return all(name == name.strip(" ,&'~") != "" and name[0] != "." for name in rest.split("/"))


def is_path(leaf: ArgumentLeaf) -> bool:
    """Return whether `leaf` is the value of an argument that has the name of a path."""
    return leaf.kind is LeafKind.VALUE and plain_name(leaf.path[-1]) in PATH_ARGUMENTS


def plain_name(key: str) -> str:
    """Return the name of an argument, whichever way it joins its words.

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
    """Return whether lines with `with any` or `in` let a call of the tool of `scope` get anything.

    Each destination needs a line that leaves free all that the call needs free.
    """
    lines = _lines_of(allow, scope)
    if not (leaves and any(one.free or one.folder for one in lines)):
        return False
    return any(
        _covers([one for one in lines if free <= set(one.free)], leaves, free, typed, has_network)
        for free in {frozenset(one.free) for one in lines}
    )


@lru_cache(maxsize=256)
def _lines_of(allow: tuple[str, ...], scope: str) -> tuple[ToolLine, ...]:
    return tuple(ToolLine.parse(line) for line in allow if line.startswith(f"{scope} "))


def _covers(
    lines: Sequence[ToolLine],
    leaves: Sequence[ArgumentLeaf],
    free: frozenset[KeyPath],
    typed: str,
    has_network: bool,
) -> bool:
    places, folders = {one.place for one in lines}, {one.folder for one in lines} - {""}
    values = [leaf for leaf in bound(leaves, free) if leaf.kind is not LeafKind.TEXT]
    is_listed = all(
        destinations.is_among(leaf.text, places - {""})
        or any(is_below(leaf, folder) for folder in folders)
        for leaf in values
    )
    if not (is_listed if values else DEFAULT in places):
        return False
    # Without a network, a link in an argument that the owner has named goes nowhere.
    texts = [
        leaf.text
        for leaf in leaves
        if (has_network if leaf.path in free else leaf.kind is LeafKind.TEXT)
    ]
    return not destinations.has_untyped_link(texts, typed)


def bound(leaves: Iterable[ArgumentLeaf], free: Iterable[KeyPath]) -> list[ArgumentLeaf]:
    """Return `leaves` without the `free` arguments and the keys that lead to them."""
    paths = set(free)
    keys = {path[: end + 1] for path in paths for end in range(len(path))}
    return [one for one in leaves if one.path not in (keys if one.kind is LeafKind.KEY else paths)]
