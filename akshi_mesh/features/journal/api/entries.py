"""The types and limits that the journal's operations share."""

from typing import Final, NotRequired, TypedDict

PATIENT_S = 3_600.0  # timeout for operations that read every entry
PAGE_MAX: Final = 1_000
UNINDEXED: Final = "unindexed"  # the subject of the note on a partial search


class FileInfo(TypedDict):
    """A file of an entry. Its writer chose `name` and `media_type`."""

    name: str
    media_type: str
    size_bytes: int
    sha256: str


class FileSource(TypedDict):
    """A file to attach. `upload` is the ID that the node returned for its bytes."""

    upload: str
    name: str
    media_type: str


class EntryInfo(TypedDict):
    """A journal entry.

    Attributes:
        author: the DID of the key that signed the entry.
        node: the DID of the node that wrote it: the author, or the node that runs that agent.
        writer: the author's display name, as NODE for a node or NODE/AGENT for an agent.
        originator: the party on whose behalf the author claims to have written the entry.
        originator_name: the originator's display name.
        place: the entry's log and index, as LOG:INDEX. It is the same on every node.
        record: the ID of the record that the entry changes, or null for a plain entry.
        is_in_future: present if it is dated over five minutes ahead of this node's clock.
    """

    id: str
    journal: str
    author: str
    node: str
    writer: str
    epoch: str
    seq: int
    place: str
    at_ms: int
    tag: str
    text: str
    originator: str
    originator_name: str
    task_id: str | None
    score: float | None
    record: str | None
    files: list[FileInfo]
    is_in_future: NotRequired[bool]


class Note(TypedDict):
    """A note on why journal entries are missing from a result. `hint` may suggest a fix.

    `is_held_back` is true if the node has the entries, but a fork hides them, a search has not
    indexed them, or a read of the latest entries leaves them out as dated in the future.
    A result's `notices` are notes that clients log instead of warning. Each has a `subject`, which
    stays the same while its counts change, and it supersedes any note with that subject.
    """

    text: str
    hint: str
    is_held_back: NotRequired[bool]
    subject: NotRequired[str]
