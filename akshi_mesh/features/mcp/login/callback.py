"""Send a person to the issuer's page, and wait for the address at which the browser ends.

The issuer sends the browser back to a loopback address (RFC 8252 §7.3). On this machine, we listen
there. On another machine that page does not load, and the person pastes its address.
"""

import os
import sys
import threading
import webbrowser
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import parse_qsl

import trio

from akshi_mesh.cli import output
from akshi_mesh.errors import Refused
from akshi_mesh.features.mcp.login.oauth import AskIssuer, LoginOptions, sign_in
from akshi_mesh.features.mcp.operations import LoginTarget, OAuthClient, OAuthTokens

LOGIN_S: Final = 600.0  # as long as an authorization code may live
REQUEST_S: Final = 5.0  # browsers open connections that they do not use
ADDRESS_BYTES_MAX: Final = 64 << 10
_HEAD: Final = b"HTTP/1.1 %s\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
_DONE: Final = _HEAD % b"200 OK" + b"You can close this page and return to the terminal.\n"
_UNKNOWN: Final = _HEAD % b"404 Not Found"
Offer = Callable[[str], bool]  # takes an address; returns True if the address ends this login


async def sign_in_by_browser(
    target: LoginTarget, options: LoginOptions, ask: AskIssuer, *, port: int, opens: bool
) -> tuple[OAuthClient, OAuthTokens]:
    """Sign in; `opens` allows to start a browser. Raises Refused."""
    try:
        (listener,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
    except OSError as failure:
        why = (failure.strerror or "not available").lower()
        raise Refused(f"port {port}: {why}", hint="choose another --port") from failure
    async with listener:
        origin = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        authorize = partial(_authorize, listener, origin, opens)
        return await sign_in(target, options, origin, authorize, ask)


async def _authorize(
    listener: trio.SocketListener, origin: str, opens: bool, page: str, state: str
) -> str:
    found: list[str] = []

    def offer(address: str) -> bool:
        is_ours = ("state", state) in parse_qsl(address.partition("?")[2].partition("#")[0])
        if is_ours:
            found.append(address)
            waiting.cancel()
        return is_ours

    output.note(f"open this page, and sign in: {page}")
    output.note("if the browser runs on another machine, its last page does not load:")
    output.note(f"paste the address of that page here; it begins with {origin}")
    has_screen = sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys()
    if opens and has_screen:  # some browsers return only when they are closed
        threading.Thread(target=webbrowser.open, args=(page,), daemon=True).start()
    with trio.move_on_after(LOGIN_S) as waiting:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_read_pasted, offer)
            while True:
                nursery.start_soon(_answer_browser, await listener.accept(), origin, offer)
    if not found:
        raise Refused(f"no login: nobody signed in within {output.duration(LOGIN_S)}")
    return found[0]


async def _answer_browser(stream: trio.SocketStream, origin: str, offer: Offer) -> None:
    async with stream:
        with trio.move_on_after(REQUEST_S), suppress(trio.BrokenResourceError):
            head = b""
            while b"\r\n\r\n" not in head and len(head) < ADDRESS_BYTES_MAX:
                if not (piece := await stream.receive_some()):
                    return
                head += piece
            target = head.decode("latin-1").partition(" ")[2].partition(" ")[0]
            with trio.move_on_after(REQUEST_S, shield=True):
                await stream.send_all(_DONE if offer(origin + target) else _UNKNOWN)


async def _read_pasted(offer: Offer) -> None:
    """Offer each line of stdin. At its end, only a browser on this machine can end the login."""
    rest = b""
    while True:
        try:  # without Python's buffer, whose lock a waiting thread would hold at the exit
            piece = await trio.to_thread.run_sync(
                os.read, sys.stdin.fileno(), ADDRESS_BYTES_MAX, abandon_on_cancel=True
            )
        except (OSError, ValueError):
            return
        *lines, rest = (rest[-ADDRESS_BYTES_MAX:] + (piece or b"\n")).split(b"\n")
        for line in lines:
            address = line.decode(errors="replace").strip("\ufeff \t\r'\"<>")
            if address and not offer(address):
                output.note("this address is not from this login: paste the whole last address")
        if not piece:
            return
