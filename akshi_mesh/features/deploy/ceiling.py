"""Deploy permissions: who may install which agents without approval, and within what limits."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.config.limits import (
    NATIVE_SCRATCH_MB,
    PYTHON_FUEL,
    PYTHON_MEMORY_MB,
    RUNNER_MEMORY_MB,
)
from identity.cbor import OPTIONAL, Length, Record
from identity.permissions import POSTGRES
from identity.trust import Capability, matches
from sandbox.agent_spec import (
    ALLOWED_MAX,
    FUEL_DEFAULT,
    NATIVE_WALL_CLOCK_S,
    PACKAGE_MEMORY_MB,
    SCRATCH_MB,
)
from sandbox.capabilities.a2a import AgentPattern
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.names import NAME_PATTERN

# The resource limits that any deployed agent may have. No deploy permission is lower.
LIMITS_FREE: Final = {
    "memory_mb": PACKAGE_MEMORY_MB,
    "fuel": FUEL_DEFAULT,
    "wall_clock_s": 30,
    "workers": 1,
    "queue": 256,
    "scratch_mb": SCRATCH_MB,
}
NATIVE_LIMITS_FREE: Final = LIMITS_FREE | {
    "memory_mb": RUNNER_MEMORY_MB,
    "wall_clock_s": int(NATIVE_WALL_CLOCK_S),
}
# The ceiling of a deploy permission that does not name these limits: an agent's own defaults.
_LIMITS_DEFAULT: Final = {
    "memory_mb": PYTHON_MEMORY_MB,
    "fuel": PYTHON_FUEL,
    "scratch_mb": NATIVE_SCRATCH_MB,
}


@dataclass(frozen=True, slots=True)
class DeployCeiling(Record):
    """A permission to deploy agents to this node without approval, up to certain limits.

    Attributes:
        key, tag: who has the permission. With only `key`, it is that peer. With both, it is the
            members of the fleet `key` that have `tag`. With only `tag`, it is the peers to which
            this node's owner gave that tag.
        agents: allowed agent names, with `*` as a wildcard.
        caps: capabilities in `agents allow` syntax. `filesystem`, `mcp` and `journal:NAME` grant
            nothing new: they only let an agent keep what the owner gave it.
        daily: the combined daily budget of all agents deployed under this permission.
        limits: resource limits, such as ``wall_clock_s=300``.
        may_read_errors: whether the deploying node may read the errors of those agents.
        native_agents: the names that may run in tier 2. They are listed separately, so that
            allowing one agent does not widen an earlier pattern in `agents`.
        mount_agents: the names whose new code may keep the folders that the owner mounted.
    """

    key: Annotated[bytes, 1]
    tag: Annotated[str, 2]
    agents: Annotated[frozenset[str], 3, Length(0, ALLOWED_MAX)] = frozenset()
    caps: Annotated[frozenset[str], 4, Length(0, ALLOWED_MAX)] = frozenset()
    daily: Annotated[Money | None, 5] = None
    limits: Annotated[frozenset[str], 6] = frozenset()
    may_schedule: Annotated[bool, 7] = False
    may_read_errors: Annotated[bool, 8, OPTIONAL] = False
    native_agents: Annotated[frozenset[str], 9, OPTIONAL] = frozenset()
    mount_agents: Annotated[frozenset[str], 10, OPTIONAL] = frozenset()

    @property
    def holder(self) -> bytes:
        """The database key of this permission. For a single peer, it is the peer's public key."""
        return self.key + (f"@{self.tag}".encode() if self.tag else b"")

    def names(self, agent: str) -> bool:
        return any(matches(pattern, agent) for pattern in self.agents)

    def admits_native(self, agent: str) -> bool:
        return any(matches(pattern, agent) for pattern in self.native_agents)

    def admits_mounts(self, agent: str) -> bool:
        return any(matches(pattern, agent) for pattern in self.mount_agents)

    def covers(self, right: str) -> bool:
        """Return whether a deployed agent may have `right`, a `CAPABILITY[:TARGET]` string."""
        name, _, target = right.partition(":")
        ours = [cap.partition(":")[2] for cap in self.caps if cap.partition(":")[0] == name]
        if name == Capability.JOURNAL:
            return target in ours
        if not target:
            return bool(ours)
        covers = _covers_endpoint if name == Capability.HTTP_FETCH else _covers_agents
        return any(covers(allowed, target) for allowed in ours)

    def limit(self, key: str, tier: int) -> int:
        limits = _LIMITS_DEFAULT | dict(map(read_limit, self.limits))
        return max(free_limit(key, tier), limits.get(key, 0))

    def lowered_limits(self, tier: int) -> dict[str, int]:
        """Return the limits that are below an agent's defaults, and therefore replace them."""
        return {
            key: self.limit(key, tier)
            for key, default in _LIMITS_DEFAULT.items()
            if self.limit(key, tier) < default
        }


def free_limit(key: str, tier: int) -> int:
    return (NATIVE_LIMITS_FREE if tier == 2 else LIMITS_FREE)[key]


def _covers_endpoint(ceiling: str, wanted: str) -> bool:
    """Return whether the endpoint rule `ceiling` allows everything that `wanted` does."""
    theirs = EndpointRule.parse(wanted)
    if not ceiling:
        return not theirs.is_private
    ours = EndpointRule.parse(ceiling)
    # A rule that names a host may get a secret, which the web rule never does.
    return theirs.is_web if ours.is_web else ours.includes(theirs)


def _covers_agents(ceiling: str, wanted: str) -> bool:
    ours = AgentPattern.parse(ceiling)
    theirs = AgentPattern.parse(wanted)
    return ours.node == theirs.node and ours.covers_name(theirs.agents)


def checked_names(patterns: Iterable[str]) -> Iterator[str]:
    """Validate and yield agent name patterns. Raises BadRequest."""
    for pattern in patterns:
        if not NAME_PATTERN.fullmatch(pattern.replace("*", "x")):
            raise BadRequest(
                f"--agent {pattern[:80]!r}: expected a name, optionally with * wildcards"
            )
        yield pattern


def checked_caps(texts: Iterable[str]) -> Iterator[str]:
    """Validate and normalize `--cap` values. Raises BadRequest, MalformedInput."""
    for text in texts:
        name, colon, target = text.partition(":")
        if name == POSTGRES:
            raise BadRequest(
                "--cap postgres: new code for an agent with a database always needs your approval"
            )
        if name not in list(Capability):
            raise BadRequest(f"--cap {name[:40]!r}: expected one of {', '.join(Capability)}")
        if name == Capability.A2A and not target:
            raise BadRequest(
                "--cap a2a: specify the agents, such as a2a:self/reader or 'a2a:self/*'"
            )
        if name == Capability.A2A:
            yield f"{name}:{AgentPattern.parse(target)}"
        elif name == Capability.HTTP_FETCH and colon:
            yield f"{name}:{EndpointRule.parse(target)}"
        elif name == Capability.JOURNAL and NAME_PATTERN.fullmatch(target):
            yield text
        elif colon:
            raise BadRequest(
                f"--cap {name} takes no target here; grant directories with `agents allow`"
            )
        else:
            yield name


def read_limit(text: str) -> tuple[str, int]:
    """Parse a resource limit of the form KEY=NUMBER. Raises BadRequest.

    >>> read_limit("workers=4")
    ('workers', 4)
    """
    key, _, number = text.partition("=")
    if key not in LIMITS_FREE or not (number.isascii() and number.isdigit() and len(number) < 20):
        raise BadRequest(
            f"--limit {text[:40]!r}: expected KEY=NUMBER, where KEY is one of "
            f"{', '.join(LIMITS_FREE)}"
        )
    return key, int(number)
