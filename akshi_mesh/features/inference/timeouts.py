"""How long the node waits for the answer of a model.

    request ──silence, and the time to read──▶ first word ──silence──▶ more data ── … ──▶ the end

`timeout_secs` limits the whole answer. Without it, only silence counts: a model that writes is
bounded by `max_tokens`, and by the size of its stream.
"""

import math
import re
from typing import Final

import trio

from akshi_mesh.features.inference.providers import thinks
from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.capabilities.inference import Prompt

SILENCE_S: Final = 120.0
THINKING_S: Final = 600.0  # some providers send nothing, or only pings, while their model thinks
READ_BYTES_A_MINUTE: Final = 1_024  # four tokens a second: a large model on a processor (a guess)
READING_MINUTES_MAX: Final = 60
# A line that is no comment, no name of an event, and no ping. A proxy sends those for a dead model.
_DATA: Final = re.compile(rb'^(?![:\r\n]|event:|data: ?\{"type": ?"(?:ping|keepalive)").', re.M)
# Some servers begin their answer, without a word, before they have read the prompt.
_WORD: Final = re.compile(rb'(?:content|text|thinking|reasoning|arguments)": ?"[^"]')


class Timeouts:
    """The time limits of one request; `scope` is cancelled when one has passed.

    Until `begin`, the limit is `start_s`.
    """

    def __init__(self, spec: RouteSpec, prompt: Prompt, *, start_s: float) -> None:
        self.scope = trio.CancelScope(deadline=trio.current_time() + start_s)
        self._spec = spec
        self._silence_s = _silence_s(spec, prompt)
        self._allowed_s = start_s
        self._reading_s = 0  # for the prompt, until the model writes
        self._end_s = self._quiet_until_s = self._pings_until_s = math.inf

    @property
    def why(self) -> str:
        """The limit that has passed, in words that follow the name of the model."""
        if self._end_s <= self.scope.deadline:
            return f"did not answer in {self._spec.timeout_s:g} s (timeout_secs)"
        return f"did not answer for {self._allowed_s:g} s (silence_secs)"

    def begin(self, request_bytes: int) -> None:
        """Start the clock, because the request is sent now."""
        self._end_s = trio.current_time() + self._spec.timeout_s
        if self._spec.is_local or self._spec.price is None:  # it runs on a machine of the owner
            self._reading_s = 60 * min(request_bytes // READ_BYTES_A_MINUTE, READING_MINUTES_MAX)
        self._allow(self._silence_s + self._reading_s)

    def heard(self, piece: bytes) -> None:
        """Note that a piece of the answer has arrived."""
        if _DATA.search(piece):
            if self._reading_s and _WORD.search(piece):
                self._reading_s = 0
            self._allow(self._silence_s + self._reading_s)
        else:
            until_s = min(trio.current_time() + self._silence_s, self._pings_until_s)
            self.scope.deadline = min(max(self._quiet_until_s, until_s), self._end_s)

    def _allow(self, silence_s: float) -> None:
        now_s = trio.current_time()
        self._allowed_s = silence_s
        self._quiet_until_s = now_s + silence_s
        self._pings_until_s = now_s + max(silence_s, THINKING_S)
        self.scope.deadline = min(self._quiet_until_s, self._end_s)


def _silence_s(spec: RouteSpec, prompt: Prompt) -> float:
    if spec.silence_s is not None:
        return spec.silence_s
    if math.isfinite(spec.timeout_s):
        return math.inf
    effort = prompt.reasoning_effort
    is_thinking = thinks(spec.like or spec.model) if effort is None else effort != "none"
    return THINKING_S if is_thinking else SILENCE_S
