"""Move the bytes of one connection between a driver and a server, without changing them.

Each direction holds one chunk, and reads the next only when that one has been written. A slow
reader therefore slows the other end through TCP, and memory stays flat whatever the result's size.

A direction pays for its event loop time between its read and its write. After the write, the answer
would often be ready, so the loop would look busy, and the pause would delay the next query.

The pipe reads only the messages' headers (`exchange.py`). They tell whether the node can add an
error message, whether a statement may have been left without an answer, and whether a transaction
is open when a step ends.

Between tasks, the server's bytes wait, but its close must not: a pool would hand the dead
connection to the next task. A server says why it closes, so the close is behind an error message.
If nothing else is waiting, the pipe replaces that message with its own, and closes at once.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from sandbox.pacing.race import result_unless
from sandbox.pacing.rate import settle
from sandbox.postgres.messages import FAREWELL_KINDS, error_response, farewell_code
from sandbox.runtimes.native.loopback.postgres.exchange import DatabaseExchange
from sandbox.runtimes.postgres_port import DatabaseTraffic

CHUNK_BYTES: Final = 128 << 10  # decrypting and copying this takes about 0.2 ms
_TERMINATE: Final = b"X\0\0\0\4"
_FAREWELL_BYTES_MAX: Final = 2_000  # PostgreSQL's longest has about 500
SERVER_CLOSED: Final = "the server closed the connection"

# Waits until bytes may pass, and returns where to count them. It is told if they go to the server.
Admit = Callable[[bool], Awaitable[Sequence[DatabaseTraffic]]]


@dataclass(eq=False, repr=False)
class DatabasePipe:
    """Relays a connection whose login has finished.

    Attributes:
        has_quit: The driver said goodbye after the server had answered everything.
        on_abort: Closes the connection, which rolls back its transaction.
        is_between_messages: The driver has not been left with part of a message.
    """

    driver: trio.abc.Stream
    server: trio.abc.Stream
    admit: Admit
    on_abort: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self.has_quit = False
        self.is_between_messages = True
        self.has_server_closed = False
        self._exchange = DatabaseExchange()
        self._unanswered: Sequence[DatabaseTraffic] = ()  # of the tasks that may await an answer
        self._busy_for: Sequence[DatabaseTraffic] = ()  # likewise, or may have a transaction open

    async def run(self) -> None:
        """Relay until either end closes. An error from `admit` is raised in an exception group."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_until_closed, self._to_server, nursery.cancel_scope)
                nursery.start_soon(_until_closed, self._to_driver, nursery.cancel_scope)
        finally:
            self._count_end()

    def abort(self) -> None:
        """End the connection, and let its tasks see the consequences at once."""
        self._count_end()
        self.on_abort()

    def _count_end(self) -> None:
        for traffic in self._unanswered:
            traffic.cuts += 1
        self._unanswered = ()
        self._rest()

    def _rest(self) -> None:
        for traffic in self._busy_for:
            traffic.busy.discard(self.abort)
        self._busy_for = ()

    def _release_if_answered(self) -> None:
        if not self._exchange.is_unanswered:
            self._unanswered = ()
        if not self._exchange.is_busy:
            self._rest()

    async def _to_server(self) -> None:
        while data := await self.driver.receive_some(CHUNK_BYTES):
            await settle()
            # A driver often closes as its task ends. That must not wait for the next task.
            if data == _TERMINATE and not self._unanswered:
                self.has_quit = True
                await self.server.send_all(data)
                return
            admitted = await self.admit(True)
            self._rest()  # the process may have other tasks by now
            self._unanswered = self._busy_for = admitted
            for traffic in admitted:
                traffic.busy.add(self.abort)
                traffic.sent_bytes += len(data)
            self._exchange.note_sent(data)
            self._release_if_answered()
            await self.server.send_all(data)

    async def _to_driver(self) -> None:
        while data := await self._from_server():
            await settle()
            if data.startswith(FAREWELL_KINDS) and len(data) < _FAREWELL_BYTES_MAX:
                data = bytearray(data)
                if await self._closes_unadmitted(data):
                    break
            for traffic in await self.admit(False):
                traffic.received_bytes += len(data)
            self._exchange.note_received(data)
            self._release_if_answered()
            self.is_between_messages = False
            await self.driver.send_all(data)
            self.is_between_messages = self._exchange.is_server_between_messages
        self.has_server_closed = True

    async def _closes_unadmitted(self, held: bytearray) -> bool:
        """Wait for an admission, unless the server closes first with nothing but a farewell.

        The bytes that arrive in the meantime are added to `held`.
        """

        async def wait_closed() -> None:
            while len(held) < _FAREWELL_BYTES_MAX:
                more = await self._from_server(_FAREWELL_BYTES_MAX)
                if not more and farewell_code(bytes(held)):
                    return
                if not more:
                    break
                held.extend(more)
            await trio.sleep_forever()

        if await result_unless(partial(self.admit, False), wait_closed) is not None:
            return False
        # The server's text could quote a row, so only its code passes.
        if self.is_between_messages and (code := farewell_code(bytes(held))):
            await self.driver.send_all(error_response(SERVER_CLOSED, code))
        return True

    async def _from_server(self, max_bytes: int = CHUNK_BYTES) -> bytes | bytearray:
        try:
            return await self.server.receive_some(max_bytes)
        except trio.BrokenResourceError:
            return b""


async def _until_closed(direction: Callable[[], Awaitable[None]], both: trio.CancelScope) -> None:
    with suppress(trio.BrokenResourceError):
        await direction()
    both.cancel()
