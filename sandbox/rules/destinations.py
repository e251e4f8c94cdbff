"""Finds possible destinations in a tool's arguments, and matches them against `to` rules.

    call-tool mail/send to ann@example.org    this value, in any argument
    call-tool mail/send to *@example.org      any single address at this domain
    call-tool mail/send to default            a call with only text arguments
    call-tool mail/send to *                  any call

The node does not know what an argument means, so every argument counts as a destination except for
a few well-known text arguments. `tool_lines.py` handles the other rule forms. Spec:
docs/spec/labels.md.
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
VALUE_CHARS_MAX: Final = 100  # a longer value is content rather than a destination
PATH_CHARS_MAX: Final = 4_096  # as on Linux
TYPED_CHARS_MAX: Final = 8_192  # longer than any value a user types; keeps the search cheap
URLS_MAX: Final = 16  # kept with a schedule; a task has no more exemptions than that
# Arguments that hold content or times rather than destinations.
_TEXTS: Final = (
    "body comment content date description end_time location message note start_time subject "
    "summary text title"
)
TEXT_ARGUMENTS: Final = frozenset(_TEXTS.split())
_EMPTY: Final[tuple[object, ...]] = (None, "", [], {})  # treated like an omitted argument
_ADDRESS: Final = re.compile(r"[A-Za-z0-9._+-]+(@.+)")
_EXPLICIT_URL: Final = re.compile(r"(?i)(?:[a-z]{1,16}://|www\.|\.[a-z]{2,24}/)[^\s<>\"')\]]+")
_BEGINS_WORD: Final = re.compile(r"(?<![\w@/%=&+~-])(?<!\w[.:?])")
_ENDS_WORD: Final = re.compile(r"/?(?![\w@/%=&+~-]|[.:?]\w)")


KeyPath = tuple[str, ...]  # the object keys leading to a value, without list indexes


class LeafKind(Enum):
    """Whether a string in a tool call's arguments is free text, another value, or a key."""

    TEXT = auto()
    VALUE = auto()
    KEY = auto()  # a nested key or undeclared argument name; treated as a value


class ArgumentLeaf(NamedTuple):
    """A scalar or key from a tool's arguments, as a string, with its path."""

    path: KeyPath
    text: str
    kind: LeafKind


def leaves_of(
    arguments: Mapping[str, object], names: Collection[str] | None = None
) -> tuple[ArgumentLeaf, ...]:
    """Flatten a tool call's nested arguments into strings, each with its path.

    `names` are the argument names in the tool's schema, or None if unknown. An argument name that
    is not in `names` is returned as a string too, because an agent could hide data in it.
    """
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
            # An object's keys could be recipients.
            found.append(ArgumentLeaf((*path, key), key, LeafKind.KEY))
            if below not in _EMPTY:
                _add_leaves((*path, key), below, found)
    elif isinstance(value, list) and value:
        for below in value:  # empty items count, because a sequence of them could encode data
            _add_leaves(path, below, found)
    else:
        text = value if isinstance(value, str) and value else json.dumps(value)
        found.append(ArgumentLeaf(path, text, LeafKind.VALUE))


def values_and_texts(leaves: Sequence[ArgumentLeaf]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Split a tool's flattened arguments into possible destinations and free-text content."""
    return (
        tuple(leaf.text for leaf in leaves if leaf.kind is not LeafKind.TEXT),
        tuple(leaf.text for leaf in leaves if leaf.kind is LeafKind.TEXT),
    )


def split(
    arguments: Mapping[str, object], names: Collection[str] | None = None
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Split a tool call's arguments into possible destinations and free-text content.

    `names` are the argument names in the tool's schema. An undeclared name is itself treated as a
    possible destination.

    >>> split({"to": ["ann@example.org"], "urgent": True, "body": "Hello"})
    (('ann@example.org', 'true'), ('Hello',))
    """
    return values_and_texts(leaves_of(arguments, names))


def is_typed(word: str, typed: str) -> bool:
    """Return whether `word` appears as a whole word in `typed`, the text that the user wrote.

    >>> is_typed("ann@x.org", "Mail it to ann@x.org."), is_typed("ann@x.org", "joann@x.org.uk")
    (True, False)
    """
    if not 0 < len(word) <= TYPED_CHARS_MAX:
        return False
    at = typed.find(word)
    while at >= 0:
        if _BEGINS_WORD.match(typed, at) and _ENDS_WORD.match(typed, at + len(word)):
            return True
        at = typed.find(word, at + len(word))
    return False


def urls_in(typed: str) -> str:
    """Return the first words of `typed` that contain a URL, in a form that `is_typed` can search.

    >>> urls_in("Watch (https://a.example/x), not b.example or http://c.example")
    '(https://a.example/x), http://c.example'
    """
    words = (word for word in typed.split() if "://" in word and len(word) <= TYPED_CHARS_MAX)
    return " ".join(list(dict.fromkeys(words))[:URLS_MAX])


def listed(allow: Iterable[str], scope: str) -> frozenset[str]:
    """Return the VALUE of each rule in `allow` of the form `SCOPE to VALUE`.

    `scope` identifies a tool, as in `call-tool mail/send`.
    """
    start = scope + TO
    return frozenset(line.removeprefix(start) for line in allow if line.startswith(start))


def covers(
    places: Collection[str], *, values: Sequence[str], texts: Sequence[str], typed: str
) -> bool:
    """Return whether a tool call only sends data to the allowed destinations `places`.

    `*` allows every call. Otherwise, each of the call's argument `values` must match an allowed
    destination, and each link in its free-text arguments `texts` must appear in `typed`, the text
    that the user wrote.
    """
    if ANY in places:
        return True
    return _has_all(places, values) and not has_untyped_link(texts, typed)


def covers_offline(places: Collection[str], arguments: Mapping[str, object], typed: str) -> bool:
    """Return whether the allowed destinations `places` cover a call to an offline MCP server.

    `places` comes from the owner's `call-tool SERVER/TOOL to DESTINATION` rules, which exempt calls
    from approval. Every value in `arguments` must match one of them, except for free-text
    arguments. Those may only contain URLs that appear in `typed`, the text that the user wrote.

    An offline server has no network access through which to leak data, so this check is more
    lenient than `covers`: it ignores undeclared argument names, empty list items, and words that
    merely look like host names, such as README.md. Rules written for release 0.3 rely on this.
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
    """Return whether `texts` contain a URL that is not in `typed`, the user's own text.

    Only links with a scheme, a path or "www." count, not bare host names.
    """
    urls = {url.rstrip(".,;:!?") for text in texts for url in _EXPLICIT_URL.findall(text)}
    return not all(is_typed(url, typed) for url in urls)


def has_untyped_link(texts: Sequence[str], typed: str) -> bool:
    """Return whether `texts` contain a link that is not in the user's text `typed`."""
    return has_link(texts, is_typed=lambda link: is_typed(link, typed))


def is_among(value: str, places: Collection[str]) -> bool:
    """Return whether any destination pattern in `places` matches `value`."""
    return any(place in places for place in places_naming(value))


def places_naming(value: str) -> tuple[str, ...]:
    """Return the patterns with which an allow rule's `to` clause could match `value`.

    >>> places_naming("ann@example.org"), places_naming("default")
    (('ann@example.org', '*@example.org'), ())
    """
    if not _is_plain(value):
        return ()
    address = _ADDRESS.fullmatch(value)
    return (value, ANY + address[1]) if address else (value,)


def _is_plain(value: str) -> bool:
    """Return whether `value` is a literal destination, rather than `default` or a `*` pattern."""
    return value != DEFAULT and not value.startswith(ANY)


def check_destinations(values: Sequence[str]) -> None:
    """Raise MalformedInput unless these tool argument values can be saved as allow rules.

    There must not be too many values, and each must be short and printable. Wildcards are rejected,
    because an agent chose the values and could use one to widen the rule.
    """
    distinct = dict.fromkeys(values)
    if len(distinct) > VALUES_MAX:
        raise MalformedInput(
            f"the call has more than {VALUES_MAX} arguments that may be destinations, which "
            "is too many for an allow rule"
        )
    for value in distinct:
        if len(value) > VALUE_CHARS_MAX:
            raise MalformedInput(
                "a tool argument is too long to be a destination (such as a recipient) in a rule"
            )
        if ANY in value or not value.isprintable():
            raise MalformedInput(
                "a tool argument contains a wildcard or an unprintable character, so it "
                "cannot be saved in an allow rule"
            )
