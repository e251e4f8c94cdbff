"""Store the OAuth credentials of remote servers, and refresh their tokens.

A login consists of a database row, which contains no secrets, and up to three vault entries:

    mcp.AGENT.SERVER            the access token, sent to the server like any other secret
    mcp.AGENT.SERVER.refresh    the refresh token
    mcp.AGENT.SERVER.client     the client secret

The last two are bound to the token endpoint and to a name that no agent can have. Only a refresh
can use them, and each use is audited and can be revoked.
"""

import base64
import hashlib
import json
import math
import re
from collections.abc import Callable
from dataclasses import KW_ONLY, asdict, dataclass, field, replace
from typing import Any, Final
from urllib.parse import quote, urlencode

import structlog
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.context.providers.agents import SecretsProvider
from akshi_mesh.features.mcp.login.issuer import REQUEST_S, ask_issuer
from akshi_mesh.features.mcp.operations import LoginTarget, OAuthClient, OAuthTokens
from identity.errors import AkshiError
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import FaultCode, MalformedInput, PortRefused, RequestFailed
from sandbox.formats import long_json
from sandbox.pacing.drain import OpenActs
from sandbox.pacing.rate import TokenBucket
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import OF_NODE, VALUE_BYTES_MIN, check_value
from sync.storage.database import Database

log = structlog.get_logger()

TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS mcp_logins (
    agent TEXT NOT NULL,
    server TEXT NOT NULL,
    client TEXT NOT NULL,  -- an OAuthClient, as JSON
    renew_ms INTEGER,      -- when the access token is to be renewed; NULL: after a 401
    PRIMARY KEY (agent, server)
) STRICT, WITHOUT ROWID
""",
)
EARLY_S: Final = 60.0  # refresh this long before expiry, but not in the first half of the lifetime
PAUSE_MS: Final = 5_000  # delay after a failed refresh, to avoid flooding the issuer
RENEWALS_AT_ONCE: Final = 10  # a burst, then one per second, in case a server rejects every token
LIFE_S_MAX: Final = 1e9
STEM_CHARS_MAX: Final = 56  # a secret name is limited to 64
_FILLER: Final = "short-oauth-value:"  # pads a value that is too short for the vault
_ERROR_CODE: Final = re.compile(r"[a-z_]{1,48}")  # free-form error text could contain a secret


class _IssuerDown(RequestFailed):
    """The issuer neither accepted nor rejected the refresh token, so a retry may work."""


@dataclass(eq=False, repr=False)
class Logins:
    """The OAuth credentials for all remote MCP servers."""

    database: Database
    _: KW_ONLY
    secrets: SecretsPort
    vault: SecretsProvider
    wall_ms: Callable[[], int]
    acts: OpenActs = field(default_factory=OpenActs)
    _known: dict[tuple[str, str], Login] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self.database.create(TABLES)

    def of(self, agent: str, spec: McpServerSpec) -> Login:
        """Return the `Login` for a remote server, even if the user has not signed in yet."""
        login = self._known.setdefault((agent, spec.name), Login(self, agent, spec))
        login.spec = spec
        return login


class Login:
    """One agent's OAuth credentials for one server.

    Attributes:
        edition: a version number that increases with each new access token, so that concurrent HTTP
            401 responses trigger only one refresh.
    """

    def __init__(self, logins: Logins, agent: str, spec: McpServerSpec) -> None:
        self.spec = spec
        self.edition = 0
        self._logins = logins
        self._agent = agent
        self._name = _secret_name(agent, spec.name)
        self._lock = trio.Lock()
        self._challenge = (0, "")
        self._why_not_renewed = ""
        self._is_issuer_down = False  # at the last renewal
        self._not_before_ms: float = 0
        self._renewals = TokenBucket(burst=RENEWALS_AT_ONCE, per_s=1, now_s=self._now_s())

    @property
    def secret_name(self) -> str:
        """The name of the secret that holds the access token."""
        return self._name

    @property
    def target(self) -> LoginTarget:
        """The details that `mcp login` needs to start signing in."""
        assert self.spec.url is not None, "only remote servers have a login"
        client, _ = self._stored()
        issuer = self.spec.oauth_issuer or ""
        return LoginTarget(self.spec.url, issuer, *self._challenge, client)

    async def keep(self, client: OAuthClient, tokens: OAuthTokens) -> None:
        """Store the result of `mcp login`. Raises AkshiError."""
        if client.server_url != self.spec.url:
            raise BadRequest(
                "the server's url changed during the login; log in to the MCP server again"
            )
        check_value(self._name, tokens.access_token)
        async with self._lock:
            if tokens.refresh_token and tokens.client_secret:
                await self._store_secret(client, "client", tokens.client_secret)
            await self._store(replace(client, renews=bool(tokens.refresh_token)), tokens)
            self._challenge = (0, "")

    def refused(self, status: int, challenge: str) -> str:
        """Record that the MCP server rejected a request with the HTTP `status` 401 or 403.

        `challenge` is the WWW-Authenticate header, which the next login uses. Return an error
        message that tells the user what to do.
        """
        self._challenge = (status, challenge)
        command = f"akshi-node mcp login {self._agent}/{self.spec.name}"
        if status != 401:
            return f"it requires more scopes than were granted: {command}"
        if self._stored()[0] is None:
            return f"it requires a login (HTTP status 401): {command}"
        why = f" ({self._why_not_renewed})" if self._why_not_renewed else ""
        if self._is_issuer_down:
            return f"its OAuth issuer is down{why}; the login is kept, so try again later"
        return f"its login has expired{why}: {command}"

    async def renew_if_due(self) -> None:
        """Refresh the access token if it expires soon. On failure, the old token stays in use."""
        _, renew_ms = self._stored()
        if renew_ms is not None and self._logins.wall_ms() >= renew_ms:
            await self.renew(self.edition)

    async def renew(self, edition: int) -> bool:
        """Refresh the OAuth access token, and return whether a newer token now exists.

        `edition` is the version of the token that the caller used. If that token has already been
        replaced, no request is made.
        """
        async with self._lock:
            if edition != self.edition:
                return True
            client, _ = self._stored()
            if client is None or not client.renews or self._logins.wall_ms() < self._not_before_ms:
                return False
            if not self._renewals.take(self._now_s()):
                return False
            who = {"agent": self._agent, "server": self.spec.name}
            why = "the OAuth issuer did not respond"
            is_down = True
            act = self._logins.acts.act(self._agent, f"renewal of the login at {self.spec.name}")
            # A refresh token may be single-use, so shield this: cancelling would lose the new one.
            with act, trio.move_on_after(REQUEST_S, shield=True):
                try:
                    await self._store(client, await self._exchange(client))
                except AkshiError as failure:
                    why = failure.why if isinstance(failure, PortRefused) else str(failure)
                    is_down = isinstance(failure, _IssuerDown)
                else:
                    log.info("mcp.token_renewed", **who)
                    return True
            self._why_not_renewed = why
            self._is_issuer_down = is_down
            self._not_before_ms = self._logins.wall_ms() + PAUSE_MS
            log.warning("mcp.token_not_renewed", why=why, **who)
            return False

    async def _exchange(self, client: OAuthClient) -> OAuthTokens:
        """Exchange the refresh token for new tokens, as in RFC 6749 §6. Raises AkshiError."""
        url = Url.parse(client.token_endpoint)
        hidden = {
            stored.name: stored.value.removeprefix(_FILLER)
            for stored in self._logins.secrets.injections(OF_NODE + self._name, url, "POST")
        }
        refresh_token, secret = (hidden.get(f"{self._name}.{x}", "") for x in ("refresh", "client"))
        if not refresh_token:
            raise RequestFailed("the OAuth refresh token was removed")
        form = {"grant_type": "refresh_token", "refresh_token": refresh_token}
        form |= {"resource": client.resource} if client.resource else {}
        for headers, fields in _client_auth_variants(client, secret):
            try:
                status, _, body = await ask_issuer(
                    "POST",
                    url,
                    [*_FORM_HEADERS, *headers],
                    urlencode(form | fields).encode(),
                    server=client.server_url,
                    issuer=self.spec.oauth_issuer or "",
                )
            except RequestFailed as failure:
                if failure.code is FaultCode.NOT_ALLOWED:
                    raise
                raise _IssuerDown(failure.why) from failure
            found = await long_json.read(body)
            answer: dict[str, Any] = found if isinstance(found, dict) else {}
            if answer.get("error") not in ("invalid_client", "invalid_request"):
                break
        return _tokens_in(status, answer)

    async def _store(self, client: OAuthClient, tokens: OAuthTokens) -> None:
        # Store the refresh token first, so that after a crash it can get a new access token.
        if tokens.refresh_token:
            await self._store_secret(client, "refresh", tokens.refresh_token)
        await self._logins.vault.keep(
            self._name,
            tokens.access_token,
            endpoint=_secret_endpoint(client.server_url),
            agent=self._agent,
        )
        self.edition += 1
        self._why_not_renewed = ""
        self._is_issuer_down = False
        self._not_before_ms = 0
        renew_ms = None
        life_s = tokens.expires_in_s
        if life_s is not None and 0 <= life_s < LIFE_S_MAX:
            renew_ms = self._logins.wall_ms() + int(max(life_s - EARLY_S, life_s / 2) * 1_000)
        with self._logins.database.transaction(fsync=True):
            self._logins.database.execute(
                "INSERT OR REPLACE INTO mcp_logins VALUES (?, ?, ?, ?)",
                (self._agent, self.spec.name, json.dumps(asdict(client)), renew_ms),
            )

    async def _store_secret(self, client: OAuthClient, kind: str, value: str) -> None:
        await self._logins.vault.keep(
            f"{self._name}.{kind}",
            value if len(value) >= VALUE_BYTES_MIN else _FILLER + value,
            endpoint=_secret_endpoint(client.token_endpoint),
            agent=OF_NODE + self._name,
            header=f"OAuth-{kind.title()}",
            format="{}",
        )

    def _now_s(self) -> float:
        return self._logins.wall_ms() / 1_000

    def _stored(self) -> tuple[OAuthClient | None, int | None]:
        """Return the stored OAuth client and the time when its token is due for a refresh.

        Return (None, None) unless there is a login for the server's currently configured URL.
        """
        for text, renew_ms in list(
            self._logins.database.execute(
                "SELECT client, renew_ms FROM mcp_logins WHERE agent = ? AND server = ?",
                (self._agent, self.spec.name),
            )
        ):
            if (client := OAuthClient(**json.loads(text))).server_url == self.spec.url:
                return client, renew_ms
        return None, None


_FORM_HEADERS: Final = (
    ("Content-Type", "application/x-www-form-urlencoded"),
    ("Accept", "application/json"),
)


def _client_auth_variants(
    client: OAuthClient, secret: str
) -> list[tuple[list[tuple[str, str]], dict[str, str]]]:
    """Return the client authentication variants to try, as (headers, form fields) pairs."""
    named = {"client_id": client.client_id}
    if client.auth_method == "client_secret_post":
        return [([], {**named, "client_secret": secret})]
    if client.auth_method != "client_secret_basic":
        return [([], named)]
    pair = f"{quote(client.client_id, safe='')}:{quote(secret, safe='')}"  # RFC 6749 §2.3.1
    basic = [("Authorization", f"Basic {base64.b64encode(pair.encode()).decode()}")]
    return [(basic, {}), (basic, named)]  # some issuers refuse the id in the form, some need it


def _tokens_in(status: int, answer: dict[str, Any]) -> OAuthTokens:
    """Parse a token endpoint's response. Raises RequestFailed."""
    access, refresh, code = (answer.get(key) for key in ("access_token", "refresh_token", "error"))
    if status != 200 or not isinstance(access, str):
        is_named = isinstance(code, str) and _ERROR_CODE.fullmatch(code)
        is_down = status >= 500 or status in {408, 429} or code == "temporarily_unavailable"
        kind = _IssuerDown if is_down else RequestFailed
        raise kind(f"the OAuth issuer responded {code if is_named else f'with status {status}'}")
    try:
        life_s = float(answer.get("expires_in", math.inf))
    except TypeError, ValueError:
        life_s = math.inf
    return OAuthTokens(
        access,
        refresh if isinstance(refresh, str) else "",
        expires_in_s=life_s if 0 < life_s < math.inf else None,
    )


def _secret_endpoint(text: str) -> str:
    """Reduce the URL `text` to its origin and path, the form in which secrets are bound to URLs.

    Raises BadRequest if the URL is malformed.
    """
    try:
        url = Url.parse(text)
    except MalformedInput as malformed:
        raise BadRequest(str(malformed)) from malformed
    return url.origin + url.path.rstrip("/")


def _secret_name(agent: str, server: str) -> str:
    """Return the access token's secret name. Long or ambiguous names get a hash suffix."""
    name = f"mcp.{agent}.{server}"
    if len(name) <= STEM_CHARS_MAX and name.count(".") == 2:
        return name
    digest = hashlib.sha256(f"{agent}/{server}".encode()).hexdigest()[:12]
    return f"{name[: STEM_CHARS_MAX - len(digest) - 1]}.{digest}"
