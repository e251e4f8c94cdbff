"""Sign in to a remote MCP server, using the official SDK's OAuth steps and our HTTP client.

Only `mcp login` imports this module. The node itself never loads the SDK.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import httpx2
from mcp.client.oauth import (
    Challenge,
    Discovery,
    OAuthError,
    OAuthSteps,
    PreRegistrationRequiredError,
    RegisteredClient,
    ServerSettings,
    StepContext,
    Tokens,
)

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.errors import Refused
from akshi_mesh.features.mcp.operations import IssuerAnswer, LoginTarget, OAuthClient, OAuthTokens
from sandbox.errors import MalformedInput, RequestFailed

CLIENT_NAME: Final = "Akshi mesh"
# Takes the authorization URL and its `state`, and returns the URL that the browser is redirected
# to.
Authorize = Callable[[str, str], Awaitable[str]]
AskIssuer = Callable[..., Awaitable[IssuerAnswer]]  # `operations.ask_issuer`, for one server

logging.getLogger("mcp").addHandler(logging.NullHandler())  # a failure is reported once, by us


@dataclass(frozen=True, slots=True)
class LoginOptions:
    """Login options: a pre-registered OAuth client, and the scopes to request."""

    client_id: str = ""
    client_secret: str = field(default="", repr=False)
    scopes: tuple[str, ...] = ()


class GuardedTransport(httpx2.AsyncBaseTransport):
    """An httpx2 transport that sends requests through the node's HTTP client."""

    def __init__(self, ask: AskIssuer) -> None:
        self._ask = ask

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        headers = list(request.headers.items())
        body = await request.aread()
        try:
            found = await self._ask(
                method=request.method, url=str(request.url), headers=headers, body=body
            )
        except Unavailable as failure:
            raise RequestFailed(str(failure)) from failure
        raw = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in found.headers]
        return httpx2.Response(found.status, headers=raw, stream=httpx2.ByteStream(found.body))


async def sign_in(
    target: LoginTarget, options: LoginOptions, origin: str, authorize: Authorize, ask: AskIssuer
) -> tuple[OAuthClient, OAuthTokens]:
    """Run the authorization code flow, redirecting to the loopback address `origin`.

    Raises:
        Refused: the login failed.
    """
    steps = OAuthSteps()
    try:
        context = _context(target, options, origin, ask)
        found = await steps.discover(context)
        context = _with_client(context, found, options)
        scopes = await steps.select_scopes(context, found)
        scopes = list(dict.fromkeys([*_granted(target, found, options), *scopes]))
        client = await steps.get_client(context, found, scopes)
        pending = await steps.start_authorization(context, found, client, scopes)
        ended_at = await authorize(pending.url, pending.state)
        tokens = await steps.finish_authorization(context, pending, ended_at)
    except PreRegistrationRequiredError as failure:
        raise Refused(
            f"login failed: {failure.issuer[:200]} does not support dynamic client registration",
            hint=(
                "register a client with the redirect URI http://127.0.0.1:PORT/callback, then "
                "add --port PORT --client-id ID, and --client-secret if it has a secret"
            ),
        ) from None
    except (OAuthError, MalformedInput, RequestFailed, ValueError) as failure:
        raise _refusal(failure) from None
    return _kept(target, client, tokens)


def _context(
    target: LoginTarget, options: LoginOptions, origin: str, ask: AskIssuer
) -> StepContext:
    challenge = None
    if target.challenge_status:
        headers = {"WWW-Authenticate": target.challenge.encode("latin-1", "replace")}
        refusal = httpx2.Response(target.challenge_status, headers=httpx2.Headers(headers))  # type: ignore[arg-type]
        challenge = Challenge.from_response(refusal, target.url)
    # A distinct redirect URI per issuer prevents mix-up attacks (RFC 9700 §4.4.2). A pre-registered
    # client has only one issuer and one URI.
    path = "/callback" if options.client_id else "/{issuer_hash}/callback"
    settings = ServerSettings(
        issuer=target.issuer or None,
        scopes=options.scopes or None,
        redirect_uri=origin + path,
        allow_fixed_redirect_uri=bool(options.client_id),
        allow_insecure_http=True,  # our transport only allows it for a configured http URL
    )
    return StepContext(
        server_url=target.url,
        settings=settings,
        client_name=CLIENT_NAME,
        challenge=challenge,
        http_client_factory=partial(
            httpx2.AsyncClient, transport=GuardedTransport(ask), trust_env=False
        ),
    )


def _with_client(context: StepContext, found: Discovery, options: LoginOptions) -> StepContext:
    """Return the OAuth `context` with the pre-registered client from `options`, if there is one."""
    if not options.client_id:
        return context
    client = RegisteredClient(
        issuer=found.authorization_server.issuer,
        client_id=options.client_id,
        client_secret=options.client_secret or None,
    )
    return replace(context, settings=replace(context.settings, client=client))


def _granted(target: LoginTarget, found: Discovery, options: LoginOptions) -> list[str]:
    """Return the OAuth scopes from the previous login that a new login should request again.

    The list is empty unless the server asked for more scopes (HTTP 403), the issuer is unchanged,
    and the user did not specify any scopes.
    """
    last = target.client
    if last is None or options.scopes or target.challenge_status != 403:
        return []
    return last.scope.split() if last.issuer == found.authorization_server.issuer else []


def _kept(
    target: LoginTarget, client: RegisteredClient, tokens: Tokens
) -> tuple[OAuthClient, OAuthTokens]:
    kept = OAuthClient(
        server_url=target.url,
        issuer=tokens.authorization_server.issuer,
        token_endpoint=tokens.authorization_server.token_endpoint,
        client_id=client.client_id,
        auth_method=(tokens.client or client).token_endpoint_auth_method or "none",
        resource=tokens.resource or "",
        scope=" ".join(tokens.scopes),
        renews=bool(tokens.refresh_token),
    )
    life_s = None if tokens.expires_at is None else tokens.expires_at - tokens.issued_at
    secret = client.client_secret or ""
    return kept, OAuthTokens(tokens.access_token, tokens.refresh_token or "", secret, life_s)


def _refusal(failure: Exception) -> Refused:
    why = failure.why if isinstance(failure, RequestFailed) else str(failure)
    hint = ""
    if isinstance(failure, OAuthError) and failure.reason == "unsafe_url":
        hint = "if you trust this issuer, set oauth_issuer for the mcp server in runtime.toml"
    # Keep only the first sentence. The rest of the SDK's message is aimed at programmers.
    return Refused(f"login failed: {why.partition('. ')[0][:400]}", hint=hint)
