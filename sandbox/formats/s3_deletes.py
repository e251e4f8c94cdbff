"""The XML of S3's batch delete, `POST /BUCKET?delete`. Source: Amazon S3's DeleteObjects.

Parsers disagree on entities, namespaces and repeated elements, so the server never gets the agent's
document. It gets a new one, with only the keys that the node has checked.
"""

import hashlib
from dataclasses import dataclass
from html import escape
from itertools import accumulate
from typing import TYPE_CHECKING, Final, Self

from sandbox.errors import MalformedInput

if TYPE_CHECKING:
    from xml.etree.ElementTree import Element

KEYS_MAX: Final = 1_000  # as in S3
KEY_BYTES_MAX: Final = 1_024
# Escaping can make a key four times as long, and an approval request has 16 KiB.
_LISTED_BYTES_MAX: Final = 2_048
_AROUND_KEY_BYTES: Final = 4
_XMLNS: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
_RESULT_FIELDS: Final = frozenset({"Key", "DeleteMarker", "DeleteMarkerVersionId"})


@dataclass(frozen=True, slots=True)
class BatchDelete:
    """The keys to delete. `is_quiet` asks the server to report only the failures."""

    keys: tuple[str, ...]
    is_quiet: bool = False

    @classmethod
    def parse(cls, body: bytes) -> Self:
        """Parse a request's body. Raises MalformedInput if it does more than name keys."""
        keys = []
        is_quiet = False
        for child in _parsed(body, "Delete"):
            if _name(child) == "Quiet":
                is_quiet = (child.text or "").strip().lower() in ("true", "1")
            elif [_name(element) for element in child.iter()] == ["Object", "Key"]:
                keys.append(child[0].text or "")
            else:
                raise MalformedInput(
                    "a batch delete can only name keys, without a VersionId or ETag"
                )
        has_valid_keys = all(0 < len(key.encode()) <= KEY_BYTES_MAX for key in keys)
        if not (0 < len(keys) <= KEYS_MAX and has_valid_keys):
            why = f"1 to {KEYS_MAX} keys, each of 1 to {KEY_BYTES_MAX} bytes"
            raise MalformedInput(f"a batch delete needs {why}")
        return cls(tuple(keys), is_quiet)

    def summary(self) -> dict[str, object]:
        """Describe a batch that is too long to show.

        Any key could hide among those that are not listed, so the summary states what bounds them
        all: their number and their common start. The hash ties an approval to these very keys.
        """
        sizes = accumulate(len(key.encode()) + _AROUND_KEY_BYTES for key in self.keys)
        listed = self.keys[: sum(1 for size in sizes if size <= _LISTED_BYTES_MAX)]
        first, last = min(self.keys), max(self.keys)  # all other keys sort between these
        shared = next((at for at, char in enumerate(first) if char != last[at]), len(first))
        return {
            "objects": len(self.keys),
            "every key starts with": first[:shared],
            "keys not listed": len(self.keys) - len(listed),
            "first keys": list(listed),
            "body sha256": hashlib.sha256(str(self).encode()).hexdigest(),
        }

    def __str__(self) -> str:
        objects = "".join(f"<Object>{_element('Key', key)}</Object>" for key in self.keys)
        quiet = _element("Quiet", "true") if self.is_quiet else ""
        return f'<Delete xmlns="{_XMLNS}">{objects}{quiet}</Delete>'


@dataclass(frozen=True, slots=True)
class KeyOutcome:
    """What a server did with one key.

    Attributes:
        fields: The key and its delete marker, as XML.
        code: The `Code` element of a failure as XML, or None if the key was deleted.
    """

    fields: str
    code: str | None


def outcomes_in(body: bytes) -> list[KeyOutcome]:
    """Parse the result of a batch delete. Raises MalformedInput."""
    outcomes = []
    for child in _parsed(body, "DeleteResult"):
        texts = {_name(field): field.text or "" for field in child}
        fields = "".join(_element(name, texts[name]) for name in texts if name in _RESULT_FIELDS)
        if _name(child) == "Deleted":
            outcomes.append(KeyOutcome(fields, None))
        elif _name(child) == "Error":
            outcomes.append(KeyOutcome(fields, _element("Code", texts.get("Code", ""))))
    return outcomes


def _parsed(body: bytes, root_name: str) -> Element:
    from xml.etree import ElementTree  # most nodes never need it

    try:
        # The parser ignores the declared encoding of a string, so no DTD can hide from this check.
        text = body.decode()
        if "<!DOCTYPE" in text or "\0" in text:
            raise MalformedInput("the XML of a batch delete cannot have a DTD or a NUL")
        root = ElementTree.fromstring(text)  # noqa: S314 - without a DTD, it has no entities
    except (UnicodeDecodeError, ElementTree.ParseError) as failure:
        raise MalformedInput("the body of a batch delete must be XML in UTF-8") from failure
    if _name(root) != root_name:
        raise MalformedInput(f"expected the XML element {root_name}")
    return root


def _name(element: Element) -> str:
    return element.tag.rpartition("}")[2]


def _element(name: str, text: str) -> str:
    return f"<{name}>{escape(text, quote=False)}</{name}>"
