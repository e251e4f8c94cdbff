"""Serve clients: programs to which the owner has given a token.

    /a2a/NODE/AGENT    an agent as an A2A server
    /.well-known/…     the card of one of them, if `[clients] card` names it
    /blobs/TASK/…      the large parts of its answers
    /mcp               an MCP server with tools to ask agents
    /v1                the models and agents of the node, as the APIs of OpenAI and Anthropic
    /api/OPERATION     the operations of this node, for `akshi_mesh.client`
    /metrics           the metrics of the node, for Prometheus

Whoever has no valid token learns nothing but the cards of agents that clients may use.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from functools import partial
from ipaddress import ip_address
from typing import Final, Protocol
from urllib.parse import urlsplit

import structlog
import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from akshi_mesh.api.encoding import encode
from akshi_mesh.api.errors import ControlError
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.feature import has
from akshi_mesh.features.client.config import ClientsConfig
from akshi_mesh.gateways.a2a.card import Cards
from akshi_mesh.gateways.a2a.large import BlobDownloads, with_links
from akshi_mesh.gateways.a2a.push import PushClients, Pusher
from akshi_mesh.gateways.a2a.server import A2AServer, WellKnown
from akshi_mesh.gateways.listen import listening, tls_of
from akshi_mesh.gateways.mcp import McpServer
from akshi_mesh.http.server import answer_requests, answer_stranger
from sandbox.pacing.rate import LoopShare, TokenBucket

if _HAS_MODELS := has("inference", "operations"):
    from akshi_mesh.gateways.models import ModelServer

CONNECTIONS_MAX: Final = 256
AT_ONCE: Final = 64  # requests of one client; each may wait for a task, and others need a place
ACTIVE_S: Final = 0.25  # a client counts as asking after a request; longer than a short task
CLIENT_SHARE: Final = 0.15  # of the loop, for requests; their tasks cause more work elsewhere
WRONG_TOKENS_PER_S: Final = 5.0
WRONG_TOKENS_BURST: Final = 50.0
REFUSED: Final = {"www-authenticate": 'Bearer realm="akshi-node"'}
log = structlog.get_logger()


class Clients(PushClients, Protocol):
    """The programs that have a token."""

    def caller(self, token: str) -> Caller | None: ...

    def serving(self, client: str, request: trio.CancelScope) -> AbstractContextManager[None]: ...

    def is_exposed(self, target: str) -> bool: ...


async def serve_clients(
    config: ClientsConfig,
    api: Api,
    clients: Clients,
    *,
    find: Callable[[str], str | None],
    key_id: str,
    sign: Callable[[bytes], bytes],
    cleaned: Callable[[str], str],
    task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve clients until cancelled.

    Args:
        config: the address and the certificate.
        api: performs the operations.
        clients: knows the tokens.
        find: returns an agent such as ``bob/reader`` as ``did:key:…/reader``, or None.
        key_id: the key that signs the cards, as readers find it.
        sign: signs with that key.
        cleaned: removes secrets from a text.
        task_status: gets the URL once clients are served.

    Raises:
        Unavailable: the port is not free, or the certificate is unusable.
    """
    tls = tls_of(config, "clients")
    with listening(config, "clients") as listeners:
        port = listeners[0].getsockname()[1]
        host = f"[{config.bind}]" if ":" in config.bind else config.bind
        url = (config.url or f"http{'' if tls is None else 's'}://{host}:{port}").rstrip("/")
        encoded = partial(_encoded, cleaned)
        exposed = partial(_exposed, clients, find)
        linked = with_links(encoded, f"{url}/blobs")
        log.info("clients.open", address=url)
        async with trio.open_nursery() as nursery:
            pusher = Pusher(api, clients, config.push, linked, nursery)
            cards = Cards(api, url, exposed, key_id=key_id, sign=sign, encoded=encoded)
            agents = A2AServer(api, find, cards.response, linked, pusher)
            protocols: dict[str, ClientProtocol] = {
                "a2a": agents,
                ".well-known": WellKnown(agents, config.card or ""),
                "blobs": BlobDownloads(api),
                "mcp": McpServer(api, cleaned),
                **({"v1": ModelServer(api, encoded, find)} if _HAS_MODELS else {}),
                "api": OperationServer(api.cleaned_by(cleaned)),
                "metrics": Metrics(api, cleaned),
            }
            answer = partial(
                answer_requests,
                ClientsApp(clients, protocols, origins=_origins(url, port)),
                tls=tls.context if tls else None,
                connections_max=CONNECTIONS_MAX,
                share=LoopShare(takes_idle_time=_always),  # anybody can connect
            )
            task_status.started(url)
            if tls:
                nursery.start_soon(tls.watch)
            for listener in listeners:
                nursery.start_soon(answer, listener)


def _encoded(cleaned: Callable[[str], str], value: object) -> bytes:
    return cleaned(encode(value)).encode()


def _always() -> bool:
    return True


def _origins(url: str, port: int) -> set[str]:
    """Return the origins of this server, as browsers on this machine and elsewhere name them."""
    scheme, _, rest = url.partition("://")
    host = rest.partition("/")[0]
    return {f"{scheme}://{host}", f"{scheme}://localhost:{port}"}


def _exposed(clients: Clients, find: Callable[[str], str | None], name: str) -> str | None:
    """Return the agent `name` as ``did:key:…/reader``, or None if no client may use it."""
    target = find(name)
    return target if target and clients.is_exposed(target) else None


class ClientProtocol(Protocol):
    """One protocol, below the first part of the path."""

    def public(self, path: str, request: Request) -> Response | None:
        """Answer a request that needs no token, or return None."""
        ...

    async def answer(self, caller: Caller, path: str, request: Request) -> Response:
        """Answer a request of a client, and remove secrets from the answer.

        Raises:
            ControlError: the client gets its HTTP status, without a body.
        """
        ...


class OperationServer:
    """The operations that clients may use, as on the node's unix socket."""

    def __init__(self, api: Api) -> None:
        self._api = api

    def public(self, path: str, request: Request) -> None:  # noqa: ARG002 - nothing is public
        return None

    async def answer(self, caller: Caller, path: str, request: Request) -> Response:
        return await self._api.answer(caller, path, request)


class Metrics:
    """The page that Prometheus reads."""

    def __init__(self, api: Api, cleaned: Callable[[str], str]) -> None:
        self._api = api
        self._cleaned = cleaned

    def public(self, path: str, request: Request) -> None:  # noqa: ARG002 - nothing is public
        return None

    async def answer(self, caller: Caller, path: str, request: Request) -> Response:
        if path or request.method != "GET" or not has("metrics", "operations"):
            return Response(status_code=404)
        from akshi_mesh.features.metrics import operations as metrics_operations

        text = await self._api.call(caller, metrics_operations.read)
        return Response(self._cleaned(text), media_type="text/plain; version=0.0.4")


class ClientShares:
    """A share of the event loop for each client.

    A client gets idle time beyond its share only while no other client asks: the loop also looks
    idle while the task of another client waits for a worker or a commit.
    """

    def __init__(self) -> None:
        self._shares: dict[str, LoopShare] = {}
        self._asked_s: dict[str, float] = {}

    def for_request(self, client: str) -> LoopShare:
        """Note that `client` asks now, and return its share."""
        if client not in self._shares:
            is_alone = partial(self._is_alone, client)
            self._shares[client] = LoopShare(share=CLIENT_SHARE, takes_idle_time=is_alone)
        self._asked_s[client] = trio.current_time()
        return self._shares[client]

    def _is_alone(self, client: str) -> bool:
        since_s = trio.current_time() - ACTIVE_S
        return all(at_s <= since_s for other, at_s in self._asked_s.items() if other != client)


class ClientsApp:
    """The ASGI application: finds who asks, and which protocol answers.

    Browsers name the site that asks. Clients are programs, and only a page of this server itself,
    at one of `origins`, may be one.
    """

    def __init__(
        self,
        clients: Clients,
        protocols: Mapping[str, ClientProtocol],
        *,
        origins: Collection[str] = (),
    ) -> None:
        self._clients = clients
        self._protocols = protocols
        self._origins = {None, *origins}
        self._hosts = {urlsplit(origin).hostname for origin in origins}
        # Strangers have one share of the event loop together. A connection on which a client has
        # shown its token is charged to that client, so that nobody else keeps it waiting.
        self._shares = ClientShares()
        self._asking: Counter[str] = Counter()  # requests that are being answered, by client
        self._wrong = TokenBucket(
            burst=WRONG_TOKENS_BURST, per_s=WRONG_TOKENS_PER_S, now_s=trio.current_time()
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        first, _, path = scope["path"].lstrip("/").partition("/")
        protocol = self._protocols.get(first)
        caller = self._clients.caller(_token(request))
        short = self._public(caller, protocol, path, request)
        short = short or self._refusal(caller, protocol, request)
        if short is None:
            assert caller is not None, "else the request is refused"
            assert protocol is not None, "likewise"
            if await self._serve(caller, protocol, path, request, send):
                return
            short = Response(status_code=401, headers=REFUSED)
        await answer_stranger(short, request, send)

    def _public(
        self, caller: Caller | None, protocol: ClientProtocol | None, path: str, request: Request
    ) -> Response | None:
        """Return the answer to a request that needs no token, or None."""
        if protocol is None or request.method != "GET":
            return None
        return protocol.public(path, request) if caller or self._is_for_us(request) else None

    def _is_for_us(self, request: Request) -> bool:
        """Return False for a name that a web page may have pointed at us (DNS rebinding)."""
        try:
            host = urlsplit(f"//{request.headers.get('host', '')}").hostname
            return host in self._hosts or bool(ip_address(host or ""))
        except ValueError:
            return False

    def _refusal(
        self, caller: Caller | None, protocol: ClientProtocol | None, request: Request
    ) -> Response | None:
        """Return the answer to a request that is not served, or None."""
        if request.headers.get("origin") not in self._origins:
            return Response(status_code=403)
        if caller is None:
            if self._wrong.take(trio.current_time()):
                log.warning("client.refused", why="no valid token")
            return Response(status_code=401, headers=REFUSED)
        self._shares.for_request(caller.name).take_over()
        if protocol is None:
            return Response(status_code=404)
        if self._asking[caller.name] >= AT_ONCE:
            return Response(status_code=429, headers={"retry-after": "1"})
        return None

    async def _serve(
        self, caller: Caller, protocol: ClientProtocol, path: str, request: Request, send: Send
    ) -> bool:
        """Answer a client; return False if its token was taken back before the answer began."""
        has_begun = False

        async def sending(message: Message) -> None:
            nonlocal has_begun
            has_begun = True
            await send(message)

        self._asking[caller.name] += 1
        try:
            with trio.CancelScope() as valid, self._clients.serving(caller.name, valid):
                try:
                    response = await protocol.answer(caller, path, request)
                except ControlError as refused:  # its message may contain a secret
                    response = Response(status_code=refused.http_status)
                await response(request.scope, request.receive, sending)
        finally:
            self._asking[caller.name] -= 1
        return has_begun or not valid.cancelled_caught


def _token(request: Request) -> str:
    """Return the token of a request, or an empty text. Clients of Anthropic send it as a key."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else request.headers.get("x-api-key", "")
