"""Find the destinations in the arguments of a tool, and compare them with the owner's lines.

    call-tool mail/send to ann@example.org    this value
    call-tool mail/send to *@example.org      one address at this host
    call-tool mail/send to default            a call that has only texts
    call-tool mail/send to *                  any call

The node does not know what an argument means. So each one counts as a destination, except for a few
names of texts. `tool_lines.py` has the lines that name others.
Spec: docs/spec/labels.md.
"""

import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from sandbox.errors import MalformedInput
from sandbox.rules.links import has_link

TO: Final = " to "
ANY: Final = "*"
DEFAULT: Final = "default"
VALUES_MAX: Final = 4  # per "always" rule; more values are unlikely to be a list of recipients
VALUE_CHARS_MAX: Final = 100  # in such a line; a longer value is content
PATH_CHARS_MAX: Final = 4_096  # as on Linux
TYPED_CHARS_MAX: Final = 8_192  # nobody types a longer word, and the search for it stays cheap
# Arguments that say what is sent, or when.
_TEXTS: Final = (
    "body comment content date description end_time location message note start_time subject "
    "summary text title"
)
TEXT_ARGUMENTS: Final = frozenset(_TEXTS.split())
_EMPTY: Final[tuple[object, ...]] = (None, "", [], {})  # an argument that is left out
_ADDRESS: Final = re.compile(r"[A-Za-z0-9._+-]+(@.+)")
_EXPLICIT_URL: Final = re.compile(r"(?i)(?:[a-z]{1,16}://|www\.|\.[a-z]{2,24}/)[^\s<>\"')\]]+")
_BEGINS_WORD: Final = re.compile(r"(?<![\w@/%=&+~-])(?<!\w[.:?])")
_ENDS_WORD: Final = re.compile(r"/?(?![\w@/%=&+~-]|[.:?]\w)")


KeyPath = tuple[str, ...]  # the keys that lead to a value; a list adds none


class LeafKind(Enum):
    """What a word in the arguments is."""

    TEXT = auto()
    VALUE = auto()
    KEY = auto()  # of a table, or an argument that the schema lacks; it counts as a value


class ArgumentLeaf(NamedTuple):
    """One word that the arguments of a tool carry."""

    path: KeyPath
    text: str
    kind: LeafKind


def leaves_of(
    arguments: Mapping[str, object], names: Collection[str] | None = None
) -> tuple[ArgumentLeaf, ...]:
    """Return all that the arguments of a tool carry. `names` are those that its schema has."""
    found: list[ArgumentLeaf] = []
    for key, value in arguments.items():
        if names is not None and key not in names:
            found.append(ArgumentLeaf((key,), key, LeafKind.KEY))
        if key in TEXT_ARGUMENTS and isinstance(value, str):
            found.append(ArgumentLeaf((key,), value, LeafKind.TEXT))
        elif value not in _EMPTY:
            _add_leaves((key,), value, found)
    return tuple(found)


def _add_leaves(path: KeyPath, value: object, found: list[ArgumentLeaf]) -> None:
    if isinstance(value, dict) and value:
        for key, below in value.items():
            # A table of recipients may have them as its keys.
            found.append(ArgumentLeaf((*path, key), key, LeafKind.KEY))
            if below not in _EMPTY:
                _add_leaves((*path, key), below, found)
    elif isinstance(value, list) and value:
        for below in value:  # also an empty item: a row of them could spell data
            _add_leaves(path, below, found)
    else:
        text = value if isinstance(value, str) and value else json.dumps(value)
        found.append(ArgumentLeaf(path, text, LeafKind.VALUE))


def values_and_texts(leaves: Sequence[ArgumentLeaf]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the words that may be destinations, and the texts."""
    return (
        tuple(one.text for one in leaves if one.kind is not LeafKind.TEXT),
        tuple(one.text for one in leaves if one.kind is LeafKind.TEXT),
    )


def split(
    arguments: Mapping[str, object], names: Collection[str] | None = None
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the values that may be destinations, and the texts, of the arguments of a tool.

    `names` are the arguments that the schema of the tool has. Any other name is a value, too.

    >>> split({"to": ["ann@example.org"], "urgent": True, "body": "Hello"})
    (('ann@example.org', 'true'), ('Hello',))
    """
    return values_and_texts(leaves_of(arguments, names))


def is_typed(word: str, typed: str) -> bool:
    """Return whether `word` is in `typed` as a whole, and not as a part of a longer one.

    >>> is_typed("ann@x.org", "Mail it to ann@x.org."), is_typed("ann@x.org", "joann@x.org.uk")
    (True, False)
    """
    at = typed.find(word) if 0 < len(word) <= TYPED_CHARS_MAX else -1
    while at >= 0:
        if _BEGINS_WORD.match(typed, at) and _ENDS_WORD.match(typed, at + len(word)):
            return True
        at = typed.find(word, at + len(word))
    return False


def listed(allow: Iterable[str], scope: str) -> frozenset[str]:
    """Return the destinations that the lines of `allow` give the tool of `scope`."""
    start = scope + TO
    return frozenset(line.removeprefix(start) for line in allow if line.startswith(start))


def covers(
    places: Collection[str], *, values: Sequence[str], texts: Sequence[str], typed: str
) -> bool:
    """Return whether `places` has each value, and the texts have only links that were typed."""
    if ANY in places:
        return True
    return _has_all(places, values) and not has_untyped_link(texts, typed)


def covers_offline(places: Collection[str], arguments: Mapping[str, object], typed: str) -> bool:
    """Like `covers`, with the more lenient checks for a server without network access.

    Nothing can leak to such a server, so undeclared argument names, empty list items and bare host
    names such as README.md do not count. Rules from release 0.3 rely on this.
    """
    values: list[str] = []
    texts: list[str] = []
    for name, value in arguments.items():
        if name in TEXT_ARGUMENTS and isinstance(value, str):
            texts.append(value)
        else:
            values += _nonempty_values(value)
    return _has_all(places, values) and not has_untyped_url(texts, typed)


def _nonempty_values(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        yield from value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _nonempty_values(item)
    elif value not in _EMPTY:
        yield value if isinstance(value, str) else json.dumps(value)


def _has_all(places: Collection[str], values: Sequence[str]) -> bool:
    return all(is_among(value, places) for value in values) if values else DEFAULT in places


def has_untyped_url(texts: Sequence[str], typed: str) -> bool:
    """Like `has_untyped_link`, but only count links with a scheme, a path or "www."."""
    urls = {url.rstrip(".,;:!?") for text in texts for url in _EXPLICIT_URL.findall(text)}
    return not all(is_typed(url, typed) for url in urls)


def has_untyped_link(texts: Sequence[str], typed: str) -> bool:
    """Return whether `texts` have a link that is not in `typed`."""
    return has_link(texts, is_typed=lambda link: is_typed(link, typed))


def is_among(value: str, places: Collection[str]) -> bool:
    """Return whether one of `places` names `value`."""
    return any(place in places for place in places_naming(value))


def places_naming(value: str) -> tuple[str, ...]:
    """Return each text after `to` that names `value`.

    >>> places_naming("ann@example.org"), places_naming("default")
    (('ann@example.org', '*@example.org'), ())
    """
    if not _is_plain(value):
        return ()
    address = _ADDRESS.fullmatch(value)
    return (value, ANY + address[1]) if address else (value,)


def _is_plain(value: str) -> bool:
    """Return whether a line with `value` means this value, and nothing else."""
    return value != DEFAULT and not value.startswith(ANY)


def check_destinations(values: Sequence[str]) -> None:
    """Raise MalformedInput unless `values` look like destinations that a rule could name.

    An agent chose the values, so none may look like a pattern to the user who reads the rule.
    """
    distinct = dict.fromkeys(values)
    if len(distinct) > VALUES_MAX:
        raise MalformedInput(
            f"the call has more than {VALUES_MAX} arguments that may be destinations"
        )
    for value in distinct:
        if len(value) > VALUE_CHARS_MAX:
            raise MalformedInput("an argument is too long to be a destination")
        if ANY in value or not value.isprintable():
            raise MalformedInput("an argument contains a wildcard or an unprintable character")
