"""The text that an agent writes before its result. It is a preview, and only in memory.

    agent ──▶ OutgoingPreviews ══PIECE══▶ IncomingPreviews ──▶ watchers, each from its offset

Pieces may be lost. The receiver sends the whole text again over each new link, and the sender takes
from a piece only what follows its own text. So the text of a task only grows, and a second attempt
that writes the same again doubles nothing.
"""

import math
from dataclasses import dataclass
from typing import Final

from identity.envelope import Kind
from sync.clock import Moment
from sync.tasks.dialogue import PIECE_CHARACTERS_MAX, PREVIEW_CHARACTERS_MAX, PieceBody
from sync.tasks.events import Effect
from sync.tasks.outbox import Outbox

CHARACTERS_MAX: Final = 4 << 20  # of all tasks together; the least recently written make room
ENTRY_CHARACTERS: Final = 512  # counted for each task beside its text
PAUSE_S: Final = 0.05  # between two pieces of one task; the first leaves at once
PIECES_PER_S: Final = 400  # of all tasks together, which then pause longer: 4 % of a core
PIECES_A_TURN: Final = 32  # signing them takes 3 ms


@dataclass(slots=True)
class _Text:
    """The text of one task. The sender uses only `text` and `is_broken`."""

    peer: bytes
    text: str = ""
    is_broken: bool = False  # a later attempt has written something else
    sent: int = 0  # characters
    next_at: float = -math.inf


class _Texts:
    def __init__(self) -> None:
        self._texts: dict[bytes, _Text] = {}  # the least recently written first
        self._characters = 0

    def text(self, task_id: bytes, *, after: int) -> str:
        """Return the text of a task behind its first `after` characters."""
        known = self._texts.get(task_id)
        return "" if known is None else known.text[after:]

    def _append(self, task_id: bytes, peer: bytes, offset: int, text: str) -> bool:
        """Take the part of `text` that follows the text of the task; return True if it has one."""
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
        self._characters += is_first * ENTRY_CHARACTERS + len(new)
        while self._characters > CHARACTERS_MAX:
            self._drop(next(iter(self._texts)))
        return True

    def _drop(self, task_id: bytes) -> None:
        if (known := self._texts.pop(task_id, None)) is not None:
            self._characters -= ENTRY_CHARACTERS + len(known.text)


class IncomingPreviews(_Texts):
    """The texts of the tasks that this node sent."""

    def add(self, task_id: bytes, piece: PieceBody) -> bool:
        """Take a piece; return True if the text has grown."""
        return self._append(task_id, b"", piece.offset, piece.text)

    def forget(self, task_id: bytes) -> None:
        """Drop the text of a task that begins anew on another node."""
        self._drop(task_id)


class OutgoingPreviews(_Texts):
    """The texts of the tasks that run here."""

    def __init__(self, outbox: Outbox) -> None:
        super().__init__()
        self._outbox = outbox
        self._unsent: dict[
            bytes, _Text
        ] = {}  # the texts that have grown, the longest waiting first
        self._lossy: set[bytes] = set()  # peers whose link has refused an envelope

    @property
    def deadline(self) -> float:
        """When `wake` is next due. The text that has waited longest decides for all."""
        return next(iter(self._unsent.values())).next_at if self._unsent else math.inf

    def add(self, task_id: bytes, peer: bytes, offset: int, text: str, now: Moment) -> list[Effect]:
        """Take the text that an agent has written from `offset` on."""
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
        """Send the next piece of a task now, if there is one."""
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
        """Send the last piece of a task before its result, and forget its text."""
        effects = self.flush(task_id, now)
        self._drop(task_id)
        return effects

    def link_full(self, peer: bytes) -> None:
        self._lossy.add(peer)

    def link_room(self, peer: bytes, now: Moment) -> None:
        if peer in self._lossy:
            self.send_again(peer, now)

    def send_again(self, peer: bytes, now: Moment) -> None:
        """Send all texts for `peer` from their beginning: it may have missed some pieces."""
        self._lossy.discard(peer)
        for task_id, known in self._texts.items():
            if known.peer == peer:
                known.sent = 0
                known.next_at = now.mono_s + PAUSE_S
                self._unsent[task_id] = known

    def _drop(self, task_id: bytes) -> None:
        super()._drop(task_id)
        self._unsent.pop(task_id, None)
