"""Tell the owner about the hidden copies that an erasure has left on this node."""

import shlex
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.shapes import PeerGap
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.notes import SHOWN_MAX, STATUS
from akshi_mesh.presentation.human import plural
from sandbox.formats.plain_text import truncate
from sync.clock import DAY_MS
from sync.journal.erasures import DAILY_MAX

if TYPE_CHECKING:
    from sync.journal.tree.trees import JournalTrees

ID_CHARS_SHOWN: Final = 40  # a UUID fits


def destroy_command(journal: str) -> str:
    return f"akshi-node journal erase {shlex.quote(journal)} --hidden"


def hidden_gaps(trees: JournalTrees, trust: TrustedNodes, journal: str) -> Iterator[PeerGap]:
    """Describe the copies that only the owner can destroy, in a journal that has an upstream."""
    links = trees.links(journal)
    counts = trees.view.bin(journal)
    count = sum(found.entries for found in counts if found.needs_owner and not found.is_cut)
    if not count or links.upstream is None:
        return
    text = f"this node keeps hidden copies of {plural(count, 'erased entry')} of {journal!r}"
    if ids := trees.view.awaiting_records(journal, SHOWN_MAX + 1):
        shown = ", ".join(repr(truncate(record, ID_CHARS_SHOWN)) for record in ids[:SHOWN_MAX])
        text += f" (of {shown}{' and more records' if ids[SHOWN_MAX:] else ''})"
    hint = f"to destroy them: {destroy_command(journal)}"
    if not (links.may_upstream_destroy or links.upstream in links.erasers):
        name = shlex.quote(trust.name_of(links.upstream))
        hint += (
            "; to let erasures from above destroy them after the undo time, within a daily limit: "
            f"akshi-node trust add {name} --allow destroyer:{journal}"
        )
    yield {"text": text, "hint": hint, "kind": "hidden", "journal": journal}


@dataclass(eq=False, repr=False)
class ErasureAnnouncer:
    """Notifies the owner of erasures from above, once a day for each journal and outcome."""

    announce: Callable[[str, str], None]
    name_of: Callable[[bytes], str]
    now_ms: Callable[[], int]
    _told_ms: dict[tuple[str, bytes, bool], int] = field(default_factory=dict, init=False)

    def note(self, journal: str, signer: bytes, is_within_limit: bool) -> None:
        key = (journal, signer, is_within_limit)
        now_ms = self.now_ms()
        if key in self._told_ms and abs(now_ms - self._told_ms[key]) < DAY_MS:
            return
        self._told_ms[key] = now_ms
        name = self.name_of(signer)
        sentence = (
            f"{name} has erased entries of {journal!r} that were written on or below this node. "
            "They are destroyed after the undo time, unless you remove that node as stolen"
        )
        if not is_within_limit:
            sentence = (
                f"Erasures by {name} exceed the limit of {DAILY_MAX} records a day. The rest in "
                f"{journal!r} stay hidden on this node until you decide"
            )
        self.announce(f"journal {journal}", f"{sentence}: {STATUS}")
