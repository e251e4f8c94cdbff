"""The mock host's cancellation, which follows docs/spec/cleanup.md without its time limits.

Only new calls come here, because `ReplayLog` has the earlier refusals and verdicts. An open step
always finishes.
"""

import importlib
import json
from collections import Counter
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from akshi_testing._abi import Err, Failed, Refusal
from akshi_testing._loading import import_sdk
from akshi_testing._replay import STEP

CLEAN_UP = "http://task.akshi.internal/clean-up"
_NOTICE = "the task is being cancelled ({})"
_CALLS_MAX = 100
_CHANGING = ("a2a.send", "mcp.call-tool", "spend.charge")
_OTHERS = ("a2a.wait", "inference.prompt", "task.wait")


class MockCancellation:
    """Cancels one task at `cancels_at`, which is a call's number or a progress text."""

    def __init__(self, cancels_at: int | str | None) -> None:
        self.has_arrived = False
        self._cancels_at = cancels_at
        self._count = self._cleanup_calls = 0
        self._has_acted = self._has_raised = self._is_cut_off = False
        self._refused: dict[int, tuple[Any, bool]] = {}  # each call, and whether it is a long wait
        self._permits: Counter[object] = Counter()

    def installed(self) -> AbstractContextManager[object]:
        if self._cancels_at is None:
            return nullcontext()
        import_sdk()
        places = importlib.import_module("akshi._places")
        patches: AbstractContextManager[object] = places.inherit_places()
        return patches

    def note_progress(self, text: str) -> None:
        self.has_arrived |= text == self._cancels_at

    def note_call(self, name: str, arguments: tuple[Any, ...], url: str) -> None:
        """Note a call that is performed. Only a task that may have changed something cleans up."""
        is_post = _is_request(url) and json.loads(arguments[0]).get("method") not in ("GET", "HEAD")
        self._has_acted |= is_post or name in _CHANGING or name.startswith("database.")

    def check(self, name: str, arguments: tuple[Any, ...], url: str, *, is_wait: bool) -> None:
        """Count a call that is made outside a step, and refuse it after the cancellation."""
        if not (_is_request(url) or is_wait or name in (STEP, *_CHANGING, *_OTHERS)):
            return
        self._count += 1
        self.has_arrived |= self._count == self._cancels_at
        # The real runtime of tier 1 repeats a sleep with another length.
        call = name if name == "task.wait" else (name, arguments)
        if not self.has_arrived:
            self.note_call(name, arguments, url)
        elif self._permits[call]:
            self._permits[call] -= 1
        elif self._has_acted:
            self._refused[self._count] = call, is_wait and name != "a2a.wait"
            raise Refusal("cancelled", _NOTICE.format(f"call {self._count}"))
        else:
            self._has_raised = True
            raise Refusal("cancelled", _NOTICE.format("no cleanup"))

    def verdict(self, body: str) -> str:
        number, place = body.split()
        call, is_long_wait = self._refused[int(number)]
        self._cleanup_calls += place not in ("other", "result")
        is_first_wait = is_long_wait and place != "step" and not self._has_raised
        is_too_many = self._cleanup_calls > _CALLS_MAX
        if place == "other" or is_first_wait or is_too_many:
            self._has_raised = True
            self._is_cut_off |= is_too_many or place == "finally"
            return "raise"
        if call[0] == "task.ask":
            return "no-question"
        self._permits[call] += 1
        return "cleanup"

    def raise_if_cancelled(self, failure: BaseException | None = None) -> None:
        """Raise Failed if the run has ended as cancelled. A cleanup's bug keeps its exception."""
        if not self._has_raised:
            return
        doubt = "the task's cleanup was cut off" if self._is_cut_off else None
        if failure is not None and self._has_acted:
            if not isinstance(failure, Err):
                return
            doubt = failure.value
        failed = Failed(doubt or "cancelled")
        failed.code = "unknown" if doubt else "cancelled"
        raise failed


def _is_request(url: str) -> bool:
    return bool(url) and ".akshi.internal/" not in url
