"""Open streams to peers, and pass their streams to the services that features register.

    node.links.streams.serve("echo", handle=echo, check=require_own_device)

    async with await node.links.streams.open(peer, "echo") as stream:
        await stream.send_all(b"hello")

To connect a stream to a socket, use `splice`.
"""

import secrets
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from akshi_mesh.transport.errors import BUG, MalformedRecord
from akshi_mesh.transport.streams import frames
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.frames import StreamFrame
from akshi_mesh.transport.streams.quota import StreamQuota
from akshi_mesh.transport.streams.stream import LinkStream, LinkStreams
from akshi_mesh.transport.wire import STREAM
from identity.errors import AkshiError

REACH_S: Final = 5.0  # enough to try the direct addresses and then a relay or broker
WAITING_MAX: Final = 1_024  # bounds the refusals held for a peer that does not read them


@dataclass(frozen=True, slots=True)
class _Service:
    handle: Callable[[LinkStream], Awaitable[None]]
    check: Callable[[LinkStream], object]


@dataclass(eq=False, repr=False, kw_only=True)
class Multiplexer:
    """Opens and accepts byte streams, which share the node's existing connections to peers."""

    send: Callable[[bytes, int, bytes], bool]  # queues a message; returns False if the link is full
    reach: Callable[[bytes], Awaitable[None]]  # connects to a peer, or raises an AkshiError
    start: Callable[[Callable[[], Awaitable[None]]], None]  # runs a function in the background
    sponsor_of: Callable[[bytes], bytes]  # returns the key whose quota a peer counts against
    on_bug: Callable[[bytes, Exception], None]  # reports an unexpected exception from a service

    def __post_init__(self) -> None:
        self._services: dict[str, _Service] = {}
        self._links: dict[bytes, LinkStreams] = {}
        self._served: dict[LinkStream, _Service] = {}
        self._quota = StreamQuota()

    def serve(
        self,
        service: str,
        *,
        handle: Callable[[LinkStream], Awaitable[None]],
        check: Callable[[LinkStream], object],
    ) -> None:
        """Accept streams for `service`.

        Either callback ends the stream by raising `StreamRefused`, whose message the peer receives.

        Args:
            service: the name that peers pass to `open`.
            handle: serves one stream, and is cancelled if the stream fails. When it returns, the
                stream gets an EOF and is closed.
            check: raises unless the peer is permitted to have the stream. It runs before `handle`,
                after each change of trust or configuration, and every second, so keep it cheap.
        """
        assert service not in self._services, f"{service} is already registered"
        self._services[service] = _Service(handle, check)

    async def open(
        self,
        peer: bytes,
        service: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        timeout_s: float = REACH_S,
    ) -> LinkStream:
        """Open a stream, connecting to `peer` first if necessary. The caller must close it.

        This does not wait for the peer to accept. A later read or write raises its refusal.

        Raises:
            StreamRefused: the peer is unreachable, or too many streams are open. The
                message does not name the peer.
        """
        request = {**(arguments or {}), "service": service}
        frames.pack_request(request)  # fail here if it is too long
        link = await self._connect(peer, timeout_s)
        stream_id = secrets.token_bytes(frames.ID_BYTES)
        stream = self._add(link, stream_id, request, is_incoming=False)
        link.schedule(stream_id, stream)
        return stream

    def recheck(self) -> None:
        """Recheck the permissions of all incoming streams, and abort any no longer allowed."""
        for stream, service in list(self._served.items()):
            if stream.failure is None:
                self._check(stream, service)

    def has_streams(self, peer: bytes) -> bool:
        link = self._links.get(peer)
        return link is not None and bool(link.streams)

    async def _connect(self, peer: bytes, timeout_s: float) -> LinkStreams:
        """Connect to `peer`, and return its stream table."""
        with trio.move_on_after(timeout_s):
            try:
                await self.reach(peer)
            except AkshiError as failure:
                reason = f"the node is offline or unreachable: {failure}"
                raise StreamRefused(reason, hint=failure.hint) from failure
            return self._links[peer]
        raise StreamRefused(f"the node is offline or unreachable: no response in {timeout_s:g} s")

    def _add(
        self, link: LinkStreams, stream_id: bytes, request: Mapping[str, Any], *, is_incoming: bool
    ) -> LinkStream:
        slot = self._quota.admit(self.sponsor_of(link.peer), is_incoming=is_incoming)
        stream = link.streams[stream_id] = LinkStream(link, stream_id, request, self._quota, slot)
        return stream

    # --- link events ------------------------------------------------------------------------------

    def link_up(self, peer: bytes) -> None:
        self.link_down(peer, "a newer link replaced it")
        self._links[peer] = LinkStreams(peer, partial(self.send, peer, STREAM))

    def link_room(self, peer: bytes) -> None:
        if link := self._links.get(peer):
            link.flush()

    def link_down(self, peer: bytes, why: str) -> None:
        if link := self._links.pop(peer, None):
            for stream in list(link.streams.values()):
                stream.fail(f"the link was lost ({why})")

    def handle_message(self, peer: bytes, body: bytes) -> None:
        """Handle a stream frame from `peer`.

        Raises MalformedRecord on a protocol violation, after which the caller must close the link.
        """
        link = self._links[peer]
        kind, stream_id, payload = frames.unpack_frame(body)
        if stream := link.streams.get(stream_id):
            stream.handle_frame(kind, payload)
        elif kind == StreamFrame.OPEN:
            if len(link.waiting) >= WAITING_MAX:
                raise MalformedRecord("the peer opens streams faster than it reads the responses")
            try:
                self._accept(link, stream_id, frames.unpack_request(payload))
            except StreamRefused as refusal:
                reason = frames.pack_reason(str(refusal))
                link.schedule(stream_id, frames.pack_frame(StreamFrame.REFUSE, stream_id, reason))

    def _accept(self, link: LinkStreams, stream_id: bytes, request: Mapping[str, Any]) -> None:
        service = self._services.get(request["service"])
        if service is None:
            raise StreamRefused("the node does not offer this service")
        stream = self._add(link, stream_id, request, is_incoming=True)
        self._check(stream, service)
        if stream.failure is None:
            self._served[stream] = service
            self.start(partial(self._run_handler, stream, service))
        else:
            stream.close()

    def _check(self, stream: LinkStream, service: _Service) -> None:
        try:
            service.check(stream)
        except Exception as failure:
            self._reset(stream, failure)

    async def _run_handler(self, stream: LinkStream, service: _Service) -> None:
        try:
            with stream.scope:
                await trio.lowlevel.checkpoint_if_cancelled()
                await service.handle(stream)
                await stream.send_eof()
        except Exception as failure:
            self._reset(stream, failure)
        finally:
            del self._served[stream]
            stream.close()

    def _reset(self, stream: LinkStream, failure: Exception) -> None:
        """Abort a stream whose handler or permission check raised `failure`.

        An unexpected exception is reported as a bug, and its message is not sent to the peer.
        """
        if isinstance(failure, ExceptionGroup):
            for inner in failure.exceptions:
                self._reset(stream, inner)
        elif isinstance(failure, StreamReset):
            stream.reset(str(failure))
        else:
            stream.reset(BUG)
            self.on_bug(stream.peer, failure)
