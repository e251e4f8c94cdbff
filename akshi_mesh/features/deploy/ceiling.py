"""The right to deploy: who may put which agents here unasked, and the most that they may have."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.api.errors import BadRequest
from identity.cbor import OPTIONAL, Length, Record
from identity.trust import Capability, matches
from sandbox.agent_spec import ALLOWED_MAX, FUEL_DEFAULT, MEMORY_MB_MAX
from sandbox.capabilities.a2a import AgentPattern
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.names import NAME_PATTERN

# What each agent may have; a ceiling can name more.
LIMITS_FREE: Final = {
    "memory_mb": MEMORY_MB_MAX,
    "fuel": FUEL_DEFAULT,
    "wall_clock_s": 30,
    "workers": 1,
    "queue": 256,
}


@dataclass(frozen=True, slots=True)
class DeployCeiling(Record):
    """One right to deploy.

    Attributes:
        key, tag: a peer; a fleet and a tag of its members; or only a label of peers.
        agents: names, in which `*` stands for any part.
        caps: as `agents allow` takes them. `filesystem` and `mcp` give nothing: they let an agent
            keep the directories and servers that the owner gives it.
        daily: for all agents that came by this right, together.
        limits: such as ``wall_clock_s=300``.
        may_read_errors: of the agents with these names that its holder has deployed.
    """

    key: Annotated[bytes, 1]
    tag: Annotated[str, 2]
    agents: Annotated[frozenset[str], 3, Length(0, ALLOWED_MAX)] = frozenset()
    caps: Annotated[frozenset[str], 4, Length(0, ALLOWED_MAX)] = frozenset()
    daily: Annotated[Money | None, 5] = None
    limits: Annotated[frozenset[str], 6] = frozenset()
    may_schedule: Annotated[bool, 7] = False
    may_read_errors: Annotated[bool, 8, OPTIONAL] = False

    @property
    def holder(self) -> bytes:
        """The key of this right in its table; that of a peer is the peer's."""
        return self.key + (f"@{self.tag}".encode() if self.tag else b"")

    def names(self, agent: str) -> bool:
        return any(matches(pattern, agent) for pattern in self.agents)

    def covers(self, right: str) -> bool:
        """Return True if an agent may have this right, as a package names it."""
        name, _, target = right.partition(":")
        ours = [cap.partition(":")[2] for cap in self.caps if cap.partition(":")[0] == name]
        if not target:
            return bool(ours)
        covers = _covers_endpoint if name == Capability.HTTP_FETCH else _covers_agents
        return any(covers(one, target) for one in ours)

    def limit(self, key: str) -> int:
        return max(LIMITS_FREE[key], dict(map(read_limit, self.limits)).get(key, 0))


def _covers_endpoint(ceiling: str, wanted: str) -> bool:
    """Compare two rules. Each hop of a redirect must fit a rule, so `redirects` adds nothing."""
    theirs = EndpointRule.parse(wanted)
    if not ceiling:
        return not theirs.is_private
    ours = EndpointRule.parse(ceiling)
    return (
        (ours.scheme, ours.port) == (theirs.scheme, theirs.port)
        and ours.is_private >= theirs.is_private
        and set(ours.methods) >= set(theirs.methods)
        and ours.covers_host(theirs.host)
        and ours.covers_path(theirs.path)
    )


def _covers_agents(ceiling: str, wanted: str) -> bool:
    ours = AgentPattern.parse(ceiling)
    theirs = AgentPattern.parse(wanted)
    return ours.node == theirs.node and ours.covers_name(theirs.agents)


def checked_names(patterns: Iterable[str]) -> Iterator[str]:
    """Yield the patterns for names of agents. Raises BadRequest."""
    for pattern in patterns:
        if not NAME_PATTERN.fullmatch(pattern.replace("*", "x")):
            raise BadRequest(f"--agent {pattern[:80]!r}: expected a name, * standing for any part")
        yield pattern


def checked_caps(texts: Iterable[str]) -> Iterator[str]:
    """Yield the capabilities of a ceiling. Raises BadRequest, MalformedInput."""
    for text in texts:
        name, colon, target = text.partition(":")
        if name not in list(Capability):
            raise BadRequest(f"--cap {name[:40]!r}: expected one of {', '.join(Capability)}")
        if name == Capability.A2A and not target:
            raise BadRequest("--cap a2a: name the agents, such as a2a:self/reader or 'a2a:self/*'")
        if name == Capability.A2A:
            yield f"{name}:{AgentPattern.parse(target)}"
        elif name == Capability.HTTP_FETCH and colon:
            yield f"{name}:{EndpointRule.parse(target)}"
        elif colon:
            raise BadRequest(f"write only --cap {name}; directories come by `agents allow`")
        else:
            yield name


def read_limit(text: str) -> tuple[str, int]:
    """Return the key and the number of a limit. Raises BadRequest.

    >>> read_limit("workers=4")
    ('workers', 4)
    """
    key, _, number = text.partition("=")
    if key not in LIMITS_FREE or not (number.isascii() and number.isdigit() and len(number) < 20):
        raise BadRequest(
            f"--limit {text[:40]!r}: expected KEY=NUMBER, with {', '.join(LIMITS_FREE)}"
        )
    return key, int(number)
