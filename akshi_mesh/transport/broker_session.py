"""Publish, subscribe and make requests on a single broker connection.

Replies arrive on ``akshi.inbox.ME.RANDOM.NUMBER``. The broker is untrusted: it can forge, drop or
replay any message.
"""

import itertools
import re
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, Self

import trio

from akshi_mesh.transport.circuit import (
    DENIED,
    LINKS,
    NAME_BYTES,
    BrokerConnection,
    BrokerMessage,
)

REQUEST_S: Final = 5.0
SLOW_S: Final = 1.0  # a ping that takes longer is waiting behind data
NO_ANSWER: Final = 408
# nats-server disconnects on a longer line, and a space would inject another argument.
_SUBJECT: Final = re.compile(r"[!-~]{1,1024}")

BrokerHandler = Callable[[BrokerMessage], None]


@dataclass(slots=True)
class _Request:
    subject: str  # lowercased, to match permission errors
    answer: BrokerMessage
    ended: trio.Event = field(default_factory=trio.Event)


class BrokerSession:
    """A connection to a NATS broker. Once it closes, nothing is sent and requests fail.

    `me` is this node's `subject_name`.
    """

    def __init__(
        self, connection: BrokerConnection, me: str, is_metered: Callable[[], bool] = lambda: False
    ) -> None:
        self.is_metered = is_metered
        self.url = connection.url
        self.payload_bytes_max = connection.payload_bytes_max
        self.on_denied: list[Callable[[str], None]] = []  # called with the lowercased subject
        self._connection = connection
        self._me = me
        self._numbers = itertools.count(LINKS + 1)
        self._handlers: dict[int, BrokerHandler] = {}
        self._inbox = ""  # subscribed at the first request
        self._requests: dict[str, _Request] = {}  # by reply subject
        self._scopes: list[trio.CancelScope] = []
        self._is_over = False

    def publish(self, subject: str, data: bytes, reply: str = "") -> bool:
        """Queue a message. Return False if it is too large or a subject is invalid."""
        fits = len(data) <= self.payload_bytes_max and all(
            _SUBJECT.fullmatch(name) for name in (subject, reply or subject)
        )
        if fits:
            self._connection.publish(subject, data, reply)
        return fits

    def subscribe(
        self, subject: str, handler: BrokerHandler, *, queue: str = ""
    ) -> Callable[[], None]:
        """Pass messages on `subject` to `handler`, and return a function that unsubscribes.

        `handler` runs in the task that reads the connection, so it must be fast and must not raise.
        Within a `queue` group, only one subscriber gets each message.
        """
        assert _SUBJECT.fullmatch(subject + queue), "callers check the names in their subjects"
        number = next(self._numbers)
        self._handlers[number] = handler
        self._connection.subscribe(number, subject, queue)

        def unsubscribe() -> None:
            if self._handlers.pop(number, None) is not None:
                self._connection.unsubscribe(number)

        return unsubscribe

    def new_inbox(self) -> str:
        """Return a new, unique NATS subject on which to receive replies."""
        return f"akshi.inbox.{self._me}.{secrets.token_hex(NAME_BYTES)}"

    async def request(
        self, subject: str, data: bytes = b"", *, within_s: float = REQUEST_S
    ) -> BrokerMessage:
        """Publish a request on the NATS `subject`, and return the first reply.

        Failures are reported in the result's `status`: ABSENT if there are no subscribers, DENIED
        if the credentials do not allow `subject`, and NO_ANSWER if no reply arrived within
        `within_s` seconds or the request could not be sent. A real reply has status 0.
        """
        if not self._inbox:
            self._inbox = self.new_inbox()
            self.subscribe(f"{self._inbox}.*", self._answered)
        back = f"{self._inbox}.{next(self._numbers)}"
        request = _Request(subject.lower(), BrokerMessage(back, b"", NO_ANSWER))
        self._requests[back] = request
        try:
            is_sent = not self._is_over and self.publish(subject, data, back)
            if is_sent:
                await self.wait(request.ended.wait, within_s=within_s)
            else:
                await trio.lowlevel.checkpoint()
        finally:
            del self._requests[back]
        return request.answer

    async def wait[ResultT](
        self, receive: Callable[[], Awaitable[ResultT]], *, within_s: float
    ) -> ResultT | None:
        """Return the result of `receive`, or None if the broker has not answered in `within_s`.

        The time that messages spend on a slow link does not count. `receive` may be canceled and
        called again.
        """
        began = trio.current_time()
        with trio.move_on_after(within_s):
            return await receive()
        if self._connection.lag_s < SLOW_S:
            return None
        while True:
            # JetStream can answer a request later than the pings that were queued behind it, so the
            # broker gets a whole timeout after it has read the request.
            has_crossed = trio.current_time() >= began + within_s + self._connection.lag_s
            with trio.move_on_after(max(within_s, SLOW_S)):
                return await receive()
            if has_crossed:
                return None

    async def run(self, service: Callable[[Self], Awaitable[None]]) -> None:
        """Run `service` until it returns or the connection ends."""
        if not self._is_over:
            with trio.CancelScope() as scope:
                self._scopes.append(scope)
                await service(self)

    def take(self, delivery: BrokerMessage) -> None:
        """Pass a broker message to its subscription's handler.

        A permission error instead fails the pending requests that it affects.
        """
        if handler := self._handlers.get(delivery.subscription):
            handler(delivery)
        elif delivery.status == DENIED:
            for tell in self.on_denied:
                tell(delivery.subject)
            is_inbox = delivery.subject == f"{self._inbox}.*".lower()
            for request in self._requests.values():
                if is_inbox or request.subject == delivery.subject:
                    request.answer = delivery
                    request.ended.set()

    def end(self) -> None:
        """Cancel all calls of `run` and fail pending requests, after the broker disconnects."""
        self._is_over = True
        for scope in self._scopes:
            scope.cancel()
        for request in self._requests.values():
            request.ended.set()

    def _answered(self, delivery: BrokerMessage) -> None:
        request = self._requests.get(delivery.subject)
        if request is not None and not request.ended.is_set():
            request.answer = delivery
            request.ended.set()
