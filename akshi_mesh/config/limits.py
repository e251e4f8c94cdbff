"""The default resource limits of each kind of agent."""

from dataclasses import replace
from typing import Any, Final

from sandbox.agent_spec import (
    NATIVE_MEMORY_MB,
    NATIVE_WALL_CLOCK_S,
    WORKSPACE_MEMORY_MB,
    WORKSPACE_WALL_CLOCK_S,
    AgentSpec,
)
from sandbox.builtin import ASSISTANT, BUILTINS

# Enough for the output of most compilers, and for the node's own small Python agents.
SMALL_MEMORY_MB: Final = 64
# Holds the largest attachment several times over. Only memory in use counts, and a machine with
# 1 GiB has room for the node and two tasks that use all of it.
PYTHON_MEMORY_MB: Final = 256
# About 12 s of one core, which is within the default `wall_clock_s`.
PYTHON_FUEL: Final = 50_000_000_000
# In tier 2, memory counts once it is reserved, and pandas, polars and onnxruntime reserve several
# times what they use.
RUNNER_MEMORY_MB: Final = 2_048
# joblib passes arrays to its workers through /tmp. Only the space in use takes memory.
NATIVE_SCRATCH_MB: Final = 256
SERVER_WALL_CLOCK_S: Final = 3_600.0  # for a task on an external A2A server


def default_limits(spec: AgentSpec) -> dict[str, Any]:
    """Return the defaults for this kind of agent that differ from those of `AgentSpec`."""
    if spec.workspace:
        return {"memory_mb": WORKSPACE_MEMORY_MB, "wall_clock_s": WORKSPACE_WALL_CLOCK_S}
    if spec.is_native:
        return {
            "memory_mb": RUNNER_MEMORY_MB if spec.uses_runner else NATIVE_MEMORY_MB,
            "wall_clock_s": NATIVE_WALL_CLOCK_S,
            "scratch_mb": NATIVE_SCRATCH_MB,
        }
    if spec.is_own_python or spec.builtin == ASSISTANT:
        return {"memory_mb": PYTHON_MEMORY_MB, "fuel": PYTHON_FUEL}
    if spec.url:
        return {"memory_mb": SMALL_MEMORY_MB, "wall_clock_s": SERVER_WALL_CLOCK_S}
    own = BUILTINS[spec.builtin].limits if spec.builtin in BUILTINS else ()
    return {"memory_mb": SMALL_MEMORY_MB, **dict(own)}


def with_default_limits(spec: AgentSpec, tier: int = 1) -> AgentSpec:
    """Return `spec` in tier 1 or 2, with the limits that it would have in runtime.toml."""
    if tier == 2:
        spec = replace(spec, tier=2)
    elif spec.source:
        spec = replace(spec, renews_fuel=True)
    return replace(spec, **default_limits(spec))
