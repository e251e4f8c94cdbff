"""Read a peer's HELLO before its connection replaces a link or carries any other message.

Spec: docs/spec/handshake.md §5.2, and docs/spec/generations.md §2.
"""

from collections.abc import Callable
from dataclasses import dataclass

import trio

from akshi_mesh.transport.base import Messages
from akshi_mesh.transport.farewell import FAREWELL_S
from akshi_mesh.transport.link import Link


@dataclass(frozen=True, slots=True)
class HelloVerdict:
    """The result of checking a peer's HELLO."""

    refusal: str | None  # why the peer is refused, or None if it is accepted
    last_messages: Messages = ()  # sent to a refused peer before the link closes


@dataclass(frozen=True, slots=True)
class HelloScreen:
    """The check that each new connection from or to one peer must pass."""

    # Returns this node's HELLO. It is sent first, because the peer may be screening this node too.
    hello: Callable[[], bytes]
    judge: Callable[[bytes], HelloVerdict]  # checks the peer's HELLO
    # Gets the sync messages of a connection that has ended without a HELLO (`farewell.py`).
    on_farewell: Callable[[Messages], None] = lambda _messages: None


async def screen_link(
    link: Link, screen: HelloScreen, other_refusal: Callable[[], str | None]
) -> str | None:
    """Return None if `link` may be run. Otherwise, end it and return why.

    `other_refusal` returns any reason to refuse the peer that does not depend on its HELLO.
    """
    hello = await link.exchange_hellos(screen.hello())
    if hello is None:
        if (farewell := link.undelivered_sync()) and not other_refusal():
            screen.on_farewell(farewell)
        return await link.run()  # the link has ended, so this only closes it and returns why
    verdict = screen.judge(hello)
    why = verdict.refusal or other_refusal()
    if not why:
        return None
    if verdict.last_messages:
        for message_type, body in verdict.last_messages:
            link.send(message_type, body, has_more=True)
    else:
        link.close(why)
    # Running the link sends the last messages, or the reason for closing it.
    with trio.move_on_after(FAREWELL_S):
        await link.run()
    return why
