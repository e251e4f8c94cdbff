"""The messages that query a pool member's capacity over a link. Spec: docs/spec/pools.md."""

import enum
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from identity.cbor import Between, Record
from identity.errors import Malformed
from sandbox.rules.names import NAME_PATTERN

POOL: Final = 0x3A  # message type
NUMBER_MAX: Final = (1 << 32) - 1
FAILING_LOAD: Final = 1 << 20  # a penalty larger than any real task count


class Standing(enum.IntEnum):
    """Whether an agent accepts pool tasks from the requester. The values are wire format."""

    OPEN = 0
    DRAINING = 1
    STOPPED = 2
    NO_AGENT = 3
    NO_RIGHT = 4
    UNABLE = 5  # its model, secret, directory or server is missing
    FAILING = 6  # open, but its last tasks have failed


@dataclass(frozen=True, slots=True)
class Room(Record):
    """An agent's capacity: it has `busy` tasks, and could start `free` more immediately."""

    standing: Standing
    free: Annotated[int, Between(0, NUMBER_MAX)] = 0
    busy: Annotated[int, Between(0, NUMBER_MAX)] = 0

    @property
    def is_free(self) -> bool:
        return self.standing in {Standing.OPEN, Standing.FAILING} and self.free > 0

    @property
    def load(self) -> int:
        """The number of tasks that the agent has, plus a penalty if its tasks keep failing.

        A pool prefers the member with the lowest load.
        """
        return min(NUMBER_MAX, self.busy + FAILING_LOAD * (self.standing is Standing.FAILING))


class BatchKind(enum.IntEnum):
    """Tells a member that the sender has more tasks queued. The values are wire format."""

    PLAIN = 1  # each needs a slot that is free at once
    PREFETCHED = 2  # they may wait at the member


@dataclass(frozen=True, slots=True)
class BatchTerms(Record):
    """What a member offers to a batch, beyond its `Room`. See `turns.py`.

    Attributes:
        renews: The response is valid again once the tasks that were sent for it have completed.
        ahead: How many prefetched tasks may wait for a slot.
    """

    renews: bool
    ahead: Annotated[int, Between(0, NUMBER_MAX)]


@dataclass(frozen=True, slots=True)
class RoomMessage(Record):
    """A capacity query or, if `room` is set, the response to the query with the same `number`.

    Only a query with `batch` gets `terms`.
    """

    BYTES_MAX: ClassVar = 128
    FORMAT: ClassVar = "pool"

    agent: Annotated[str, 1]
    number: Annotated[int, 2, Between(0, NUMBER_MAX)]
    room: Annotated[Room | None, 3] = None
    batch: Annotated[BatchKind | None, 4] = None
    terms: Annotated[BatchTerms | None, 5] = None

    def slots(self, batch: BatchKind | None) -> int:
        """Return how many tasks of this kind the response allows."""
        free = self.room.free if self.room and self.room.is_free else 0
        return free + self.terms.ahead if self.terms and batch is BatchKind.PREFETCHED else free

    def check(self) -> None:
        if not NAME_PATTERN.fullmatch(self.agent):
            raise Malformed(self.FORMAT, "invalid agent name")
        if self.batch is not None and self.room is not None:
            raise Malformed(self.FORMAT, "only a query may describe a batch")
        if self.terms is not None and (self.room is None or self.room.standing != Standing.OPEN):
            raise Malformed(self.FORMAT, "only an open agent may offer terms")
