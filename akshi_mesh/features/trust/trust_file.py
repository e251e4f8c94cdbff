"""Save changes to the trust file, and tell the rest of the node about them."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from akshi_mesh.process.disk_reserve import DiskReserve
from identity.errors import KeyFileError
from identity.files import SECURITY, load_trust, save_trust
from identity.trust import TrustStore
from sync.errors import StorageUnavailable, StoreFull, StoreReadOnly, store_error

Listener = Callable[[TrustStore, TrustStore], None]  # takes the old and the new store


class TrustFile:
    """A node's trust store. Except in `revoke`, a change takes effect only once it is on disk."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._store = load_trust(home)
        self._listeners: list[Listener] = []
        self._checks: list[Listener] = []
        self._before_write: list[Listener] = []
        self.reserve: DiskReserve | None = None  # space to save a change on a full disk

    @property
    def store(self) -> TrustStore:
        return self._store

    @property
    def folder(self) -> Path:
        """The folder that has the trust file."""
        return self._home / SECURITY

    def listen(self, listener: Listener) -> None:
        """Register `listener` to be called after each change has taken effect."""
        self._listeners.append(listener)

    def before_write(self, listener: Listener) -> None:
        """Register `listener` to be called before each change is written. It may raise to abort."""
        self._before_write.append(listener)

    def add_check(self, check: Listener) -> None:
        """Register `check`, which has no side effects and raises to refuse a change.

        Checks run before the `before_write` listeners, which may write to the audit log.
        """
        self._checks.append(check)

    def check(self, store: TrustStore) -> None:
        """Run the registered checks on `store` without saving it. Raises if one refuses it."""
        for check in self._checks:
            check(self._store, store)

    def replace(self, store: TrustStore) -> None:
        """Durably replace the trust store, then notify the listeners.

        Raises:
            StoreFull, StoreReadOnly, StoreUnreadable: the write failed, and nothing was changed.
            Exception: whatever a check or a `before_write` listener raises.
        """
        if store == self._store:
            return
        before = self._store
        self.check(store)
        for listener in self._before_write:
            listener(before, store)
        try:
            self._save(store)
        except StoreFull:
            if self.reserve is None:
                raise
            with self.reserve.lent():
                self._save(store)
        self._apply(store)

    def _apply(self, store: TrustStore) -> None:
        before = self._store
        self._store = store
        for listener in self._listeners:
            listener(before, store)

    def _save(self, store: TrustStore) -> None:
        try:
            save_trust(self._home, store)
        except KeyFileError as failure:
            # Convert the error: an identity error would be blamed on the peer that sent the
            # revocation.
            raise StoreReadOnly(str(self._home), str(failure)) from failure
        except OSError as failure:
            raise store_error(str(self._home), failure) from failure

    def set_revoked_strangers(self, keys: frozenset[bytes]) -> None:
        """Reject `keys` from now on. None of them has any permission, so no listener is called."""
        self._store = replace(self._store, revoked_strangers=keys)

    def revoke(self, public_key: bytes) -> bool:
        """Apply a verified key revocation. Return False if it was already known.

        Raises:
            StorageUnavailable: the write failed; the revocation applies until this process exits.
        """
        if public_key in self._store.revoked:
            return False
        after = self._store.revoke(public_key)
        try:
            self.replace(after)
        except StorageUnavailable:
            self._apply(after)
            raise
        return True
