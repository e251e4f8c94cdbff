"""The structured reason why a task's label requires approval for a call.

Spec: docs/spec/labels.md. The encoding is in docs/spec/approvals.md.
"""

from dataclasses import dataclass
from typing import Annotated, Final

from identity.cbor import Length, Record, Utf8Length

# Enough for all sources in a label, and more than the values in an "always" rule.
ITEMS_MAX: Final = 9
# Longer than any value in an "always" rule, even with four-byte characters.
TEXT_BYTES_MAX: Final = 512

_Text = Annotated[str, Utf8Length(0, TEXT_BYTES_MAX)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Objection(Record):
    """Why a call needs approval, given the untrusted or private data that its task has read.

    Long lists and strings are truncated. The agent may control every string outside `stores`.

    Attributes:
        outside: The untrusted sources that the task has read.
        private: The private sources whose data the call could leak.
        is_steered: Whether the call would need approval even without private data, because
            untrusted input may have influenced it.
        place: The call's destination, such as `https://example.org` or `mcp:mail`.
        values: The distinct tool arguments that may be destinations.
        is_reading: The call is a GET or a read-only tool.
        stores: The agent's data stores that hold untrusted or private data from earlier tasks.
        has_link: A text argument contains a link that the user did not type.
    """

    outside: Annotated[tuple[_Text, ...], 1, Length(0, ITEMS_MAX)] = ()
    private: Annotated[tuple[_Text, ...], 2, Length(0, ITEMS_MAX)] = ()
    is_steered: Annotated[bool, 3] = False
    place: Annotated[_Text, 4] = ""
    values: Annotated[tuple[_Text, ...], 5, Length(0, ITEMS_MAX)] = ()
    is_reading: Annotated[bool, 6] = False
    stores: Annotated[tuple[_Text, ...], 7, Length(0, ITEMS_MAX)] = ()
    has_link: Annotated[bool, 8] = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "place", _cut(self.place))
        for name in ("outside", "private", "values", "stores"):
            object.__setattr__(self, name, tuple(map(_cut, getattr(self, name)[:ITEMS_MAX])))


def _cut(text: str) -> str:
    data = text[:TEXT_BYTES_MAX].encode(errors="backslashreplace")
    return data[:TEXT_BYTES_MAX].decode(errors="ignore")
