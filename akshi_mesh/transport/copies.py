"""Notice a second running node with this node's key at a broker.

    each copy ── probe: my run, a nonce ──▶ akshi.link.ME.ME.copy ──▶ each copy
              ◀─ answer: my run, your nonce ─┘

Only the holder of the key can write these, and only an answer to a fresh nonce counts. So nobody
else can make a node leave a broker. Spec: docs/spec/broker.md §4.
"""

import hashlib
import hmac
import math
import secrets
from collections import deque
from collections.abc import Callable
from typing import Final, NoReturn

import trio

from sandbox.pacing.backoff import Backoff
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.signal import Signal

PROBE_S: Final = 2.0  # between probes while there is a copy; without one, it doubles
PROBE_S_MAX: Final = 60.0  # two parts of a broker that were apart meet again unannounced
UNANSWERED_MAX: Final = 5  # probes, after which the copy counts as gone
ANSWERS_PER_S: Final = 50
_PART_BYTES: Final = 16  # of a run, a nonce and a tag
_PROBE = b"?"
_ANSWER = b"!"
_MESSAGE_BYTES: Final = 1 + 3 * _PART_BYTES


class NodeRun:
    """One run of a node. Of two, the one with the lower `id` has started first."""

    def __init__(self, seed: bytes, *, started_ms: int) -> None:
        self.id = max(0, started_ms).to_bytes(8) + secrets.token_bytes(8)
        self._secret = hashlib.blake2b(key=seed, person=b"akshi copy probe").digest()

    def sealed(self, content: bytes) -> bytes:
        """Return `content` with its tag."""
        tag = hashlib.blake2b(content, digest_size=_PART_BYTES, key=self._secret)
        return content + tag.digest()


class DuplicateNodeDetector:
    """Looks for a copy at one broker, over one connection after the other.

    Args:
        me: the name of this node in subjects.
        found: called when a copy begins to answer.
    """

    def __init__(self, run: NodeRun, me: str, *, found: Callable[[], None]) -> None:
        self.subject = f"akshi.link.{me}.{me}.copy"
        self._run = run
        self._found = found
        self._nonces: deque[bytes] = deque(maxlen=UNANSWERED_MAX)
        self._probes = 0
        self._copy_at = self._earlier_at = -math.inf  # the last answered probe, by its count
        self._answers = TokenBucket(burst=ANSWERS_PER_S, per_s=ANSWERS_PER_S, now_s=0.0)
        self._suspicion = Signal()

    @property
    def has_copy(self) -> bool:
        return self._probes - self._copy_at <= UNANSWERED_MAX

    @property
    def stands_by(self) -> bool:
        """True if a copy that has started earlier does the work at this broker."""
        return self._probes - self._earlier_at <= UNANSWERED_MAX

    async def run(self, publish: Callable[[str, bytes], None]) -> NoReturn:
        """Send probes over one connection."""
        backoff = Backoff(PROBE_S, PROBE_S_MAX)
        quiet = 0
        while True:
            self._suspicion.clear()
            self._nonces.append(nonce := secrets.token_bytes(_PART_BYTES))
            self._probes += 1
            publish(self.subject, self._run.sealed(_PROBE + self._run.id + nonce))
            await trio.sleep(PROBE_S)
            quiet = 0 if self.has_copy else quiet + 1
            with trio.move_on_after(backoff.pause_s(quiet) if quiet else 0):
                await self._suspicion.wait()

    def suspect(self) -> None:
        """Send the next probe early."""
        self._suspicion.notify()

    def take(self, data: bytes) -> bytes | None:
        """Handle a message on `subject`, and return the answer to it, if any."""
        content = data[:-_PART_BYTES]
        if len(data) != _MESSAGE_BYTES or not hmac.compare_digest(self._run.sealed(content), data):
            return None
        kind = content[:1]
        run = content[1:-_PART_BYTES]
        nonce = content[-_PART_BYTES:]
        if run == self._run.id:
            return None
        if kind == _PROBE and self._answers.take(trio.current_time()):
            self.suspect()
            return self._run.sealed(_ANSWER + self._run.id + nonce)
        if kind == _ANSWER and nonce in self._nonces:
            is_new = not self.has_copy
            self._copy_at = self._probes
            if run < self._run.id:
                self._earlier_at = self._probes
            if is_new:
                self._found()
        return None
