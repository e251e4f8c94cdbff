"""The generations that a home knows, stored in security/generations.cbor."""

import secrets
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Annotated, ClassVar, Final, Self

from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from identity.cbor import Between, Length, Record
from identity.device_records import DEVICES_MAX, ID_BYTES
from identity.errors import FileMissing, Malformed
from identity.file_format import check_format, format_of
from identity.files import move_away, read_private, write_private
from identity.generations import GENERATION_BYTES_MAX, Generation
from identity.keys import SigningKey

VERSION: Final = 1
KNOWN_MAX: Final = 2 * DEVICES_MAX  # a device has one current generation, except in a conflict
# The file also holds `own`, `superseded_by` and its small other fields.
FILE_BYTES_MAX: Final = (KNOWN_MAX + 3) * GENERATION_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Generations(Record):
    """The verified generations that one node knows.

    Attributes:
        group: The public half of the recovery key that signed all of them, or empty.
        own: The generation that this home runs as. Only the recovery code sets it.
        known: The generations that other nodes presented, except for superseded ones.
        superseded_by: The generation for which this node stood down.
    """

    BYTES_MAX: ClassVar = FILE_BYTES_MAX
    VALUES_MAX: ClassVar = 8 * (KNOWN_MAX + 3)

    version: Annotated[int, 1, Between(1, VERSION)] = VERSION
    group: Annotated[bytes, 2] = b""
    own: Annotated[Generation | None, 3] = None
    known: Annotated[tuple[Generation, ...], 4, Length(0, KNOWN_MAX)] = ()
    superseded_by: Annotated[Generation | None, 5] = None

    @classmethod
    def load(cls, home: Home) -> Self:
        """Read the file, or return an empty set if there is none. Raises IdentityError."""
        path = home.generations_path
        if not path.exists():
            return cls()
        try:
            data = read_private(path, bytes_max=FILE_BYTES_MAX)
        except FileMissing:
            return cls()
        check_format(str(path), format_of(data), newest=VERSION)
        try:
            return cls.decode(data)
        except Malformed as failure:
            hint = f"{move_away(path)}; then: akshi-node backup --take-over"
            raise Malformed("generations", f"{path}: {failure}", hint=hint) from failure

    def save(self, home: Home) -> None:
        write_private(home.generations_path, self.encode())

    def within(self, group: bytes | None) -> Self:
        """Return an empty set if `group` is another group. Without a group, everything applies."""
        return self if group in (None, self.group) else type(self)(group=group or b"")

    def of(self, device: bytes) -> list[Generation]:
        """Return the current generations of `device`. More than one is a conflict."""
        every = (self.own, *self.known) if self.own else self.known
        return [generation for generation in every if generation.device == device]

    def ids_of(self, device: bytes) -> tuple[bytes, ...]:
        """Return the IDs of all generations of `device`, including superseded ones."""
        ids = (id for generation in self.of(device) for id in (*generation.earlier, generation.id))
        return tuple(dict.fromkeys(ids))

    def is_superseded(self, device: bytes, claimed: Generation | None) -> bool:
        """Return whether the machine that runs `device` as the generation `claimed` is replaced."""
        return any(generation.supersedes(claimed) for generation in self.of(device))

    @property
    def has_conflict(self) -> bool:
        """Whether this node's key has another generation, and neither lists the other."""
        return self.own is not None and len(self.of(self.own.device)) > 1

    def with_received(self, received: Generation, *, me: bytes) -> Self:
        """Add a verified generation from another node. Return `self` if it is already known."""
        if received.id in self.ids_of(received.device):
            return self
        known = (*(other for other in self.known if not received.supersedes(other)), received)
        changed = replace(self, known=known[-KNOWN_MAX:])
        own = self.own if self.own and self.own.device == me else None
        is_replaced = received.device == me and received.supersedes(own)
        return replace(changed, superseded_by=received) if is_replaced else changed

    def with_own(self, own: Generation) -> Self:
        """Put this node into service as `own`, which lists every known generation of its key."""
        others = tuple(other for other in self.known if other.device != own.device)
        return replace(self, own=own, known=others, superseded_by=None)


def known_generations(home: Home, device: bytes) -> tuple[bytes, ...]:
    """Return the IDs of all generations of the key `device` that `home` knows, running or not."""
    return Generations.load(home).ids_of(device)


def sign_generation(device: bytes, recovery: SigningKey, earlier: Iterable[bytes]) -> Generation:
    """Sign a new generation of `device` that supersedes those with the IDs `earlier`."""
    return Generation.sign(
        recovery,
        device=device,
        id=secrets.token_bytes(ID_BYTES),
        earlier=earlier,
        now_ms=wall_ms(),
    )


def begin_generation(
    home: Home, device: bytes, recovery: SigningKey, also_earlier: Iterable[bytes]
) -> None:
    """Put `home`, whose node must not be running, into service as a new generation of `device`.

    It supersedes `also_earlier` and every generation that the home knew.
    """
    stored = Generations.load(home)
    own = sign_generation(device, recovery, (*stored.ids_of(device), *also_earlier))
    stored.within(recovery.public_key).with_own(own).save(home)
