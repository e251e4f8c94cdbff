"""Track the node's secret values and their bindings, and detect them in data.

Redaction depends on the reader:

- For **the owner** and for files, `cleaned` redacts every secret. Audit records, log lines, traces
  and API responses all pass through it.
- **Agents, servers and peers** could use redaction as an oracle by submitting guesses. A guessable
  value is therefore only redacted in responses from the endpoints that it is sent to. An
  unguessable value is redacted everywhere.

The `Broker` adds secrets to requests at the last moment, and redacts them from responses:

    names_for ─▶ [every check of the gate] ─▶ leaks? ─▶ injections ─▶ wire ─▶ redactor ─▶ guest
                                               │            │ audited          │
                                               └────────────┴── rate-limited ──┘

If a request's secret is revoked, locked or unset, the request is refused instead of being sent
without it. Every use and every detection is audited, and identical detections within one second are
coalesced.
"""

import math
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import lru_cache
from typing import Final, NoReturn, Self

import structlog
import trio

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.config.model import Config
from akshi_mesh.features.secrets.vault import (
    RETIRED_MS,
    KeySource,
    SecretEntry,
    Vault,
    system_keyring,
)
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import settled_ms
from identity.errors import KeyFileError
from identity.files import is_key_sealed
from sandbox.audit import AuditCoalescer, AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable, FaultCode, MalformedInput, PortRefused
from sandbox.pacing import alarm
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import AuditPort
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.secrets import (
    OVERLAP_BYTES,
    PLAIN,
    SEARCHED_BYTES,
    Injection,
    Redactor,
    Search,
    SecretBinding,
    SecretSource,
    Watch,
    check_value,
    chosen,
    credential_in,
    guessed_texts,
    is_scanned_for,
    texts_of,
)
from sync.storage.database import Database

GUESSES_LOG10_MIN: Final = 15.0  # 300 years at 100,000 guesses a second
JUDGED_CHARS: Final = 32  # enough for a random value; estimating longer ones takes over 15 ms
NOTHING: Final = Search(())
log = structlog.get_logger()
TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS secret_revocations (
    name TEXT NOT NULL,
    agent TEXT NOT NULL,
    place TEXT NOT NULL,
    at_ms INTEGER NOT NULL,
    PRIMARY KEY (name, agent, place)
) STRICT, WITHOUT ROWID
""",
)
ROWS_MAX: Final = 4_096  # an estimate: 64 secrets for each of 64 agents
FLUSH_S: Final = 1.0
PASSWORD_BYTES: Final = 4 << 10  # scanned per request for weak secrets; 1 ms in the worst case
# A guest that knows a secret has either stolen or guessed it. After ten detections in a minute, it
# is blocked for a minute from using secrets, and from reading responses from endpoints that receive
# a guessable one.
FINDS_MAX: Final = 10
FINDS_PER_S: Final = FINDS_MAX / 60
HELD_OFF_MS: Final = 60_000


@lru_cache(maxsize=1_024)
def is_guessable(value: str) -> bool:
    """Return whether zxcvbn estimates that `value` takes under 10 ** GUESSES_LOG10_MIN guesses.

    This blocks for 5 to 15 ms.
    """
    from zxcvbn import zxcvbn  # its dictionaries take 70 to 300 ms; most nodes hold no secret

    return bool(zxcvbn(value[:JUDGED_CHARS])["guesses_log10"] < GUESSES_LOG10_MIN)


def is_weak(value: str, formats: Sequence[str]) -> bool:
    """Return whether the secret `value` is easy to guess.

    If one of the header `formats` uses it for HTTP Basic authentication, the password is checked.
    """
    return any(map(is_guessable, guessed_texts(value, formats or [PLAIN])))


def judge(value: str) -> None:
    """Warm the `is_guessable` cache for `value` and its password part. Call it in a thread."""
    for part in {value, value.partition(":")[2] or value}:
        is_guessable(part)


@dataclass(frozen=True, slots=True)
class Held:
    """A secret's value, paired with one endpoint that it may be sent to.

    Attributes:
        binding: the secret's name, and where and how it may be sent.
        value: the value, or None if it is missing. The repr omits it.
        source: `box` (the vault), `$VARIABLE`, or `none` if no value was stored.
        why: why the value is missing, or empty.
    """

    binding: SecretBinding
    value: str | None = field(repr=False)
    source: str
    why: str = ""

    @classmethod
    def in_environment(cls, source: SecretSource, environ: Mapping[str, str]) -> Self:
        """Read a secret from its environment variable, recording why if it is unset or invalid."""
        assert source.variable is not None, "the source must be an environment variable"
        shown = f"${source.variable}"
        value = environ.get(source.variable)
        if value is None:
            why = f"the environment variable {source.variable} is not set"
            return cls(source.binding, None, shown, why)
        try:
            check_value(source.binding.name, value)
        except MalformedInput as malformed:
            return cls(source.binding, None, shown, f"{shown}: {malformed.why}")
        return cls(source.binding, value, shown)


def all_held(
    vault: Vault, sources: tuple[SecretSource, ...], environ: Mapping[str, str]
) -> dict[SecretBinding, Held]:
    """Return every secret binding (where a secret may be sent) with its value.

    A binding in the vault overrides the same one in the configuration.

    A configured binding only gets a vault value that was stored for exactly that binding, so
    editing the file cannot redirect a secret to another endpoint.
    """
    held: dict[SecretBinding, Held] = {}
    for source in sources:
        name = source.binding.name
        if source.variable is not None:
            held[source.binding] = Held.in_environment(source, environ)
        elif name in vault.entries:
            why = f"secret {name!r} was stored for another endpoint: akshi-node secrets set {name}"
            held[source.binding] = Held(source.binding, None, "none", why)
        else:
            why = f"secret {name!r} has no value: akshi-node secrets set {name}"
            held[source.binding] = Held(source.binding, None, "none", why)
    for entry in vault.entries.values():
        for binding in entry.bindings:
            held[binding] = Held(binding, entry.value, "box", vault.locked)
    return held


@dataclass(frozen=True, slots=True)
class _Value:
    """A secret value to redact until `until_ms`, and the endpoints that it may be sent to."""

    name: str
    value: str
    bindings: tuple[SecretBinding, ...]
    until_ms: float = math.inf

    @property
    def watch(self) -> Watch:
        formats = [binding.format for binding in self.bindings]
        return Watch.over(
            self.name, *texts_of(self.value, formats), is_guessable=is_weak(self.value, formats)
        )


def passed_variables(config: Config) -> tuple[str, ...]:
    """Return the names of the node's environment variables that MCP servers get."""
    servers = (server for agent in config.agents for server in agent.mcp_servers)
    return tuple(sorted({name for server in servers for name in server.env}))


@dataclass(eq=False, repr=False)
class KnownSecrets:
    """All secrets and where they may be sent, with a matcher that detects their values in data."""

    vault: Vault
    _: KW_ONLY
    sources: tuple[SecretSource, ...]  # the secrets declared in the configuration
    environ: Mapping[str, str]
    now_ms: Callable[[], int]  # the clock for expiring old values
    passed: tuple[str, ...] = ()  # variables passed to MCP servers, which may contain credentials

    def __post_init__(self) -> None:
        self._gone: list[_Value] = []
        self._search = NOTHING
        self._for_others: dict[frozenset[str], Search] = {}
        self._places: dict[str, list[EndpointRule]] = {}
        self._fresh_until_ms: float = 0
        self.listeners: Sequence[Callable[[], None]] = ()  # see `NodeContext.secrets_changed`
        self.refresh()

    def refresh(self) -> None:
        """Reload the secrets and their allowed endpoints after the vault has changed."""
        self.held: Mapping[SecretBinding, Held] = all_held(self.vault, self.sources, self.environ)
        self._fresh_until_ms = 0
        self.announce_change()

    def announce_change(self) -> None:
        """Tell the features that hold a secret's value to look it up again."""
        for listener in self.listeners:
            listener()
        alarm.ring()

    def change(self, sources: tuple[SecretSource, ...], passed: tuple[str, ...] = ()) -> None:
        """Switch to the secrets of a reloaded configuration.

        Values that are no longer in use stay redacted for a day, or until a restart.
        """
        before = self._in_use()
        self.sources = sources
        self.passed = passed
        self.refresh()
        kept = {(value.name, value.value) for value in self._in_use()}
        until_ms = self.now_ms() + RETIRED_MS
        self._gone += [
            replace(value, until_ms=until_ms)
            for value in before
            if (value.name, value.value) not in kept
        ]

    def removed(self, entry: SecretEntry) -> None:
        """Keep redacting the values of a deleted entry for a day, or until a restart."""
        until_ms = self.now_ms() + RETIRED_MS
        values = [entry.value, *(old.value for old in entry.retired)]
        self._gone += [
            _Value(entry.name, value, entry.bindings, until_ms)
            for value in values
            if value is not None and is_scanned_for(value)
        ]
        self.refresh()

    @property
    def search(self) -> Search:
        """A matcher that finds any current secret value, or one retired in the last 24 hours."""
        self._renew()
        return self._search

    def matcher_for_untrusted_text(self, passwords: frozenset[str] = frozenset()) -> Search:
        """Return a matcher for finding secrets in text that an agent or peer can influence.

        It matches all hard-to-guess secrets, plus the guessable ones named in `passwords`. Other
        guessable secrets are not searched for, because a match, or even its timing, would confirm a
        guess.
        """
        watches = self.search.watches
        if passwords not in self._for_others:
            wanted = [
                watch for watch in watches if not watch.is_guessable or watch.name in passwords
            ]
            is_all = len(wanted) == len(watches)
            self._for_others[passwords] = self._search if is_all else Search(wanted)
        return self._for_others[passwords]

    def _renew(self) -> None:
        """Rebuild the secret matcher and endpoint index if a secret has changed or expired."""
        if self._fresh_until_ms == math.inf:  # nothing expires, so skip the clock
            return
        now_ms = self.now_ms()
        if now_ms >= self._fresh_until_ms:
            self._gone = [gone for gone in self._gone if gone.until_ms > now_ms]
            values = [*self._in_use(), *self._retired(now_ms), *self._gone]
            self._places = {}
            for value in values:
                rules = [binding.endpoint for binding in value.bindings]
                self._places.setdefault(value.name, []).extend(rules)
            self._search = Search([value.watch for value in values])
            self._for_others = {}
            self._fresh_until_ms = min((value.until_ms for value in values), default=math.inf)

    def is_sent_to(self, name: str, url: Url) -> bool:
        """Return whether `url` is, or recently was, an allowed endpoint for the secret `name`."""
        return any(
            (rule.scheme, rule.host, rule.port) == (url.scheme, url.host, url.port)
            and rule.covers_path(url.path)
            for rule in self._places.get(name, ())
        )

    def has_secret_for(self, url: Url) -> bool:
        """Return whether any secret is, or recently was, bound to the origin of `url`."""
        self._renew()
        origin = (url.scheme, url.host, url.port)
        rules = (rule for rules in self._places.values() for rule in rules)
        return any((rule.scheme, rule.host, rule.port) == origin for rule in rules)

    def cleaned(self, text: str) -> str:
        """Redact every secret from `text`, for the owner or for storage.

        Prefixes of secrets are also redacted, because error messages may truncate a quoted value.
        """
        search = self.search
        if not search.watches:
            return text
        return Redactor(search, with_parts=True).text(text)

    def cleaned_for_others(self, text: str) -> str:
        """Redact secrets from `text` before it goes to a peer.

        Easily guessed secrets are left in, because redacting one would confirm the peer's guess.
        """
        search = self.matcher_for_untrusted_text()
        return Redactor(search).text(text) if search.watches else text

    def is_in(self, data: bytes) -> bool:
        search = self.search
        return bool(search.watches and search.found(data))

    def _in_use(self) -> list[_Value]:
        values: dict[tuple[str, str], list[SecretBinding]] = {}
        for held in self.held.values():
            if held.value is not None and is_scanned_for(held.value):
                values.setdefault((held.binding.name, held.value), []).append(held.binding)
        for name in self.passed:
            if credential := credential_in(name, self.environ.get(name, "")):
                values.setdefault((name, credential), [])
        return [_Value(name, value, tuple(of)) for (name, value), of in values.items()]

    def _retired(self, now_ms: int) -> list[_Value]:
        return [
            _Value(entry.name, old.value, entry.bindings, old.until_ms)
            for entry in self.vault.entries.values()
            for old in entry.retired
            if old.until_ms > now_ms
        ]


def open_secrets(home: Home, config: Config) -> KnownSecrets:
    """Open the vault and load all secrets, prompting for a passphrase if one is needed.

    The caller must hold the home's lock.

    Raises:
        KeyFileError, Damaged: see `Vault.open`.
        UsageError: a passphrase is needed, but prompting is not possible.
    """
    return KnownSecrets(
        Vault.open(key_source(home)),
        sources=config.secrets,
        environ=os.environ,
        now_ms=settled_ms,
        passed=passed_variables(config),
    )


def key_source(home: Home) -> KeySource:
    """Return the sources from which the vault key of `home` can be obtained."""
    from akshi_mesh.process.passphrase import ask_new, ask_secrets

    return KeySource(
        home=home,
        environ=os.environ,
        passphrase=ask_secrets,
        new_passphrase=ask_new,
        wants_passphrase=lambda: is_key_sealed(home.path),
        keyring=system_keyring,
    )


@dataclass(frozen=True, slots=True, order=True)
class Revocation:
    """A ban on using the secret `name` by `agent` at the endpoint `place`.

    An empty `agent` means all agents, and an empty `place` means all endpoints.
    """

    name: str
    agent: str = ""
    place: str = ""

    def covers(self, name: str, agent: str, place: str) -> bool:
        return self.name == name and self.agent in {"", agent} and self.place in {"", place}


class SecretRevocations:
    """Secret revocations, cached in memory and persisted in the database.

    A binding is valid unless a revocation covers it. A revocation names a secret, and optionally an
    agent and an endpoint. It applies from the next call and survives a restart.
    """

    def __init__(self, database: Database) -> None:
        database.create(TABLES)
        self._database = database
        self.reload()

    def __len__(self) -> int:
        return len(self._rows)

    def revoked(self, name: str, agent: str, place: str) -> bool:
        return any(row.covers(name, agent, place) for row in self._rows)

    def of(self, name: str) -> list[Revocation]:
        return sorted(row for row in self._rows if row.name == name)

    def revoke(self, wanted: Revocation, *, now_ms: int) -> None:
        """Add a revocation in the open transaction."""
        self._database.execute(
            "INSERT OR IGNORE INTO secret_revocations VALUES (?, ?, ?, ?)",
            (wanted.name, wanted.agent, wanted.place, now_ms),
        )
        # Do not wait for the commit: it is safer to refuse a revoked secret too early.
        self._rows.setdefault(wanted, now_ms)

    def restore(self, row: Revocation) -> None:
        """Remove a revocation in the open transaction. Call `reload` after its commit."""
        self._database.execute(
            "DELETE FROM secret_revocations WHERE name = ? AND agent = ? AND place = ?",
            (row.name, row.agent, row.place),
        )

    def reload(self) -> None:
        """Read the revocations from the database. Call this after a commit or a rollback."""
        rows = self._database.execute("SELECT name, agent, place, at_ms FROM secret_revocations")
        self._rows = {Revocation(*row[:3]): int(row[3]) for row in rows}


@dataclass(slots=True)
class SecretUse:
    """How often a secret has been used since the node started, and when it was last used."""

    count: int = 0
    last_ms: int = 0


@dataclass(eq=False, repr=False)
class Broker:
    """Injects secrets into requests and detects leaks (the node's `SecretsPort`).

    Its `run` method flushes coalesced audit records.
    """

    known: KnownSecrets
    grants: SecretRevocations
    _: KW_ONLY
    audit: AuditPort
    now_ms: Callable[[], int]
    require_confirmed: Callable[[], None] = lambda: None  # raises PortRefused during a hold

    def __post_init__(self) -> None:
        self.uses: dict[tuple[str, str, str], SecretUse] = {}
        self._coalescer = AuditCoalescer()
        self._hits: dict[str, TokenBucket] = {}
        self._blocked_until_ms: dict[str, int] = {}

    @property
    def held(self) -> tuple[Held, ...]:
        return tuple(self.known.held.values())

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        """Return the names of the secrets that a request would carry, for approval prompts."""
        return tuple(
            sorted(binding.name for binding in chosen(self.known.held, agent, url, method))
        )

    def injections(
        self, agent: str, url: Url, method: str, *, are_sent: bool = True
    ) -> tuple[Injection, ...]:
        """Return the secret headers for this request, and record their use if they `are_sent`.

        Raises:
            PortRefused: a grant is revoked, a value is missing, or the agent leaked too often.
            AuditUnavailable: the use could not be recorded; nothing may be sent.
        """
        wanted = [
            self.known.held[binding] for binding in chosen(self.known.held, agent, url, method)
        ]
        if wanted and self._is_blocked(agent):
            why = "too many of this agent's requests or responses contained secrets"
            raise PortRefused(FaultCode.RATE_LIMITED, why)
        found = [self._injection(held, agent) for held in wanted]
        if are_sent:
            for held in wanted:
                self._note_use(agent, held)
        return tuple(found)

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> str | None:
        """Return the name of a secret found in an agent's `texts`, or None. Hits are audited.

        A guessable secret is audited but not returned, because a refusal would confirm the guess.
        Timing could do the same, so guessable secrets are only searched for at the start of
        `texts`, and only if they `are_sent` to a server.

        Raises:
            AuditUnavailable: a secret was found but could not be audited.
        """
        if not self.known.search.watches:
            return None
        if are_sent:
            self._record_passwords(agent, texts)
        if sum(map(len, texts)) <= SEARCHED_BYTES:
            return self._leak(agent, *texts)
        for text in texts:
            for start in range(0, len(text), SEARCHED_BYTES):
                found = self._leak(agent, text[start : start + SEARCHED_BYTES + OVERLAP_BYTES])
                if found is not None:
                    return found
                await trio.lowlevel.checkpoint()
        return None

    def _leak(self, agent: str, *texts: bytes) -> str | None:
        found = self.known.matcher_for_untrusted_text().found(*texts)
        for watch in found:
            self._audit_hit(agent, watch.name, "leak")
        if not found:
            return None
        self._count_hit(agent)
        return found[0].name

    def _record_passwords(self, agent: str, texts: Sequence[bytes]) -> None:
        search = self.known.search
        if search is self.known.matcher_for_untrusted_text():  # no secret is guessable
            return
        beginning = b"\0".join(text[:PASSWORD_BYTES] for text in texts)[:PASSWORD_BYTES]
        for watch in search.found(beginning):
            if watch.is_guessable:
                self._audit_hit(agent, watch.name, "leak")

    def has_secret_for(self, url: Url) -> bool:
        return self.known.has_secret_for(url)

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        """Return a redactor for one response from `urls` to `agent`.

        Hits are audited, so the redactor's methods can raise AuditUnavailable.

        Raises:
            PortRefused: the agent is temporarily blocked after too many hits.
        """
        guessable = frozenset(
            watch.name
            for watch in self.known.search.watches
            if watch.is_guessable and any(self.known.is_sent_to(watch.name, url) for url in urls)
        )
        if guessable and self._is_blocked(agent):
            why = "the response was withheld: too many responses contained secrets"
            raise PortRefused(FaultCode.RATE_LIMITED, why)

        def on_found(watch: Watch) -> None:
            self._audit_hit(agent, watch.name, "redacted")
            if watch.is_guessable:
                self._count_hit(agent)

        return Redactor(self.known.matcher_for_untrusted_text(guessable), on_found)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Flush coalesced audit records every second, and once more on shutdown."""
        task_status.started()
        try:
            while True:
                await wait_tick(FLUSH_S)
                self._write(self._coalescer.due(self.now_ms()))
                self._forget()
        finally:
            self._write(self._coalescer.drain())

    def _write(self, records: list[AuditRecord]) -> None:
        """Write coalesced audit records. A failure is only logged."""
        try:
            for record in records:
                self.audit.record(record)
        except AuditUnavailable as unavailable:
            log.warning("audit.unavailable", why=str(unavailable), hint=unavailable.hint)

    def _forget(self) -> None:
        """Delete secrets' previous values from disk once they no longer need to be redacted."""
        try:
            self.known.vault.forget_retired(self.known.now_ms())
        except (Unavailable, KeyFileError) as failure:
            log.warning("secrets.kept", why=str(failure))

    def _injection(self, held: Held, agent: str) -> Injection:
        self.require_confirmed()
        binding = held.binding
        if self.grants.revoked(binding.name, agent, binding.place):
            why = f"access to secret {binding.name!r} is revoked"
            raise PortRefused(FaultCode.NOT_ALLOWED, why)
        if held.value is None:
            raise PortRefused(FaultCode.UNAVAILABLE, held.why)
        return Injection(binding.name, binding.header, binding.written(held.value))

    def _note_use(self, agent: str, held: Held) -> None:
        binding = held.binding
        self.audit.record(self._record(agent, binding.name, "used", detail=binding.place))
        use = self.uses.setdefault((binding.name, agent, binding.place), SecretUse())
        use.count += 1
        use.last_ms = self.now_ms()

    def _audit_hit(self, agent: str, name: str, code: str) -> None:
        for record in self._coalescer.admit(self._record(agent, name, code, detail="")):
            self.audit.record(record)

    def _record(self, agent: str, name: str, code: str, *, detail: str) -> AuditRecord:
        return AuditRecord.of_change(
            at_ms=self.now_ms(),
            event=AuditEvent.SECRET,
            agent=agent,
            code=code,
            detail=detail,
            facts=(("subject", name),),
        )

    def _is_blocked(self, agent: str) -> bool:
        return self.known.now_ms() < self._blocked_until_ms.get(agent, 0)

    def _count_hit(self, agent: str) -> None:
        now_ms = self.known.now_ms()
        if agent not in self._hits:
            budget = TokenBucket(burst=FINDS_MAX, per_s=FINDS_PER_S, now_s=now_ms / 1000)
            self._hits[agent] = budget
        self._hits[agent].charge(1)
        if self._hits[agent].wait_s(now_ms / 1000) > 0:
            self._blocked_until_ms[agent] = now_ms + HELD_OFF_MS
