"""Run the listener for peers, and move it to another address while the node runs."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import AddressMissing
from identity.errors import AkshiError

log = structlog.get_logger()

POLL_S: Final = 1.0  # a retry only costs a bind, or a DNS lookup


class PeerListener:
    """Runs the server function `listen(address, task_status=...)` in `nursery`."""

    def __init__(self, nursery: trio.Nursery, listen: Callable[..., Awaitable[NoReturn]]) -> None:
        self._nursery = nursery
        self._listen = listen
        self._scope = trio.CancelScope()
        self._stopped = trio.Event()
        self._bound: Address | None = None

    async def start(self, address: Address, *, may_come_late: bool = False) -> Address:
        """Listen on `address`, and return the bound address. Raises AkshiError.

        With `may_come_late`, an address that this machine does not have yet is retried.
        """
        serve = partial(self._listen, address)
        late = partial(_listen_when_available, serve, address)
        bound: Address = await self._nursery.start(self._run, late if may_come_late else serve)
        self._bound = bound
        return bound

    async def move(self, address: Address) -> Address:
        """Listen on `address` instead, and return the bound address.

        The old socket closes first, because both may need the same port. The connections that it
        accepted close with it, and are dialed again.

        Raises:
            AkshiError: `address` cannot be used. The old address is used again.
        """
        assert self._bound is not None, "only a started listener moves"
        with trio.CancelScope(shield=True):
            self._scope.cancel()
            await self._stopped.wait()
            try:
                bound = await self.start(address)
            except AkshiError:
                await self.start(self._bound)
                raise
        return bound

    async def _run(
        self,
        serve: Callable[..., Awaitable[None]],
        *,
        task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        stopped = self._stopped = trio.Event()
        try:
            with trio.CancelScope() as self._scope:
                await serve(task_status=task_status)
        finally:
            stopped.set()


async def _listen_when_available(
    listen: Callable[..., Awaitable[NoReturn]],
    address: Address,
    *,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run the server function `listen` until cancelled, waiting for `address` if necessary.

    If the address is not assigned to this machine yet, this calls `task_status.started` anyway and
    keeps retrying in the background.

    Raises:
        AkshiError: The first attempt failed for another reason, such as the port being in use.
    """
    async with trio.open_nursery() as nursery:
        try:
            task_status.started(await nursery.start(listen))
        except AddressMissing as missing:
            why = str(missing)
        else:
            return
        log.warning("address.awaited", address=str(address), why=why)
        task_status.started(address)
        while True:
            await trio.sleep(POLL_S)
            try:
                bound = await nursery.start(listen)
            except AkshiError as failure:
                if str(failure) != why:
                    why = str(failure)
                    log.warning("address.awaited", address=str(address), why=why)
            else:
                log.info("address.found", address=str(bound))
                return
