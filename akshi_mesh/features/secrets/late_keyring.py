"""Unlock the vault of a node that started before its user logged in and opened the keyring."""

from contextlib import suppress
from typing import Final

import trio

from akshi_mesh.errors import OperatorError
from akshi_mesh.features.secrets.known import KnownSecrets
from akshi_mesh.features.secrets.vault import KeyKind, Vault
from identity.errors import AkshiError
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal

RETRY: Final = Backoff(30.0, 900.0, jitter=0)  # a locked keyring may show a dialog at each attempt


async def unlock_later(
    known: KnownSecrets,
    reloaded: Signal,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Ask the keyring again after each pause or reload, until the vault is unlocked."""
    task_status.started()
    failures = 0
    while known.vault.locked and known.vault.kind is KeyKind.KEYRING:
        failures += 1
        with trio.move_on_after(RETRY.pause_s(failures)):
            await reloaded.wait()
        with suppress(AkshiError, OperatorError, OSError):  # `status` still reports the lock
            # A locked vault cannot change, so no write is lost by replacing it.
            known.vault = await trio.to_thread.run_sync(
                _reopen, known.vault, abandon_on_cancel=True
            )
            known.refresh()


def _reopen(vault: Vault) -> Vault:
    # The library looks for backends only once, and finds none before the session's bus is up.
    with suppress(ImportError, AttributeError, KeyError, RuntimeError):
        from keyring import backend, core

        backend.get_all_keyring.reset()
        core.init_backend()
    return vault.reopened()
