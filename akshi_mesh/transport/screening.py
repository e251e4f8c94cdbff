"""Read a peer's HELLO before its connection replaces a link or carries any other message.

Spec: docs/spec/generations.md §2.
"""

from collections.abc import Callable
from dataclasses import dataclass

import trio

from akshi_mesh.transport.base import Messages
from akshi_mesh.transport.farewell import FAREWELL_S
from akshi_mesh.transport.link import Link


@dataclass(frozen=True, slots=True)
class HelloVerdict:
    """Why a HELLO is refused, or an empty string, and what a refused peer is told."""

    why_not: str
    last_messages: Messages = ()


@dataclass(frozen=True, slots=True)
class HelloScreen:
    """The check of one peer's connections.

    Attributes:
        hello: returns this node's HELLO. It is sent first, since the peer may be waiting too.
        judge: takes the peer's HELLO.
    """

    hello: Callable[[], bytes]
    judge: Callable[[bytes], HelloVerdict]


async def screen_link(link: Link, screen: HelloScreen, objection: Callable[[], str]) -> str | None:
    """Return None if `link` may be run. Otherwise, end it and return why.

    `objection` returns any other reason to refuse a peer whose HELLO has passed.
    """
    hello = await link.exchange_hellos(screen.hello())
    if hello is None:
        return await link.run()
    verdict = screen.judge(hello)
    why = verdict.why_not or objection()
    if not why:
        return None
    for message in verdict.last_messages:
        link.send(*message, has_more=True)
    if not verdict.last_messages:
        link.close(why)
    with trio.move_on_after(FAREWELL_S):
        await link.run()
    return why
