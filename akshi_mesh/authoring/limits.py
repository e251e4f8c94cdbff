"""The limits that commands write for a new Python agent.

The defaults of runtime.toml cannot change, and are too low for everyday data. Commands write
`default_limits` rather than [agents.limits] for two reasons: an explicit `fuel` does not reset on
progress, and scripts append their own [agents.limits] table, which TOML allows only once.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sandbox.agent_spec import NATIVE_WALL_CLOCK_S, AgentSpec

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit

# Holds the largest attachment several times over. Only memory in use counts, and a machine with
# 1 GiB has room for the node and two tasks that use all of it.
NEW_MEMORY_MB: Final = 256
# About 12 s of one core, which is within the default `wall_clock_s`.
NEW_FUEL: Final = 50_000_000_000
NEW_LIMITS: Final = {"memory_mb": NEW_MEMORY_MB, "fuel": NEW_FUEL}
# In tier 2, memory counts once it is reserved, and pandas, polars and onnxruntime reserve several
# times what they use.
RUNNER_LIMITS: Final = {"memory_mb": 2_048}
# joblib passes arrays to its workers through /tmp. Only the space in use takes memory.
NEW_SCRATCH_MB: Final = 256


def write_new_limits(
    edit: "ConfigEdit", name: str, tier: int = 1, *, is_deployed: bool = False
) -> None:
    """Set the default limits of a newly added Python agent in `edit`.

    A deployed agent gets no more scratch space than the default, because no owner approves it.
    """
    limits = RUNNER_LIMITS if tier == 2 else NEW_LIMITS
    if tier == 2 and not is_deployed:
        limits = limits | {"scratch_mb": NEW_SCRATCH_MB}
    edit.set((*edit.agent(name), "default_limits"), limits, inline=True)


def write_new_scratch(edit: "ConfigEdit", name: str) -> None:
    """Set the default scratch space of a newly added agent that has a `command` in `edit`."""
    edit.set((*edit.agent(name), "default_limits"), {"scratch_mb": NEW_SCRATCH_MB}, inline=True)


def with_new_limits(spec: AgentSpec, tier: int = 1) -> AgentSpec:
    """Return `spec` in `tier`, with the limits that a newly added Python agent gets there.

    An agent without a `source`, such as a compiled component, is returned unchanged.
    """
    if tier == 2:
        memory_mb = RUNNER_LIMITS["memory_mb"]
        spec = replace(spec, tier=2, memory_mb=memory_mb, wall_clock_s=NATIVE_WALL_CLOCK_S)
        return replace(spec, scratch_mb=NEW_SCRATCH_MB)
    if not spec.source:
        return spec
    return replace(spec, memory_mb=NEW_MEMORY_MB, fuel=NEW_FUEL, renews_fuel=True)
