"""Timeouts for model responses.

    request ──idle timeout + prefill time──▶ first token ──idle timeout──▶ more data ── … ──▶ end

`timeout_secs` limits the whole response. Without it, only the idle timeout applies, and a model
that keeps generating is bounded by `max_tokens` and the stream size limit.
"""

import math
import re
from typing import Final

import trio

from akshi_mesh.features.inference.providers import thinks
from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.capabilities.inference.prompt import Prompt

SILENCE_S: Final = 120.0
THINKING_S: Final = 600.0  # some providers send nothing, or only pings, while their model thinks
READ_BYTES_A_MINUTE: Final = 1_024  # four tokens per second: an estimate for a large model on a CPU
READING_MINUTES_MAX: Final = 60
# Matches any line but a comment, event name or ping. A proxy sends those even if the model is dead.
_DATA: Final = re.compile(rb'^(?![:\r\n]|event:|data: ?\{"type": ?"(?:ping|keepalive)").', re.M)
# Matches actual output. Some servers send an empty delta before they have processed the prompt.
_WORD: Final = re.compile(rb'(?:content|text|thinking|reasoning|arguments)": ?"[^"]')


class Timeouts:
    """The total and idle timeouts of one request to a model provider.

    `scope` is cancelled when a timeout expires. Until `begin` is called, the only deadline is
    `start_s` seconds after construction.
    """

    def __init__(self, spec: RouteSpec, prompt: Prompt, *, start_s: float) -> None:
        self.scope = trio.CancelScope(deadline=trio.current_time() + start_s)
        self._spec = spec
        self._silence_s = _silence_s(spec, prompt)
        self._allowed_s = start_s
        self._reading_s = 0  # extra time for prefill, until the first token
        self._end_s = self._quiet_until_s = self._pings_until_s = math.inf

    @property
    def why(self) -> str:
        """A message for the expired timeout, such as "did not respond in 60 s (timeout_secs)"."""
        if self._end_s <= self.scope.deadline:
            return f"did not respond in {self._spec.timeout_s:g} s (timeout_secs)"
        return f"did not respond for {self._allowed_s:g} s (silence_secs)"

    def begin(self, request_bytes: int) -> None:
        """Start the timeouts. Call this when the request is sent."""
        self._end_s = trio.current_time() + self._spec.timeout_s
        if _is_self_hosted(self._spec):  # prefill may be slow
            self._reading_s = 60 * min(request_bytes // READ_BYTES_A_MINUTE, READING_MINUTES_MAX)
        self._allow(self._silence_s + self._reading_s)

    def heard(self, piece: bytes) -> None:
        """Extend the idle timeout because the response chunk `piece` arrived.

        Keep-alive pings without data only extend it for a limited time.
        """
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
    # A self-hosted model may first have to load from a slow disk.
    return THINKING_S if is_thinking or _is_self_hosted(spec) else SILENCE_S


def _is_self_hosted(spec: RouteSpec) -> bool:
    return spec.is_local or spec.price is None
