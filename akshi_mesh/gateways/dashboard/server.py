"""The dashboard's HTTP server: request checks, login and routing.

Only a browser that has used a login link can see a page. `akshi-node dashboard` obtains the link
over the node's Unix socket, which only the owner can open.

Browsers send a host's cookies to all of its ports, so another local user's server could receive
cookies for 127.0.0.1. The dashboard therefore uses a random host name, `akshi-….localhost`. The
name changes at each start, because open pages reveal the old name to whoever binds the port next.
Checking the name also prevents DNS rebinding.

Browsers resolve that name to both ::1 and 127.0.0.1, and try ::1 first. The dashboard listens on
both, so that another user cannot intercept the login link on the unused address.

With a reverse proxy or a certificate, the URL is stable and browsers can be paired. The cookie is
then sent only over TLS. The URL comes from the configuration; proxy headers are never trusted.
"""

import math
import pkgutil
import re
import secrets
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, nullcontext, suppress
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import Final
from urllib.parse import parse_qsl

import structlog
import trio
from jinja2 import Environment
from markupsafe import escape
from starlette.datastructures import ImmutableMultiDict
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Match, Route
from starlette.types import Receive, Scope, Send

from akshi_mesh.api.errors import BadRequest, ControlError, Denied, NotFound
from akshi_mesh.api.operation import EVERYTHING, Caller
from akshi_mesh.api.raw_http import RawResponse
from akshi_mesh.api.server import Api
from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.errors import OperatorError, Refused
from akshi_mesh.feature import HAS_ASSISTANT
from akshi_mesh.features.channels import operations as channel_operations
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.dashboard.operations import DashboardLink
from akshi_mesh.features.dashboard.pairings import Pairings
from akshi_mesh.features.devices import operations as devices_operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.peers import operations as peers_operations
from akshi_mesh.features.spend import operations as spend_operations
from akshi_mesh.gateways.dashboard import pages
from akshi_mesh.gateways.dashboard.menu import unused_pages
from akshi_mesh.gateways.dashboard.posts import unread_posts
from akshi_mesh.gateways.dashboard.proxied import listening_at
from akshi_mesh.gateways.dashboard.session import (
    LINK_S,
    BrowserSession,
    BrowserSessions,
    NewPairing,
)
from akshi_mesh.gateways.dashboard.submissions import FormAnswer
from akshi_mesh.gateways.dashboard.view import (
    Fields,
    Get,
    Post,
    View,
    html_response,
    static_file,
    templates,
)
from akshi_mesh.gateways.listen import PORTS_TRIED, listening, tls_of
from akshi_mesh.http.server import answer_requests, answer_stranger
from identity.errors import AkshiError
from sandbox.pacing.rate import LoopShare, TokenBucket

REQUEST_S: Final = 30.0  # from the request headers to the end of the response
SLOW_S: Final = 1_800.0  # the limit for forms that install something or call a model
FORM_BYTES_MAX: Final = 64 * 1024
FIELDS_MAX: Final = 1_000
CONNECTIONS_MAX: Final = 64
NAME_BYTES: Final = 8  # entropy of the host name, which other users must not guess
COOKIE: Final = "akshi"
PUBLIC_COOKIE: Final = "__Host-akshi"  # the prefix stops sibling subdomains from setting it
PAIRED_S: Final = 400 * 86_400  # the longest that browsers keep a cookie; each page renews it
# The routes open to a limited pairing. Task pages are included because chats, approval requests and
# notifications link to them.
LIMITED: Final = re.compile(r"/(chat|approvals)(/.*)?|/tasks/\{id\}(/cancel|/file)?|/logout")
# Links in notifications. Each contains an ID, so another site cannot guess one and open a page.
OPENED: Final = re.compile(
    r"/open(/approvals/\w[\w:]*/apr-[0-9a-f]{16}|/tasks/[0-9a-f]{32,64}|/devices"
    r"|/chat/[\w@][\w:@.-]*/\w[\w.-]*\?c=[\w%.~-]+)",
    re.ASCII,
)
CALLER: Final = Caller("dashboard", frozenset({EVERYTHING}))
STATIC: Final = {
    "akshi.css": "text/css",
    "akshi.js": "text/javascript",
    "chat.js": "text/javascript",
    "upload.js": "text/javascript",
    "akshi.svg": "image/svg+xml",
    "akshi.png": "image/png",
    "akshi.webmanifest": "application/manifest+json",
}
HEADERS: Final = {
    "content-security-policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self';"
        " connect-src 'self'; manifest-src 'self'; form-action 'self';"
        " base-uri 'none'; frame-ancestors 'none'"
    ),
    "x-frame-options": "DENY",
    "x-content-type-options": "nosniff",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    # With `no-referrer`, browsers would send `Origin: null` with our own forms.
    "referrer-policy": "same-origin",
    "cache-control": "no-store",
}
log = structlog.get_logger()


async def serve_dashboard(
    config: DashboardConfig,
    api: Api,
    *,
    cleaned: Callable[[str], str],
    pairings: Pairings | None = None,
    task_status: trio.TaskStatus[Dashboard] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the dashboard until cancelled. `task_status` receives it once it is listening.

    `cleaned` redacts secrets from a string. `pairings` are the browsers that stay logged in.

    Raises:
        Unavailable: No port near the configured one is free, or the certificate is unusable.
    """
    tls = tls_of(config, "dashboard")
    found = await trio.to_thread.run_sync(templates, cleaned)
    ports = PORTS_TRIED if config.public_url is None else 1  # a proxy needs a fixed port
    with (
        listening_at(config.socket)
        if config.socket
        else listening(config, "dashboard", ports=ports)
    ) as listeners:
        port = config.port if config.socket else listeners[0].getsockname()[1]
        dashboard = Dashboard(config, api, port=port, templates=found, pairings=pairings)
        log.info("dashboard.open", address=config.socket or f"{config.bind}:{port}")
        task_status.started(dashboard)
        answer = partial(
            answer_requests,
            dashboard,
            tls=tls.context if tls else None,
            connections_max=CONNECTIONS_MAX,
            share=LoopShare(takes_idle_time=lambda: True),  # connections are unauthenticated
        )
        async with trio.open_nursery() as nursery:
            if tls:
                nursery.start_soon(tls.watch)
            for listener in listeners:
                nursery.start_soon(answer, listener)


class Dashboard:
    """The dashboard's ASGI application, which also issues login links."""

    def __init__(
        self,
        config: DashboardConfig,
        api: Api,
        *,
        port: int,
        templates: Environment,
        pairings: Pairings | None = None,
    ) -> None:
        self.port = port
        self._config = config
        self._api = api
        self._scheme = "http" if config.tls_cert is None else "https"
        name = f"akshi-{secrets.token_hex(NAME_BYTES)}.localhost"
        self.host = config.host or (name if config.is_local else socket.gethostname().lower())
        self._url = f"{self._scheme}://{self.host}:{port}"
        self._cookie = COOKIE
        if (public := config.public_url) is not None:
            self._scheme = public.scheme
            self.host = public.netloc_host
            self._url = public.origin
            self._cookie = PUBLIC_COOKIE
        self._templates = templates
        self._pairings = pairings if config.lasting_url(port) else None
        self._sessions = BrowserSessions(
            secrets.token_urlsafe, self._bucket, self._pairings, self._url
        )
        self._strangers = self._bucket(trio.current_time())
        self._pages = frozenset(route.path for route, _ in ROUTES if "GET" in (route.methods or ()))

    def pairing_link(self, name: str | None, *, is_limited: bool) -> DashboardLink:
        """Return a login link that pairs a browser, so that it stays logged in across restarts.

        `name` identifies the browser in lists. With `is_limited`, it may use only chat and
        approvals.
        """
        return self.link(NewPairing(name, is_limited))

    def link(self, pairing: NewPairing | None = None) -> DashboardLink:
        """Return a new login link."""
        secret = self._sessions.make_link(trio.current_time(), pairing)
        return DashboardLink(
            url=f"{self._url}/login/{secret}",
            seconds=round(LINK_S),
            port=self.port,
            wanted_port=self._config.port,
            is_local=self._config.is_local and self._config.public_url is None,
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one ASGI request.

        It times out after REQUEST_S, or SLOW_S on routes marked slow.
        """
        with trio.move_on_after(REQUEST_S) as scope["akshi.limit"]:
            request = Request(scope, receive)
            is_live = "x-akshi-live" in request.headers
            cookie = request.cookies.get(self._cookie, "")
            session = self._sessions.find(cookie, trio.current_time(), is_use=not is_live)
            with (
                self._pairings.serving(session.paired.name, scope["akshi.limit"])
                if self._pairings and session and session.paired
                else nullcontext()
            ):
                response = await self._answer(request, session, cookie, is_live=is_live)
                if isinstance(response, RawResponse):  # it times out only if it stalls
                    scope["akshi.limit"].deadline = math.inf
                for header, value in HEADERS.items():
                    response.headers.setdefault(header, value)
                if session is None:
                    await answer_stranger(response, request, send)
                else:
                    await response(scope, receive, send)

    def _bucket(self, now_s: float) -> TokenBucket:
        config = self._config
        return TokenBucket(burst=config.rate_limit_burst, per_s=config.rate_limit / 60, now_s=now_s)

    async def _answer(
        self, request: Request, session: BrowserSession | None, cookie: str, *, is_live: bool
    ) -> Response:
        if request.method not in {"GET", "POST"}:
            return Response(status_code=405)
        now_s = trio.current_time()
        path = request.scope["path"]
        limit = self._strangers if session is None else session.requests
        # Login and notification links arrive without a cookie. Exempt them from the shared rate
        # limit, so that others cannot lock the owner out.
        if not path.startswith(("/login/", "/open/")) and not limit.take(now_s):
            wait_s = str(round(limit.wait_s(now_s)) + 1)
            return PlainTextResponse("too many requests\n", 429, {"retry-after": wait_s})
        if _host_of(request) != self.host:
            # A redirect would reveal the secret host name.
            return self._closed(421)
        if request.method == "POST" and not self._is_ours(request):
            return self._closed(403)
        if path.startswith("/static/"):
            return _static(path.removeprefix("/static/"))
        if path.startswith("/login/"):
            if "sec-purpose" in request.headers:  # a prefetch must not consume the link
                return Response(status_code=503)
            return self._log_in(path.removeprefix("/login/"), cookie, now_s)
        query = request.scope["query_string"].decode("ascii", "replace")
        if opened := OPENED.fullmatch(f"{path}?{query}" if query else path):
            return self._lead_to(opened[1])
        if session is None:
            return self._closed(403)
        response = await self._page(request, session, is_live=is_live)
        if session.paired is not None and not is_live:
            self._set_cookie(response, cookie, session)
        return response

    def _is_ours(self, request: Request) -> bool:
        """Return whether the request's Origin header shows that it came from this dashboard."""
        origin = f"{self._scheme}://{request.headers.get('host', '')}"
        return request.headers.get("origin") == (self._url if self._config.public_url else origin)

    def _closed(self, status: int, why: str = "") -> Response:
        """Return the page for a browser that is not logged in, with the optional message `why`.

        The page reveals nothing about the node.
        """
        html = self._templates.get_template("closed.j2").render(
            why=why, to="", can_pair=self._pairings is not None
        )
        return html_response(html, status=status)

    def _log_in(self, secret: str, cookie: str, now_s: float) -> Response:
        try:
            cookie = self._sessions.log_in(secret, cookie, now_s)
        except Refused as refused:
            log.warning("dashboard.refused", why=str(refused))
            return self._closed(403, str(refused))
        except (OperatorError, AkshiError) as failure:
            log.warning("dashboard.refused", why=str(failure))
            return self._closed(503, "The node could not save this login. See its log for details.")
        response = self._lead_to("/")
        self._set_cookie(response, cookie, self._sessions.find(cookie, now_s, is_use=False))
        return response

    def _lead_to(self, path: str) -> Response:
        """Return an HTML page that redirects the browser to `path`, where login is still required.

        An HTTP redirect would not work: if the navigation started in another application, the
        browser would omit the SameSite=Strict session cookie.
        """
        to = escape(path)  # bypass secret redaction, which would let a visitor confirm a guess
        return html_response(self._templates.get_template("closed.j2").render(why="", to=to))

    def _set_cookie(self, response: Response, cookie: str, session: BrowserSession | None) -> None:
        response.set_cookie(
            self._cookie,
            cookie,
            max_age=PAIRED_S if session and session.paired else None,
            httponly=True,
            samesite="strict",
            secure=self._scheme == "https",
        )

    async def _page(self, request: Request, session: BrowserSession, *, is_live: bool) -> Response:
        """Run the page handler for a logged-in browser, rendering any ControlError as a page."""
        try:
            form = await _form(request)
            query = _fields(request.scope["query_string"])
        except BadRequest as malformed:
            return PlainTextResponse(f"{malformed}\n", 400)
        here, route, path = _find(ROUTES, request.scope)
        shown = self._pages
        if session.is_limited:
            shown = frozenset(filter(LIMITED.fullmatch, shown))
            if not LIMITED.fullmatch(here):
                route = Get(here, _start_of_limited if here == "/" else _not_for_limited)
        known = [] if session.is_limited else await self._api.call(CALLER, peers_operations.pending)
        status = await self._api.call(CALLER, node_operations.status)
        view = View(
            path,
            query,
            form,
            status,
            [peer for peer in known if peer.state == "pending"],
            body=request.stream,
            here=here,
            is_live=is_live,
            pages=shown,
            api=self._api,
            caller=CALLER,
            session=session,
            templates=self._templates,
            unused=frozenset() if session.is_limited else await self._unused(status),
            url=f"{request.url.path}?{request.url.query}" if request.method == "GET" else "/",
            device_name=await self._api.call(CALLER, devices_operations.own_name),
        )
        try:
            if request.method == "GET":
                view = replace(view, posts=await unread_posts(view))
            if request.method == "POST" and not session.allows(form.get("csrf", "")):
                raise Denied("this form has expired; go back and reload the page")
            if isinstance(route, Post) and route.is_slow:
                request.scope["akshi.limit"].relative_deadline = SLOW_S
            if isinstance(route, Post) and not _is_upload(request):
                response = await _submitted(route, view, f"{request.url.path}?{request.url.query}")
            else:
                response = await _shown(route, view)
        except ControlError as error:
            response = _error_page(view, error)
        if is_live and response.headers.get("etag", "") == request.headers.get("if-none-match"):
            return Response(status_code=304)
        return response

    async def _unused(self, status: NodeStatus) -> frozenset[str]:
        """Return the pages to hide from the navigation menu."""
        spent = None
        with suppress(ControlError):  # on failure, keep the page so that it can show the error
            spent = await self._api.call(CALLER, spend_operations.show)
        has_browsers = bool(self._pairings and self._pairings.listed())
        has_channels = HAS_ASSISTANT and bool(
            await self._api.call(CALLER, channel_operations.list_)
        )
        return unused_pages(status, spent, has_browsers=has_browsers, has_channels=has_channels)


def _error_page(view: View, error: ControlError) -> Response:
    return view.page("error.j2", status=error.http_status, why=str(error), hint=error.hint)


async def _submitted(route: Post, view: View, url: str) -> Response:
    """Handle a form that was sent to `url`, unless it repeats an earlier submission."""
    if not view.session.has_issued(view.form.get("csrf", "")):
        route = replace(route, page=_from_before_restart)

    async def handle() -> FormAnswer:
        try:
            response = await _shown(route, view)
        except ControlError as error:
            response = _error_page(view, error)
        return FormAnswer(response, view.session.flash)

    answer = await view.session.submissions.once(url, view.form.multi_items(), handle)
    if answer is None:
        raise BadRequest(
            "this form was already sent, and was not sent again; check whether it had its effect"
        )
    view.session.flash = answer.flash  # a page that the browser abandoned may have consumed it
    return answer.response


async def _from_before_restart(view: View) -> Response:  # noqa: ARG001 - interface
    raise BadRequest(
        "nothing was done, because the dashboard has restarted since this form was opened;"
        " if you sent it before, check whether it had its effect before you send it again"
    )


async def _shown(route: Get | Post, view: View) -> Response:
    """Run the route's handler. If a form is rejected, display it again with the error."""
    try:
        return await route.page(view)
    except ControlError as error:
        if isinstance(route, Get) or route.again is None:
            raise
        return await route.again(replace(view, problem=error))


def _routes() -> Iterator[tuple[Route, Get | Post]]:
    """Yield the routes declared in `pages/`."""
    for module in pkgutil.iter_modules(pages.__path__):
        for route in import_module(f"{pages.__name__}.{module.name}").ROUTES:
            methods = ["POST" if isinstance(route, Post) else "GET"]
            yield Route(route.path, _unused, methods=methods), route


async def _unused(request: Request) -> Response:  # noqa: ARG001 - interface
    raise AssertionError("`_find` uses only the path of a route")


# The pages are imported with this module, which the node loads in a thread. Sorting puts literal
# path segments before parameters that would also match them.
ROUTES: Final = tuple(sorted(_routes(), key=lambda found: found[0].path.count("{")))


def _find(
    routes: Iterable[tuple[Route, Get | Post]], scope: Scope
) -> tuple[str, Get | Post, Mapping[str, str]]:
    """Return the matching route's path pattern, its declaration, and the path parameters."""
    for route, page in routes:
        match, found = route.matches(scope)
        if match is Match.FULL:
            return route.path, page, found["path_params"]
    return "", Get("", _nothing_here), {}


async def _nothing_here(view: View) -> Response:  # noqa: ARG001 - interface
    raise NotFound("there is no such page")


async def _start_of_limited(view: View) -> Response:
    page = "/approvals" if view.waiting["/approvals"] else "/chat"
    return view.go(page, flash=view.session.flash)


async def _not_for_limited(view: View) -> Response:  # noqa: ARG001 - interface
    why = "this browser is paired only for chat and approvals"
    raise Denied(why, hint="akshi-node dashboard pair")


def _static(name: str) -> Response:
    if name not in STATIC:
        return Response(status_code=404)
    # The URL changes with the file.
    headers = {"cache-control": "private, max-age=31536000, immutable"}
    return Response(static_file(name), headers=headers, media_type=STATIC[name])


def _host_of(request: Request) -> str:
    """Return the host name that the browser used, without its port."""
    host = request.headers.get("host", "").lower()
    return re.sub(r":[0-9]{1,5}$", "", host)


def _is_upload(request: Request) -> bool:
    """Return whether the body is a file, which has no effect until a form refers to it."""
    return request.headers.get("content-type") == "application/octet-stream"


async def _form(request: Request) -> Fields:
    """Parse a form body. For a file upload, return only the CSRF token and leave the body unread.

    Raises:
        BadRequest: The body is too large or malformed.
    """
    if _is_upload(request):
        return ImmutableMultiDict(csrf=request.headers.get("x-akshi-csrf", ""))
    data = bytearray()
    async with aclosing(request.stream()) as chunks:
        async for chunk in chunks:
            data += chunk
            if len(data) > FORM_BYTES_MAX:
                raise BadRequest(f"the form exceeds {FORM_BYTES_MAX} bytes")
    return _fields(bytes(data))


def _fields(data: bytes) -> Fields:
    try:
        pairs = parse_qsl(
            data.decode(), keep_blank_values=True, max_num_fields=FIELDS_MAX, errors="strict"
        )
    except ValueError as malformed:
        raise BadRequest("the form or query fields are malformed") from malformed
    return ImmutableMultiDict(pairs)
