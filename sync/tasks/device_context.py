"""Context IDs that refer to a conversation started on another of the owner's devices.

See docs/spec/tasks.md, "Conversations of own devices".
"""

from typing import Final, NamedTuple, Self

from identity.errors import Malformed
from identity.keys import Did

_PREFIX: Final = "device:"
_DID_PREFIX: Final = "did:key:"


class DeviceContext(NamedTuple):
    """Identifies the conversation `name` that the owner started on the node `device`."""

    device: bytes
    name: str

    @classmethod
    def parse(cls, context_id: str | None) -> Self | None:
        """Parse a `device:KEY/NAME` context ID. Return None for any other ID.

        >>> DeviceContext.parse("laptop/fix"), DeviceContext.parse("device:laptop/fix")
        (None, None)
        """
        if context_id is None or not context_id.startswith(_PREFIX):
            return None
        key, _, name = context_id.removeprefix(_PREFIX).partition("/")
        try:
            found = cls(Did.parse(_DID_PREFIX + key).public_key, name)
        except Malformed:
            return None
        return found if name and str(found) == context_id else None

    def __str__(self) -> str:
        return f"{_PREFIX}{str(Did(self.device)).removeprefix(_DID_PREFIX)}/{self.name}"

    def at(self, node: bytes) -> str:
        """Return the context id that `node` uses for the conversation."""
        return self.name if node == self.device else str(self)
