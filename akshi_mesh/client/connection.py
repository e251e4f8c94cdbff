"""Find a node, and create a client for it."""

import os
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.connection import LocalNode, Place, RemoteNode
from akshi_mesh.client.asynchronous import AsyncClient
from akshi_mesh.client.blocking import Client, token_of
from akshi_mesh.errors import UsageError

TOKEN_VARIABLE: Final = "AKSHI_CLIENT_TOKEN"  # noqa: S105 - its name, not the token
PATIENCE_S: Final = 60.0  # a node starts in seconds, and a machine in less than a minute


def connect(
    url: str | None = None,
    *,
    token: str | None = None,
    home: Path | str | None = None,
    patience_s: float = PATIENCE_S,
) -> Connecting:
    """Connect to a node. Use `with` to get a `Client`, or `async with` to get an `AsyncClient`.

    Args:
        url: The address of a remote node, such as ``https://node.example.com:3211``. Defaults to
            the node on this machine.
        token: A token from `akshi-node client add`. With `url`, it defaults to the
            AKSHI_CLIENT_TOKEN environment variable. With neither, the client is the node's owner.
        home: The home directory of a local node. The default is the same as for `akshi-node`.
        patience_s: How long `ask` and streams keep retrying after the connection is lost.

    Raises:
        NoNode: No node has ever run in this home.
        UsageError: `url` is malformed or would send the token unencrypted, or there is no token.
    """
    if url is None:
        if sys.platform == "win32":
            why = (
                "nodes do not run natively on Windows; pass the URL of a node on another "
                "machine or in WSL"
            )
            raise UsageError(why)
        from akshi_mesh.process.home import Home

        found = Home.find(None if home is None else Path(home), os.environ)
        token = token_of(found) if token is None else _checked(token)
        return Connecting(LocalNode(found.socket_path), token, patience_s)
    token = token or os.environ.get(TOKEN_VARIABLE)
    if not token:
        raise UsageError(
            "no token was given for the remote node",
            hint="akshi-node client add NAME --allow a2a:AGENT",
        )
    token = _checked(token)
    return Connecting(RemoteNode(url), token, patience_s)


def _checked(token: str) -> str:
    if not token.strip():
        raise UsageError("the token is empty", hint="akshi-node client add NAME --allow a2a:AGENT")
    if not token.strip().isprintable():
        raise UsageError("the token has a line break in it", hint="copy the token again")
    return token.strip()


class Connecting:
    """A context manager that creates a `Client` or `AsyncClient`, and closes it on exit."""

    def __init__(self, place: Place, token: str, patience_s: float) -> None:
        self._client = partial(Client, place, token=token, patience_s=patience_s)
        self._async_client = partial(AsyncClient, place, token=token, patience_s=patience_s)
        self._entered: list[Client | AsyncClient] = []

    if not TYPE_CHECKING:  # type checkers should still report the mistake

        def __getattr__(self, name: str) -> object:
            if not name.startswith("_") and hasattr(AsyncClient, name):
                raise AttributeError(
                    "connect() returns a context manager: write `with connect() as node:` or "
                    f"`async with connect() as node:`, and then call node.{name}(...)"
                )
            return object.__getattribute__(self, name)

    def __enter__(self) -> Client:
        client = self._client()
        self._entered.append(client)
        return client

    def __exit__(self, *_: object) -> None:
        self._entered.pop().close()

    async def __aenter__(self) -> AsyncClient:
        client = self._async_client()
        self._entered.append(client)
        return client

    async def __aexit__(self, *_: object) -> None:
        self._entered.pop().close()
