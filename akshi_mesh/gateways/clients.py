"""The HTTP server for API clients, which authenticate with a token from the owner.

    /a2a/NODE/AGENT    an agent as an A2A server
    /.well-known/…     the card of the agent selected by `[clients] card`
    /blobs/TASK/…      large parts of task results
    /mcp               an MCP server with tools that call agents
    /v1                models and agents, through the OpenAI and Anthropic APIs
    /api/OPERATION     node operations, for `akshi_mesh.client`
    /metrics           Prometheus metrics

Without a valid token, only the cards of exposed agents are visible.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from ipaddress import ip_address
from types import MappingProxyType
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
from akshi_mesh.api.server import Api, ClientTokens
from akshi_mesh.features.client.config import ClientsConfig
from akshi_mesh.features.metrics import operations as metrics_operations
from akshi_mesh.gateways.a2a.card import Cards
from akshi_mesh.gateways.a2a.large import download_blob, with_links
from akshi_mesh.gateways.a2a.push import PushClients, Pusher
from akshi_mesh.gateways.a2a.server import A2AServer
from akshi_mesh.gateways.listen import listening, tls_of
from akshi_mesh.gateways.mcp import McpServer
from akshi_mesh.gateways.models import ModelServer
from akshi_mesh.http.server import answer_requests, answer_stranger
from sandbox.pacing.rate import LoopShare, TokenBucket

CONNECTIONS_MAX: Final = 256
AT_ONCE: Final = 64  # concurrent requests per client, so that it cannot use every connection
ACTIVE_S: Final = 0.25  # how long a client counts as active; longer than a short task
CLIENT_SHARE: Final = 0.15  # fraction of event loop time; the tasks cause more work elsewhere
WRONG_TOKENS_PER_S: Final = 5.0
WRONG_TOKENS_BURST: Final = 50.0
REFUSED: Final = {"www-authenticate": 'Bearer realm="akshi-node"'}
# The first segment of a request's path selects its handler, which gets the rest of the path. A
# handler must redact secrets from its response. A ControlError is sent as a status with no body.
ClientHandler = Callable[[Caller, str, Request], Awaitable[Response]]
PublicHandler = Callable[[str, Request], Response | None]  # None if the path needs a token

log = structlog.get_logger()


class Clients(ClientTokens, PushClients, Protocol):
    """The registry of API clients and their tokens."""

    on_confirmed: Callable[[], None]  # called when a suspended token works again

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
    """Serve API clients until cancelled. `task_status` receives the server's URL.

    `find` resolves ``bob/reader`` to ``did:key:…/reader``, or to None. `sign` signs agent cards
    with the key `key_id`, and `cleaned` redacts secrets from a string.

    Raises:
        Unavailable: The port is in use, or the certificate is unusable.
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
            clients.on_confirmed = pusher.resume
            cards = Cards(api, url, exposed, key_id=key_id, sign=sign, encoded=encoded)
            agents = A2AServer(api, find, cards.response, linked, pusher)
            handlers: dict[str, ClientHandler] = {
                "a2a": agents.answer,
                "blobs": partial(download_blob, api),
                "mcp": McpServer(api, cleaned).answer,
                "v1": ModelServer(api, encoded, nursery, find).answer,
                "api": api.with_redactor(cleaned).answer,
                "metrics": partial(scrape_metrics, api, cleaned),
            }
            public: dict[str, PublicHandler] = {
                "a2a": agents.public,
                ".well-known": partial(agents.well_known, config.card or ""),
            }
            answer = partial(
                answer_requests,
                ClientsApp(clients, handlers, public=public, origins=_origins(url, port)),
                tls=tls.context if tls else None,
                connections_max=CONNECTIONS_MAX,
                share=LoopShare(takes_idle_time=lambda: True),  # until a client authenticates
            )
            task_status.started(url)
            if tls:
                nursery.start_soon(tls.watch)
            for listener in listeners:
                nursery.start_soon(answer, listener)


def _encoded(cleaned: Callable[[str], str], value: object) -> bytes:
    return cleaned(encode(value)).encode()


def _origins(url: str, port: int) -> set[str]:
    """Return the allowed values of the HTTP Origin header: that of `url`, and localhost's."""
    scheme, _, rest = url.partition("://")
    host = rest.partition("/")[0]
    return {f"{scheme}://{host}", f"{scheme}://localhost:{port}"}


def _exposed(clients: Clients, find: Callable[[str], str | None], name: str) -> str | None:
    """Resolve an agent's `name` to ``did:key:…/AGENT``. Return None if no API client may use it."""
    target = find(name)
    return target if target and clients.is_exposed(target) else None


async def scrape_metrics(
    api: Api, cleaned: Callable[[str], str], caller: Caller, path: str, request: Request
) -> Response:
    if path or request.method != "GET":
        return Response(status_code=404)
    text = await api.call(caller, metrics_operations.read)
    return Response(cleaned(text), media_type="text/plain; version=0.0.4")


class ClientShares:
    """Gives each API client a fair share of event loop time.

    A client may exceed its share when the loop is idle, but only if no other client has made a
    request recently. An idle loop alone does not mean that there is spare capacity: another
    client's task may be waiting for a worker process or a database commit.
    """

    def __init__(self) -> None:
        self._shares: dict[str, LoopShare] = {}
        self._asked_s: dict[str, float] = {}

    def for_request(self, client: str) -> LoopShare:
        """Mark the API client as active, and return its budget of event loop time."""
        if client not in self._shares:
            is_alone = partial(self._is_alone, client)
            self._shares[client] = LoopShare(share=CLIENT_SHARE, takes_idle_time=is_alone)
        self._asked_s[client] = trio.current_time()
        return self._shares[client]

    def _is_alone(self, client: str) -> bool:
        since_s = trio.current_time() - ACTIVE_S
        return all(at_s <= since_s for other, at_s in self._asked_s.items() if other != client)


class ClientsApp:
    """The ASGI application, which authenticates requests and routes them to a handler.

    A request with an Origin header outside `origins` is rejected, so other websites cannot call the
    API from a browser.
    """

    def __init__(
        self,
        clients: Clients,
        handlers: Mapping[str, ClientHandler],
        *,
        public: Mapping[str, PublicHandler] = MappingProxyType({}),
        origins: Collection[str] = (),
    ) -> None:
        self._clients = clients
        self._handlers = handlers
        self._public_handlers = public
        self._origins = {None, *origins}
        self._hosts = {urlsplit(origin).hostname for origin in origins}
        # Unauthenticated connections have a single share of the event loop between them. Once a
        # client presents its token, the connection is charged to that client, so others cannot
        # starve it.
        self._shares = ClientShares()
        self._asking: Counter[str] = Counter()  # requests in progress, by client
        self._wrong = TokenBucket(
            burst=WRONG_TOKENS_BURST, per_s=WRONG_TOKENS_PER_S, now_s=trio.current_time()
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        first, _, path = scope["path"].lstrip("/").partition("/")
        handler = self._handlers.get(first)
        caller = self._clients.caller(_token(request))
        short = self._public(caller, self._public_handlers.get(first), path, request)
        short = short or self._refusal(caller, handler, request)
        if short is None:
            assert caller is not None, "unauthenticated requests were rejected above"
            assert handler is not None, "unknown paths were rejected above"
            if await self._serve(caller, handler, path, request, send):
                return
            short = Response(status_code=401, headers=REFUSED)
        await answer_stranger(short, request, send)

    def _public(
        self, caller: Caller | None, handler: PublicHandler | None, path: str, request: Request
    ) -> Response | None:
        """Return the response if `path` needs no authentication, otherwise None."""
        if handler is None or request.method != "GET":
            return None
        return handler(path, request) if caller or self._is_for_us(request) else None

    def _is_for_us(self, request: Request) -> bool:
        """Return whether the Host header is one of this server's names, or an IP address.

        Rejecting other names prevents DNS rebinding.
        """
        try:
            host = urlsplit(f"//{request.headers.get('host', '')}").hostname
            return host in self._hosts or bool(ip_address(host or ""))
        except ValueError:
            return False

    def _refusal(
        self, caller: Caller | None, handler: ClientHandler | None, request: Request
    ) -> Response | None:
        """Return an error response if the request must be rejected, otherwise None."""
        if request.headers.get("origin") not in self._origins:
            return Response(status_code=403)
        if caller is None:
            if self._wrong.take(trio.current_time()):
                log.warning("client.refused", why="no valid token")
            return Response(status_code=401, headers=REFUSED)
        self._shares.for_request(caller.name).take_over()
        if handler is None:
            return Response(status_code=404)
        if self._asking[caller.name] >= AT_ONCE:
            return Response(status_code=429, headers={"retry-after": "1"})
        return None

    async def _serve(
        self, caller: Caller, handler: ClientHandler, path: str, request: Request, send: Send
    ) -> bool:
        """Pass an authenticated request to `handler`, and send its response.

        Revoking the client's token cancels the request. Return False if that happened before any of
        the response was sent, and True otherwise.
        """
        has_begun = False

        async def sending(message: Message) -> None:
            nonlocal has_begun
            has_begun = True
            await send(message)

        self._asking[caller.name] += 1
        try:
            with trio.CancelScope() as valid, self._clients.serving(caller.name, valid):
                try:
                    response = await handler(caller, path, request)
                except ControlError as refused:  # its message may contain a secret
                    response = Response(status_code=refused.http_status)
                await response(request.scope, request.receive, sending)
        finally:
            self._asking[caller.name] -= 1
        return has_begun or not valid.cancelled_caught


def _token(request: Request) -> str:
    """Return the bearer token, the Anthropic-style x-api-key header, or an empty string."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else request.headers.get("x-api-key", "")
