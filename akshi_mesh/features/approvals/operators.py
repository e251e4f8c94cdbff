"""Find who may answer the questions of this node: its operators, and the owner's own devices."""

from collections.abc import Iterator

from akshi_mesh.config.model import ApprovalConfig
from akshi_mesh.context.trusted_nodes import TrustedNodes
from identity.keys import Did
from identity.trust import TrustStore


class Operators:
    """The other nodes that may answer. Only a valid entry in the trust file counts."""

    def __init__(self, trust: TrustedNodes, config: ApprovalConfig) -> None:
        self.config = config
        self._trust = trust
        self._devices_of: tuple[TrustStore | None, list[bytes]] = None, []

    def all(self) -> list[bytes]:
        """Return the public keys of all who may answer now."""
        keys = dict.fromkeys((*self._configured(), *self._devices()))
        return [key for key in keys if self._trust.has_entry(key)]

    def is_own_device(self, key: bytes) -> bool:
        return key in self._devices() and self._trust.has_entry(key)

    def votes_as_owner(self, key: bytes) -> bool:
        """Return True for an own device to which the configuration gives no vote of its own."""
        return self.is_own_device(key) and key not in self._configured()

    def warnings(self) -> Iterator[str]:
        """Yield a line for each name in the configuration that no trusted node has."""
        for one in self.config.operators:
            if isinstance(one, str) and self._trust.store.by_petname(one) is None:
                yield f"[approval] operators: no trusted node is named {one!r}"

    def _configured(self) -> Iterator[bytes]:
        for one in self.config.operators:
            found = one if isinstance(one, Did) else self._trust.store.by_petname(one)
            if found is not None:
                yield found.public_key

    def _devices(self) -> list[bytes]:
        store = self._trust.store
        if self._devices_of[0] is not store:  # a store can have thousands of entries
            self._devices_of = store, store.own_devices()
        return self._devices_of[1]
