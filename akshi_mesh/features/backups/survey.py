"""Ask the owner's other devices which copies they hold. Spec: docs/spec/copies.md §6."""

import struct
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.features.backups import sealed, store
from akshi_mesh.features.backups.operations import RemoteCopies
from akshi_mesh.features.backups.stream_io import receive_exactly
from akshi_mesh.process.home import Home
from akshi_mesh.transport.streams.errors import StreamRefused
from akshi_mesh.transport.streams.stream import LinkStream
from identity.device_records import TIME_MS_MAX
from identity.errors import AkshiError, IdentityError
from identity.keys import Did

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

SERVICE: Final = "held-copies"
TIMEOUT_S: Final = 10.0  # the owner is waiting at a terminal
_TIMES: Final = struct.Struct(">QQ")


async def ask_devices(node: NodeContext, device: bytes) -> list[RemoteCopies]:
    """Return what each member of the group, other than this node and `device`, holds of it."""
    group = await trio.to_thread.run_sync(node.home_hooks.devices.stored_group, node.home)
    peers = [key for key in group.members if key not in (node.me, device)]
    answers = {peer: RemoteCopies(group.name_of(peer)) for peer in peers}

    async def ask(peer: bytes) -> None:
        with suppress(AkshiError), trio.move_on_after(TIMEOUT_S):
            request = {"device": str(Did(device))}
            async with await node.links.streams.open(peer, SERVICE, request) as stream:
                times = _TIMES.unpack(await receive_exactly(stream, _TIMES.size))
                if max(times) <= TIME_MS_MAX:
                    answers[peer] = RemoteCopies(group.name_of(peer), True, *times)

    async with trio.open_nursery() as nursery:
        for peer in peers:
            if peer in node.router.is_linked:
                nursery.start_soon(ask, peer)
    return list(answers.values())


def attach(node: NodeContext) -> None:
    """Answer the owner's other devices, with one thread for all of them."""
    answer = partial(_answer, node.home, trio.CapacityLimiter(1))
    node.links.streams.serve(SERVICE, handle=answer, check=partial(_check, node))


def _check(node: NodeContext, stream: LinkStream) -> None:
    if not node.devices.role_of(stream.peer):
        raise StreamRefused("it lists its copies only for the devices of its group")


async def _answer(home: Home, thread: trio.CapacityLimiter, stream: LinkStream) -> None:
    try:
        device = Did.parse(str(stream.request.get("device"))).public_key
    except IdentityError:
        raise StreamRefused("the device's DID is malformed") from None
    with trio.move_on_after(TIMEOUT_S):
        times = await trio.to_thread.run_sync(newest_times, home, device, limiter=thread)
        await stream.send_all(_TIMES.pack(*times))


def newest_times(home: Home, device: bytes) -> tuple[int, int]:
    """Return when the newest held copy and the newest complete one were made, or 0. This blocks."""
    newest_ms = 0
    for copy in store.held_copies(home, device):
        label = copy.label
        with suppress(OSError):  # it may have just expired
            files = copy.files()
            if files and not label.is_damaged:
                made_ms, _ = sealed.read_header(files[-1])
                newest_ms = newest_ms or made_ms
                if label.is_complete:
                    return newest_ms, made_ms
    return newest_ms, 0
