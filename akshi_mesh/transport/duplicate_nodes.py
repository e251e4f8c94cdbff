"""Detect another running node that uses this node's key on the same broker.

    each copy ── probe: my run ID, a nonce ──▶ akshi.link.ME.ME.copy ──▶ each copy
              ◀─ reply: my run ID, your nonce ─┘

The messages have a MAC derived from the node's key, and only a reply to a recent nonce counts. So
no third party can make a node leave a broker. Spec: docs/spec/broker.md §4.
"""

import hashlib
import hmac
import math
import secrets
from collections import deque
from collections.abc import Callable
from typing import Final, NoReturn

import trio

from akshi_mesh.transport.metered import RARELY_S
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.signal import Signal

PROBE_S: Final = 2.0  # probe interval while there is a duplicate; otherwise it backs off
PROBE_S_MAX: Final = 60.0  # keep probing, because a broker partition can heal without notice
UNANSWERED_MAX: Final = 5  # unanswered probes before the duplicate node is considered gone
ANSWERS_PER_S: Final = 50
_PART_BYTES: Final = 16  # size of a run ID, nonce or MAC
_PROBE = b"?"
_ANSWER = b"!"
_MESSAGE_BYTES: Final = 1 + 3 * _PART_BYTES


class NodeRun:
    """Identifies one node process, to tell it apart from another that uses the same key.

    The process with the lower `id` started first.
    """

    def __init__(self, seed: bytes, *, started_ms: int) -> None:
        self.id = max(0, started_ms).to_bytes(8) + secrets.token_bytes(8)
        self._secret = hashlib.blake2b(key=seed, person=b"akshi copy probe").digest()

    def sealed(self, content: bytes) -> bytes:
        """Return `content` with a message authentication code (keyed BLAKE2b) appended."""
        tag = hashlib.blake2b(content, digest_size=_PART_BYTES, key=self._secret)
        return content + tag.digest()


class DuplicateNodeDetector:
    """Probes a NATS broker for another running node that uses this node's key.

    `me` is this node's `subject_name`. `found` is called when a duplicate starts responding. The
    detector's state survives reconnects.
    """

    def __init__(self, run: NodeRun, me: str, *, found: Callable[[], None]) -> None:
        self.subject = f"akshi.link.{me}.{me}.copy"
        self._run = run
        self._found = found
        self._nonces: deque[bytes] = deque(maxlen=UNANSWERED_MAX)
        self._probes = 0
        self._copy_at = self._earlier_at = -math.inf  # `_probes` at the last reply
        self._answers = TokenBucket(burst=ANSWERS_PER_S, per_s=ANSWERS_PER_S, now_s=0.0)
        self._suspicion = Signal()

    @property
    def has_copy(self) -> bool:
        return self._probes - self._copy_at <= UNANSWERED_MAX

    @property
    def is_on_standby(self) -> bool:
        """Whether this node must wait, because an earlier-started node with its key is active."""
        return self._probes - self._earlier_at <= UNANSWERED_MAX

    async def run(
        self, publish: Callable[[str, bytes], None], is_metered: Callable[[], bool] = lambda: False
    ) -> NoReturn:
        """Probe for another node with our key, sending each probe to the broker with `publish`."""
        backoff = Backoff(PROBE_S, PROBE_S_MAX)
        quiet = 0
        while True:
            self._suspicion.clear()
            self._nonces.append(nonce := secrets.token_bytes(_PART_BYTES))
            self._probes += 1
            publish(self.subject, self._run.sealed(_PROBE + self._run.id + nonce))
            await trio.sleep(PROBE_S)
            quiet = 0 if self.has_copy else quiet + 1
            # A duplicate probes when it connects, so it is found even during a long pause.
            pause_s = RARELY_S if is_metered() else backoff.pause_s(quiet)
            with trio.move_on_after(pause_s if quiet else 0):
                await self._suspicion.wait()

    def suspect(self) -> None:
        """Send the next probe early, because another node may be using our key."""
        self._suspicion.notify()

    def take(self, data: bytes) -> bytes | None:
        """Handle a broker message from the protocol that detects two nodes with the same key.

        Return the reply to publish, or None if no reply is needed.
        """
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
