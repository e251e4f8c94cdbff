"""Determines who may answer approval requests: configured operators and the owner's devices."""

from collections.abc import Iterator

from akshi_mesh.config.model import ApprovalConfig
from akshi_mesh.context.trusted_nodes import TrustedNodes
from identity.keys import Did
from identity.trust import TrustStore


class Operators:
    """The other nodes that may vote on this node's approval requests.

    These are the configured operators and the owner's other devices, for as long as they are
    trusted.
    """

    def __init__(self, trust: TrustedNodes, config: ApprovalConfig) -> None:
        self.config = config
        self._trust = trust
        self._devices_of: tuple[TrustStore | None, list[bytes]] = None, []

    def all(self) -> list[bytes]:
        """Return the public keys of the configured operators and the owner's other devices.

        Nodes that are no longer trusted are omitted.
        """
        keys = dict.fromkeys((*self._configured(), *self._devices()))
        return [key for key in keys if self._trust.has_entry(key)]

    def is_own_device(self, key: bytes) -> bool:
        return key in self._devices() and self._trust.has_entry(key)

    def votes_as_owner(self, key: bytes) -> bool:
        """Return whether an approval vote from the node `key` counts as the owner's own vote.

        This is true for the owner's other devices, except those that are configured as operators.
        """
        return self.is_own_device(key) and key not in self._configured()

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each configured operator name that matches no trusted node."""
        for operator in self.config.operators:
            if isinstance(operator, str) and self._trust.store.by_petname(operator) is None:
                yield f"[approval] operators: no trusted node is named {operator!r}"

    def _configured(self) -> Iterator[bytes]:
        for operator in self.config.operators:
            found = (
                operator if isinstance(operator, Did) else self._trust.store.by_petname(operator)
            )
            if found is not None:
                yield found.public_key

    def _devices(self) -> list[bytes]:
        store = self._trust.store
        # cached, because a store can have thousands of entries
        if self._devices_of[0] is not store:
            self._devices_of = store, store.own_devices()
        return self._devices_of[1]
