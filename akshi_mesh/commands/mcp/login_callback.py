"""Send the user to the authorization page, and wait for the redirect URL.

The issuer redirects the browser to a loopback address (RFC 8252 §7.3), where we listen. If the
browser is on another machine, that page fails to load, and the user pastes its URL instead.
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
from akshi_mesh.commands.mcp.oauth import AskIssuer, LoginOptions, sign_in
from akshi_mesh.errors import Refused
from akshi_mesh.features.mcp.operations import LoginTarget, OAuthClient, OAuthTokens
from akshi_mesh.presentation import human

LOGIN_S: Final = 600.0  # the maximum lifetime of an authorization code
REQUEST_S: Final = 5.0  # browsers open connections that they do not use
ADDRESS_BYTES_MAX: Final = 64 << 10
_HEAD: Final = b"HTTP/1.1 %s\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
_DONE: Final = _HEAD % b"200 OK" + b"You can close this page and return to the terminal.\n"
_UNKNOWN: Final = _HEAD % b"404 Not Found"
Offer = Callable[[str], bool]  # takes a URL; returns whether it completes this login


async def sign_in_by_browser(
    target: LoginTarget, options: LoginOptions, ask: AskIssuer, *, port: int, opens: bool
) -> tuple[OAuthClient, OAuthTokens]:
    """Run the OAuth flow, launching a browser if `opens` is true. Raises Refused."""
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
    output.note("if the browser is on another machine, the final page will not load:")
    output.note(f"paste that page's address here; it starts with {origin}")
    has_screen = sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys()
    if opens and has_screen:  # some browsers return only when they are closed
        threading.Thread(target=webbrowser.open, args=(page,), daemon=True).start()
    with trio.move_on_after(LOGIN_S) as waiting:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_read_pasted, offer)
            while True:
                nursery.start_soon(_answer_browser, await listener.accept(), origin, offer)
    if not found:
        raise Refused(f"login failed: timed out after {human.duration(LOGIN_S)}")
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
    """Read redirect URLs that the user pastes on stdin, and pass each to `offer`, until EOF."""
    rest = b""
    while True:
        try:  # bypass Python's buffer, whose lock a blocked thread would hold at exit
            piece = await trio.to_thread.run_sync(
                os.read, sys.stdin.fileno(), ADDRESS_BYTES_MAX, abandon_on_cancel=True
            )
        except OSError, ValueError:
            return
        *lines, rest = (rest[-ADDRESS_BYTES_MAX:] + (piece or b"\n")).split(b"\n")
        for line in lines:
            address = line.decode(errors="replace").strip("\ufeff \t\r'\"<>")
            if address and not offer(address):
                output.note(
                    "this address is not from this login: paste the full address of the final page"
                )
        if not piece:
            return
