"""Notice a link that has stopped converging, because a `Names` message may have been lost.

A full send queue drops journal messages. The next comparison makes up for all of them except
`Names`, which is sent only when something changes. The peer would then keep the old refusals and
terms until the link closes. Nothing acknowledges `Names`, so a node repeats it if a disagreement
that it could explain stays exactly as it is. The peer replies with its own, so both recover.

A full quota looks the same, and `Names` makes the peer offer refused authors again. The pause
therefore doubles with each repetition.
"""

from dataclasses import dataclass
from typing import Final

STALL_S: Final = 60.0  # several comparisons, so that a lost request or batch is retried first


@dataclass(slots=True)
class StallWatch:
    """Measures for how long the digests of one link have disagreed in the same way."""

    _state: object = None
    _since_s: float = 0.0
    _pause_s: float = STALL_S

    def is_due(self, state: object, now_s: float) -> bool:
        """Record the current disagreement, or None. Return whether to repeat `Names` now."""
        if state is None or state != self._state:
            self._state = state
            self._since_s = now_s
            return False
        if now_s - self._since_s < self._pause_s:
            return False
        self._since_s = now_s
        self._pause_s *= 2
        return True

    def note_change(self) -> None:
        """Start over with the shortest pause, because this node has something new to say."""
        self._state = None
        self._pause_s = STALL_S
