"""Describe a peer's permissions with one line for each shared journal."""

from collections.abc import Collection
from typing import Final, NamedTuple

from akshi_mesh.gateways.dashboard.wording import right
from identity.permissions import JOURNAL_ACTS

# The permissions that accompany a share. `journal unshare` revokes them together with it.
_EXTRAS: Final = {
    "downstream": "share it with the machines that it invites",
    "writers": "pass on anyone's entries",
    "eraser": "erase anyone's records",
    "upstream": "erase records and remove writers",
    "destroyer": "destroy this node's entries after the undo time",
}


class PeerRight(NamedTuple):
    """A row of the list. Revoking the permission `text` revokes all that `words` describes."""

    text: str
    words: str


def peer_rights(texts: Collection[str]) -> list[PeerRight]:
    """Describe permissions. Those that accompany a journal's share become part of its line.

    >>> [line.words for line in peer_rights(["eraser:notes", "journal:notes"])]
    ["read and write the journal notes (and erase anyone's records)"]
    """
    shared = {
        name
        for act, _, name in (text.partition(":") for text in texts)
        if act in JOURNAL_ACTS and "*" not in name
    }
    lines = []
    for text in texts:
        act, _, name = text.partition(":")
        if name not in shared or act not in (*JOURNAL_ACTS, *_EXTRAS):
            lines.append(PeerRight(text, right(text)))
        elif act == "journal" or (act == "reader" and f"journal:{name}" not in texts):
            extras = [words for extra, words in _EXTRAS.items() if f"{extra}:{name}" in texts]
            more = f" (and {'; '.join(extras)})" if extras else ""
            lines.append(PeerRight(text, right(text) + more))
    return lines
