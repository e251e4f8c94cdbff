"""Track the descriptions and skills of this node's agents.

Each comes from the first source that has it: runtime.toml, the agent card of the backing A2A
server, or the source docstring. Cards are stored, because a server may be offline, and a native
agent with an `a2a_port` only runs while it has tasks. A typed agent's schemas are stored as its
card, so that they stay known while it is stopped.
"""

import json
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import Final

import trio

from akshi_mesh.features.directory.docstring import docstring_of
from akshi_mesh.process.containment import contained
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.http_fetch import HttpPort, OutboundRequest
from sandbox.errors import MalformedInput, PortRefused
from sandbox.formats import guest_json
from sandbox.formats.a2a.card import card_urls, is_card
from sandbox.formats.a2a.profile import Profile
from sandbox.formats.a2a.protocol import V1_0, VERSION_HEADER
from sandbox.formats.agent_schemas import schemas_in
from sandbox.pacing.background import Background
from sandbox.rules.approvals import RULE_DEFAULT
from sandbox.rules.endpoint import Url
from sync.errors import StorageUnavailable
from sync.storage.database import Database

CARDS: Final = """
CREATE TABLE IF NOT EXISTS agent_cards (
    agent TEXT PRIMARY KEY,
    server TEXT NOT NULL,
    profile TEXT NOT NULL
) STRICT, WITHOUT ROWID
"""
FILE_FRESH_S: Final = 2.0
CARD_FRESH_S: Final = 300.0  # matches the cache lifetime of this node's own cards
CARD_RETRY_S: Final = 15.0
CARD_S: Final = 10.0  # timeout for fetching an agent card
CARD_CHARS_MAX: Final = 128 << 10
WAIT_S: Final = 1.5  # then the cached profile is used; shorter than a peer's timeout


@dataclass(slots=True)
class _Reading:
    """The cached agent card and docstring of the agent configured by `spec`."""

    spec: AgentSpec
    card: Profile
    docstring: Profile = field(default_factory=Profile)
    stale_s: float = -math.inf
    done: trio.Event = field(default_factory=trio.Event)


@dataclass(eq=False, repr=False)
class AgentProfiles:
    """Loads and caches the profiles (description and skills) of this node's agents."""

    database: Database
    agents: Mapping[str, AgentSpec]
    http: HttpPort
    _: KW_ONLY
    is_stopped: Callable[[str], bool]  # a stopped agent's card is not fetched
    note: Callable[[str, str], None]  # audits that an agent's card is being fetched from a URL
    cleaned: Callable[[str], str]  # redacts secrets

    def __post_init__(self) -> None:
        self.database.create((CARDS,))
        self._readings: dict[str, _Reading] = {}
        self._background = Background()
        self.run = self._background.run

    async def of(self, is_wanted: Callable[[str], bool]) -> dict[str, Profile]:
        """Return {name: profile} for each local agent whose name `is_wanted` accepts.

        Stale profiles are reloaded. If that takes more than WAIT_S seconds, the cached ones are
        used.
        """
        readings = [self._reading(spec) for name, spec in self.agents.items() if is_wanted(name)]
        for reading in readings:
            if reading.stale_s <= trio.current_time() and self._background.is_running:
                reading.stale_s = math.inf
                reading.done = trio.Event()
                self._background.start_soon(self._read, reading)
        with trio.move_on_after(WAIT_S):
            for reading in readings:
                await reading.done.wait()
        found = {}
        for reading in readings:
            profile = reading.spec.profile.over(reading.card).over(reading.docstring)
            found[reading.spec.name] = self._without_secrets(profile)
            await trio.lowlevel.checkpoint()
        return {name: profile for name, profile in found.items() if is_wanted(name)}

    def keep_card(self, agent: str, card: Profile) -> None:
        """Store `card`, the A2A agent card published by the server that implements `agent`."""
        if agent not in self.agents:
            return
        reading = self._reading(self.agents[agent])
        card = self._without_secrets(card)
        if card != reading.card:
            reading.card = card
            schemas = {"schemas": card.schemas} if card.schemas else {}
            row = agent, _server_of(reading.spec), json.dumps(card.as_json() | schemas)
            with suppress(StorageUnavailable), self.database.transaction():
                self.database.execute("INSERT OR REPLACE INTO agent_cards VALUES (?, ?, ?)", row)

    def card_of(self, agent: str) -> Profile:
        return self._reading(self.agents[agent]).card

    def _without_secrets(self, profile: Profile) -> Profile:
        if profile.schemas:
            schemas = schemas_in({"schemas": self.cleaned(profile.schemas)})
            return replace(self._without_secrets(replace(profile, schemas="")), schemas=schemas)
        text = json.dumps(profile.as_json(), ensure_ascii=False)
        try:
            return profile if (clean := self.cleaned(text)) == text else _read(clean)
        except ValueError:  # redacting a secret broke the JSON syntax
            return Profile()

    def _reading(self, spec: AgentSpec) -> _Reading:
        reading = self._readings.get(spec.name)
        if reading is None or reading.spec is not spec:
            stored = self.database.value(
                "SELECT profile FROM agent_cards WHERE agent = ? AND server = ?",
                (spec.name, _server_of(spec)),
            )
            reading = self._readings[spec.name] = _Reading(spec, _read(stored or "{}"))
        return reading

    async def _read(self, reading: _Reading) -> None:
        spec = reading.spec
        fresh_s = FILE_FRESH_S
        with contained("directory.not_read", agent=spec.name):
            if not spec.url:
                description = await trio.to_thread.run_sync(docstring_of, spec)
                reading.docstring = Profile.read({"description": description})
            elif self._may_ask_server(spec):
                fresh_s = CARD_RETRY_S
                card = await self._fetch_card(spec)
                if card is not None and self.agents.get(spec.name) is spec:
                    self.keep_card(spec.name, card)
                    fresh_s = CARD_FRESH_S
        reading.stale_s = trio.current_time() + fresh_s
        reading.done.set()

    def _may_ask_server(self, spec: AgentSpec) -> bool:
        """Return whether the node may fetch an agent card from the server behind an agent.

        It may not if the agent is stopped, or the agent's HTTP requests need approval.
        """
        when = spec.approval.get(Capability.HTTP_FETCH, RULE_DEFAULT).when
        return when in {"high", "never"} and not self.is_stopped(spec.name)

    async def _fetch_card(self, spec: AgentSpec) -> Profile | None:
        """Fetch the A2A agent card from the server at `spec.url`, and return it as a `Profile`.

        Return None if the request is refused, or the server has no valid card.
        """
        origin = Url.parse(spec.url).origin
        self.note(spec.name, origin)
        for address in card_urls(spec.url):
            request = OutboundRequest(
                spec.name,
                Url.parse(address),
                "GET",
                ((VERSION_HEADER, V1_0),),
                b"",
                rules=tuple(replace(rule, follows=True) for rule in spec.endpoints),
                timeout_s=CARD_S,
                stop_reason=lambda: None if self.agents.get(spec.name) is spec else "changed",
                hop=lambda url, _: (
                    None if url.origin == origin else "the redirect leaves the server"
                ),
            )
            try:
                reply = json.loads(await self.http.fetch(request))
            except PortRefused:
                return None
            with suppress(MalformedInput):
                card = guest_json.read(reply.get("body", ""), chars_max=CARD_CHARS_MAX)
                if reply["status"] == 200 and is_card(card):
                    return Profile.read(card)
        return None


def _server_of(spec: AgentSpec) -> str:
    """Return a string that identifies an agent's server: its URL, or its source, command and port.

    It is stored with the agent's card, so that a new agent with the same name does not inherit the
    card.
    """
    return spec.url or json.dumps([spec.source, spec.command, spec.a2a_port])


def _read(text: str) -> Profile:
    stored = json.loads(text)
    return replace(Profile.read(stored), schemas=schemas_in(stored))
