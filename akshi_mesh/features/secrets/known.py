"""The secret values that this node knows, where each goes, and the search for them.

Two readers, two rules:

- **The owner**, and every file: `cleaned` blots out every secret. Audit records, log lines,
  traces and answers of the API pass here before they are written or told.
- **Agents, servers and peers** may write texts to find out which one is blotted out. So a value
  that can be guessed is only looked for where it can honestly come from, the places that it is
  sent to; one that cannot be guessed is looked for everywhere.

The `Broker` adds secrets to requests at the last moment, and removes them from answers:

    names_for ─▶ [every check of the gate] ─▶ leaks? ─▶ injections ─▶ wire ─▶ redactor ─▶ guest
                                               │            │ recorded         │
                                               └────────────┴── rationed ──────┘

What is revoked, locked or without a value is refused, never left out: a request that its owner
bound to a secret does not go without it. Every use is a record; what is found in requests and
answers is one, too, equal ones of a second in one with a count.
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
from identity.errors import KeyFileError, PassphraseNeeded
from identity.files import load_node_key
from sandbox.audit import AuditCoalescer, AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable, FaultCode, MalformedInput, PortRefused
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import AuditPort
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.secrets import (
    PLAIN,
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
    texts_of,
)
from sync.storage.database import Database

GUESSES_LOG10_MIN: Final = 15.0  # 300 years at 100,000 guesses a second
JUDGED_CHARS: Final = 32  # enough for a random value; judging more takes over 15 ms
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
ROWS_MAX: Final = 4_096  # 64 secrets times 64 agents; guess
FLUSH_S: Final = 1.0
SEARCHED_BYTES: Final = 128 << 10  # in one turn of the loop: 1 to 5 ms
OVERLAP_BYTES: Final = 32 << 10  # more than the longest encoding of a secret
PASSWORD_BYTES: Final = 4 << 10  # of a request; a text that only repeats one takes 1 ms more
# A guest that holds a secret has it from somewhere, or has guessed it: after ten finds within a
# minute it gets none for a minute, and no answer of a place that such a secret is sent to.
FINDS_MAX: Final = 10
FINDS_PER_S: Final = FINDS_MAX / 60
HELD_OFF_MS: Final = 60_000


@lru_cache(maxsize=1_024)
def is_guessable(value: str) -> bool:
    """Return whether fewer than 10 ** GUESSES_LOG10_MIN guesses find `value`. Takes 5 to 15 ms."""
    from zxcvbn import zxcvbn  # its dictionaries take 70 to 300 ms; most nodes hold no secret

    return bool(zxcvbn(value[:JUDGED_CHARS])["guesses_log10"] < GUESSES_LOG10_MIN)


def is_weak(value: str, formats: Sequence[str]) -> bool:
    """Return whether `value`, or the password that it has in one of `formats`, can be guessed."""
    return any(map(is_guessable, guessed_texts(value, formats or [PLAIN])))


def judge(value: str) -> None:
    """Judge `value`, and the password in it, before a search needs that. Call it in a thread."""
    for part in {value, value.partition(":")[2] or value}:
        is_guessable(part)


@dataclass(frozen=True, slots=True)
class Held:
    """A binding and its value, or why there is none. Printing it shows no value.

    `source` is `box`, `$VARIABLE`, or `none` for a binding of the configuration without a value.
    """

    binding: SecretBinding
    value: str | None = field(repr=False)
    source: str
    why: str = ""

    @classmethod
    def in_environment(cls, source: SecretSource, environ: Mapping[str, str]) -> Self:
        """The value of the variable, if it is there and can be used."""
        assert source.variable is not None, "a source of the environment"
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
    """Every binding there is. One in the box goes before the same one in the configuration.

    A binding that the configuration names is only used with a value that was set for exactly
    that binding: who changes the file sends no secret to another place.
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
    """One value, where it is sent, and until when an answer may bring it back."""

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
    """All bindings with their values, and one search for all of them."""

    vault: Vault  # the box
    _: KW_ONLY
    sources: tuple[SecretSource, ...]  # what the configuration names
    environ: Mapping[str, str]  # where some of the values are
    now_ms: Callable[[], int]  # the time by which an old value is forgotten for good
    passed: tuple[str, ...] = ()  # variables that programs get; their credentials are searched for

    def __post_init__(self) -> None:
        self._gone: list[_Value] = []
        self._search = NOTHING
        self._for_others: dict[frozenset[str], Search] = {}
        self._places: dict[str, list[EndpointRule]] = {}
        self._fresh_until_ms: float = 0
        self.refresh()

    def refresh(self) -> None:
        """Read the vault again: it has changed."""
        self.held: Mapping[SecretBinding, Held] = all_held(self.vault, self.sources, self.environ)
        self._fresh_until_ms = 0

    def change(self, sources: tuple[SecretSource, ...], passed: tuple[str, ...] = ()) -> None:
        """Use other sources. Look for the values that are gone for a day or until a restart."""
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
        """Look for the values of `entry`, which left the box, for a day or until a restart."""
        until_ms = self.now_ms() + RETIRED_MS
        values = [entry.value, *(old.value for old in entry.retired)]
        self._gone += [
            _Value(entry.name, value, entry.bindings, until_ms)
            for value in values
            if value is not None
        ]
        self.refresh()

    @property
    def search(self) -> Search:
        """The search for all values in use, and those that were in the last 24 hours."""
        self._renew()
        return self._search

    def search_for_others(self, passwords: frozenset[str] = frozenset()) -> Search:
        """Return the search for the values that nobody can guess, and for these `passwords`.

        It does not know the other passwords, so not even its speed confirms a guess.
        """
        watches = self.search.watches
        if passwords not in self._for_others:
            wanted = [one for one in watches if not one.is_guessable or one.name in passwords]
            is_all = len(wanted) == len(watches)
            self._for_others[passwords] = self._search if is_all else Search(wanted)
        return self._for_others[passwords]

    def _renew(self) -> None:
        """Bring the search and the places up to date, if a value has changed or is too old."""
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
        """Return whether some request to `url` carries the secret `name`, or lately did."""
        return any(
            (rule.scheme, rule.host, rule.port) == (url.scheme, url.host, url.port)
            and rule.covers_path(url.path)
            for rule in self._places.get(name, ())
        )

    def are_known_to(self, url: Url) -> bool:
        """Return whether the server of `url` gets any secret, or lately did, at whatever path."""
        self._renew()
        origin = (url.scheme, url.host, url.port)
        rules = (rule for rules in self._places.values() for rule in rules)
        return any((rule.scheme, rule.host, rule.port) == origin for rule in rules)

    def cleaned(self, text: str) -> str:
        """Return `text` without any secret or the first part of one, for the owner and the disk.

        Messages quote what was wrong and cut it, also in the middle of a secret.
        """
        search = self.search
        if not search.watches:
            return text
        return Redactor(search, with_parts=True).text(text)

    def cleaned_for_others(self, text: str) -> str:
        """Return `text` as a peer may read it, who may have an agent here write guesses."""
        search = self.search_for_others()
        return Redactor(search).text(text) if search.watches else text

    def is_in(self, data: bytes) -> bool:
        """Return whether any secret is in `data`."""
        search = self.search
        return bool(search.watches and search.found(data))

    def _in_use(self) -> list[_Value]:
        values: dict[tuple[str, str], list[SecretBinding]] = {}
        for held in self.held.values():
            if held.value is not None:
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
    """Open the box of `home` and find every value; asks for a passphrase if the box has one.

    The home's lock is held.

    Raises: as `Vault.open`; UsageError: a passphrase is wanted and nobody can be asked.
    """
    return KnownSecrets(
        _open_vault(home),
        sources=config.secrets,
        environ=os.environ,
        now_ms=settled_ms,
        passed=passed_variables(config),
    )


def _open_vault(home: Home) -> Vault:
    return Vault.open(key_source(home))


def key_source(home: Home) -> KeySource:
    """Return the places where the key of the secrets of `home` may be."""
    from akshi_mesh.cli.passphrase import ask_new, ask_secrets

    return KeySource(
        home=home,
        environ=os.environ,
        passphrase=ask_secrets,
        new_passphrase=ask_new,
        wants_passphrase=lambda: _is_key_sealed(home),
        keyring=system_keyring,
    )


def _is_key_sealed(home: Home) -> bool:
    try:
        load_node_key(home.path)
    except PassphraseNeeded:
        return True
    return False


@dataclass(frozen=True, slots=True, order=True)
class Revocation:
    """A secret that must not be used; an empty `agent` or `place` means any."""

    name: str
    agent: str = ""
    place: str = ""

    def covers(self, name: str, agent: str, place: str) -> bool:
        return self.name == name and self.agent in {"", agent} and self.place in {"", place}


class SecretRevocations:
    """The revocations, in memory for every call and in the database for the next start.

    A row revokes a grant; no row means that the binding holds. A grant is a name, an agent and a
    place. A revocation names a secret, and may leave out the agent (every agent) or the place
    (every endpoint). It survives a restart and holds from the next call.
    """

    def __init__(self, database: Database) -> None:
        database.create(TABLES)
        self._database = database
        rows = database.execute("SELECT name, agent, place, at_ms FROM secret_revocations")
        self._rows = {Revocation(*row[:3]): int(row[3]) for row in rows}

    def __len__(self) -> int:
        return len(self._rows)

    def revoked(self, name: str, agent: str, place: str) -> bool:
        """Return True if `agent` must not use `name` at `place`."""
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
        """Read the revocations again after a commit or a rollback."""
        rows = self._database.execute("SELECT name, agent, place, at_ms FROM secret_revocations")
        self._rows = {Revocation(*row[:3]): int(row[3]) for row in rows}


@dataclass(slots=True)
class SecretUse:
    """The number of uses since the start of the node, and the time of the last one."""

    count: int = 0
    last_ms: int = 0


@dataclass(eq=False, repr=False)
class Broker:
    """The `SecretsPort` of a node, and the service that writes its merged audit records."""

    known: KnownSecrets
    grants: SecretRevocations
    _: KW_ONLY
    audit: AuditPort
    now_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self.uses: dict[tuple[str, str, str], SecretUse] = {}
        self._folding = AuditCoalescer()
        self._finds: dict[str, TokenBucket] = {}
        self._held_off: dict[str, int] = {}

    @property
    def held(self) -> tuple[Held, ...]:
        """Return every binding with its value, or with the reason why it has none."""
        return tuple(self.known.held.values())

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        """Return the names of the secrets in this request, for the person who approves it."""
        return tuple(
            sorted(binding.name for binding in chosen(self.known.held, agent, url, method))
        )

    def injections(self, agent: str, url: Url, method: str) -> tuple[Injection, ...]:
        """Return the headers with secrets for this request, and record their use.

        Raises:
            PortRefused: a grant is revoked, a value is missing, or the agent leaked too often.
            AuditUnavailable: the use could not be recorded; nothing may be sent.
        """
        wanted = [
            self.known.held[binding] for binding in chosen(self.known.held, agent, url, method)
        ]
        if wanted and self._is_held_off(agent):
            why = "too many requests or answers of this agent contained secrets"
            raise PortRefused(FaultCode.RATE_LIMITED, why)
        found = [self._injection(held, agent) for held in wanted]
        for held in wanted:
            self._note_use(agent, held)
        return tuple(found)

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> str | None:
        """Return the name of a secret in the `texts` of an agent, and record it.

        One that can be guessed is recorded and no more: a refusal would say which guess is right.
        So does the time of a find. Therefore a password is looked for only in the beginning of
        texts that `are_sent` to a server.

        Raises:
            AuditUnavailable: it was found and could not be recorded.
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
        found = self.known.search_for_others().found(*texts)
        for watch in found:
            self._fold(agent, watch.name, "leak")
        if not found:
            return None
        self._count_find(agent)
        return found[0].name

    def _record_passwords(self, agent: str, texts: Sequence[bytes]) -> None:
        search = self.known.search
        if search is self.known.search_for_others():  # there is no password
            return
        beginning = b"\0".join(text[:PASSWORD_BYTES] for text in texts)[:PASSWORD_BYTES]
        for watch in search.found(beginning):
            if watch.is_guessable:
                self._fold(agent, watch.name, "leak")

    def are_known_to(self, url: Url) -> bool:
        """Return whether the server of `url` gets a secret of this node, in whatever request."""
        return self.known.are_known_to(url)

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        """Return a redactor for one answer to `agent` from `urls`.

        What it finds is recorded: its methods raise AuditUnavailable where that fails.

        Raises:
            PortRefused: the agent has found too much; it gets no more answers from there now.
        """
        guessable = frozenset(
            watch.name
            for watch in self.known.search.watches
            if watch.is_guessable and any(self.known.is_sent_to(watch.name, url) for url in urls)
        )
        if guessable and self._is_held_off(agent):
            why = "the answer is withheld: too many answers contained secrets"
            raise PortRefused(FaultCode.RATE_LIMITED, why)

        def on_found(watch: Watch) -> None:
            self._fold(agent, watch.name, "redacted")
            if watch.is_guessable:
                self._count_find(agent)

        return Redactor(self.known.search_for_others(guessable), on_found)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Write the merged audit records after each second, and the rest at the end."""
        task_status.started()
        try:
            while True:
                await wait_tick(FLUSH_S)
                self._write(self._folding.due(self.now_ms()))
                self._forget()
        finally:
            self._write(self._folding.drain())

    def _write(self, records: list[AuditRecord]) -> None:
        """Write records of repeated finds. If that fails, the node continues."""
        try:
            for record in records:
                self.audit.record(record)
        except AuditUnavailable as unavailable:
            log.warning("audit.unavailable", why=str(unavailable), hint=unavailable.hint)

    def _forget(self) -> None:
        """Delete old values from the disk when they need no search any more."""
        try:
            self.known.vault.forget_retired(self.known.now_ms())
        except (Unavailable, KeyFileError) as failure:
            log.warning("secrets.kept", why=str(failure))

    def _injection(self, held: Held, agent: str) -> Injection:
        binding = held.binding
        if self.grants.revoked(binding.name, agent, binding.place):
            why = f"the grant of secret {binding.name!r} is revoked"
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

    def _fold(self, agent: str, name: str, code: str) -> None:
        for record in self._folding.admit(self._record(agent, name, code, detail="")):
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

    def _is_held_off(self, agent: str) -> bool:
        return self.known.now_ms() < self._held_off.get(agent, 0)

    def _count_find(self, agent: str) -> None:
        now_ms = self.known.now_ms()
        if agent not in self._finds:
            budget = TokenBucket(burst=FINDS_MAX, per_s=FINDS_PER_S, now_s=now_ms / 1000)
            self._finds[agent] = budget
        self._finds[agent].charge(1)
        if self._finds[agent].wait_s(now_ms / 1000) > 0:
            self._held_off[agent] = now_ms + HELD_OFF_MS
