"""The text that an agent streams before its result. It is kept only in memory.

    agent ──▶ OutgoingPreviews ══PIECE══▶ IncomingPreviews ──▶ watchers, each from its offset

Chunks may be lost. The agent's node resends the full text on each new link, and the task's sender
appends only what extends its copy. The text therefore only grows, and a replayed attempt does not
duplicate it.
"""

import math
from dataclasses import dataclass
from typing import Final

from identity.envelope import Kind
from sync.clock import Moment
from sync.tasks.dialogue import PIECE_CHARACTERS_MAX, PREVIEW_CHARACTERS_MAX, PieceBody
from sync.tasks.events import Effect
from sync.tasks.outbox import Outbox

CHARACTERS_MAX: Final = 4 << 20  # across all tasks; the least recently written are evicted
ENTRY_CHARACTERS: Final = 512  # estimated overhead per task
PAUSE_S: Final = 0.05  # between a task's chunks; the first is sent immediately
PIECES_PER_S: Final = 400  # across all tasks; about 4% of a core
PIECES_A_TURN: Final = 32  # signing them takes 3 ms


@dataclass(slots=True)
class _Text:
    """One task's streamed output text, and how much of it has been sent.

    The node that receives the text uses only `text` and `is_broken`.
    """

    peer: bytes
    text: str = ""
    is_broken: bool = False  # a later attempt produced different text
    sent: int = 0  # characters sent so far
    next_at: float = -math.inf


class _Texts:
    def __init__(self) -> None:
        self._texts: dict[bytes, _Text] = {}  # the least recently written first
        self._characters = 0

    def text(self, task_id: bytes, *, after: int) -> str:
        """Return a task's streamed text, skipping the first `after` characters."""
        known = self._texts.get(task_id)
        return "" if known is None else known.text[after:]

    def _append(self, task_id: bytes, peer: bytes, offset: int, text: str) -> bool:
        """Append the part of `text` that is new. Return whether anything was appended."""
        known = self._texts.get(task_id) or _Text(peer)
        if offset > len(known.text) or known.is_broken:
            return False
        overlap = known.text[offset : offset + len(text)]
        known.is_broken = not text.startswith(overlap)
        new = text[len(overlap) :][: PREVIEW_CHARACTERS_MAX - len(known.text)]
        if known.is_broken or not new:
            return False
        is_first = self._texts.pop(task_id, None) is None
        known.text += new
        self._texts[task_id] = known
        self._characters += len(new)
        if is_first:
            self._characters += ENTRY_CHARACTERS
        while self._characters > CHARACTERS_MAX:
            self._drop(next(iter(self._texts)))
        return True

    def _drop(self, task_id: bytes) -> None:
        if (known := self._texts.pop(task_id, None)) is not None:
            self._characters -= ENTRY_CHARACTERS + len(known.text)


class IncomingPreviews(_Texts):
    """The streamed text received for tasks that this node sent."""

    def add(self, task_id: bytes, piece: PieceBody) -> bool:
        """Add a received chunk, and return whether the text grew."""
        return self._append(task_id, b"", piece.offset, piece.text)

    def forget(self, task_id: bytes) -> None:
        """Discard the text of a task that is restarting on another node."""
        self._drop(task_id)


class OutgoingPreviews(_Texts):
    """The streamed text of the tasks running on this node."""

    def __init__(self, outbox: Outbox) -> None:
        super().__init__()
        self._outbox = outbox
        self._unsent: dict[bytes, _Text] = {}  # longest waiting first
        self._lossy: set[bytes] = set()  # peers whose link dropped an envelope

    @property
    def deadline(self) -> float:
        """The time at which `wake` must next be called to send buffered text."""
        return next(iter(self._unsent.values())).next_at if self._unsent else math.inf

    def add(self, task_id: bytes, peer: bytes, offset: int, text: str, now: Moment) -> list[Effect]:
        """Record text that an agent streamed at `offset`, and send it if the rate limit allows."""
        if not self._append(task_id, peer, offset, text):
            return []
        known = self._unsent[task_id] = self._texts[task_id]
        return self.flush(task_id, now) if known.next_at <= now.mono_s else []

    def wake(self, now: Moment) -> list[Effect]:
        effects: list[Effect] = []
        for task_id, known in list(self._unsent.items()):
            if known.next_at > now.mono_s:
                continue
            if len(effects) >= PIECES_A_TURN:
                known.next_at = now.mono_s + 0.001
            else:
                effects += self.flush(task_id, now)
        return effects

    def flush(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Send the next chunk of a task's streamed output to its sender now, if there is one."""
        known = self._unsent.pop(task_id, None)
        if known is None:
            return []
        if not self._outbox.delivery.is_up(known.peer):
            self._outbox.need_link(known.peer)
            return []
        piece = PieceBody(known.sent, known.text[known.sent : known.sent + PIECE_CHARACTERS_MAX])
        known.sent += len(piece.text)
        known.next_at = now.mono_s + max(PAUSE_S, len(self._unsent) / PIECES_PER_S)
        if known.sent < len(known.text):
            self._unsent[task_id] = known
        return self._outbox.send_once(
            Kind.PIECE, piece.encode(), peer=known.peer, now=now, about=task_id
        )

    def end(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Send one last chunk before a task's result, and discard its text."""
        effects = self.flush(task_id, now)
        self._drop(task_id)
        return effects

    def link_full(self, peer: bytes) -> None:
        self._lossy.add(peer)

    def link_room(self, peer: bytes, now: Moment) -> None:
        if peer in self._lossy:
            self.send_again(peer, now)

    def send_again(self, peer: bytes, now: Moment) -> None:
        """Resend all streamed text to `peer` from the start, since it may have missed chunks."""
        self._lossy.discard(peer)
        for task_id, known in self._texts.items():
            if known.peer == peer:
                known.sent = 0
                known.next_at = now.mono_s + PAUSE_S
                self._unsent[task_id] = known

    def _drop(self, task_id: bytes) -> None:
        super()._drop(task_id)
        self._unsent.pop(task_id, None)
