"""Ask a member over its link whether an agent has room, and answer. Spec: docs/spec/pools.md."""

import enum
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from identity.cbor import Between, Record
from identity.errors import Malformed
from sandbox.rules.names import NAME_PATTERN

POOL: Final = 0x3A  # the type of the message
NUMBER_MAX: Final = (1 << 32) - 1
FAILING_LOAD: Final = 1 << 20  # more tasks than any agent holds


class Standing(enum.IntEnum):
    """Whether an agent takes the tasks of a pool from the asker. The numbers are on the wire."""

    OPEN = 0
    DRAINING = 1
    STOPPED = 2
    NO_AGENT = 3
    NO_RIGHT = 4
    UNABLE = 5  # it lacks its model, secret, folder or server
    FAILING = 6  # open, but its last tasks have failed


@dataclass(frozen=True, slots=True)
class Room(Record):
    """The room of an agent: it would begin `free` more tasks at once, and has `busy` ones."""

    standing: Standing
    free: Annotated[int, Between(0, NUMBER_MAX)] = 0
    busy: Annotated[int, Between(0, NUMBER_MAX)] = 0

    @property
    def is_free(self) -> bool:
        return self.standing in {Standing.OPEN, Standing.FAILING} and self.free > 0

    @property
    def load(self) -> int:
        """The number by which members are compared: a failing one comes after all others."""
        return min(NUMBER_MAX, self.busy + FAILING_LOAD * (self.standing is Standing.FAILING))

    def for_release_0_2(self) -> "Room":
        """Return the nearest answer that an asker without the feature `readiness` reads."""
        nearest = {Standing.UNABLE: Standing.STOPPED, Standing.FAILING: Standing.OPEN}
        return Room(nearest.get(self.standing, self.standing), self.free, self.load)


@dataclass(frozen=True, slots=True)
class RoomMessage(Record):
    """A question, or with `room` an answer to the question with the same `number`."""

    BYTES_MAX: ClassVar = 128
    FORMAT: ClassVar = "pool"

    agent: Annotated[str, 1]
    number: Annotated[int, 2, Between(0, NUMBER_MAX)]
    room: Annotated[Room | None, 3] = None

    def check(self) -> None:
        if not NAME_PATTERN.fullmatch(self.agent):
            raise Malformed(self.FORMAT, "the agent is not a name")
