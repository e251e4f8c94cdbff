"""Refuse or report the journals that exceed the number that one link carries."""

from collections.abc import Collection, Sequence
from typing import Final

from akshi_mesh.api.errors import Denied
from sync.journal.messages import NAMES_MAX

_HINT: Final = "unshare another journal on both nodes; to see them: akshi-node journal list"


def check_room(journal: str, shared: Collection[str], who: str) -> None:
    """Raise Denied unless `journal` fits beside those that are already `shared` with `who`."""
    if journal not in shared and len(shared) >= NAMES_MAX:
        why = f"could not share {journal!r} with {who}: a link carries at most {NAMES_MAX} journals"
        raise Denied(why, hint=_HINT)


def too_many_journals(journals: Sequence[str], who: str) -> Denied:
    """Return the error for `journals` that are permitted, but that the link has no room for."""
    first, *others = journals
    subject = f"{first!r} and {len(others):,} more do" if others else f"{first!r} does"
    why = f"{subject} not sync with {who}, because a link carries at most {NAMES_MAX} journals"
    return Denied(why, hint=_HINT)
