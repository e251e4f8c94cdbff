"""The default limits of release 0.11, which deployed agents keep since no owner raised them."""

from typing import Final

from akshi_mesh.upgrade.agent_edit import AgentEdit
from akshi_mesh.upgrade.deploy_rules import OLD_LIMITS
from akshi_mesh.upgrade.old_agents import OldAgent

_COMPONENT_MEMORY_MB: Final = 16
_NATIVE_MEMORY_MB: Final = 512
_DOCUMENTS_FUEL: Final = 10**13


def old_fuel(agent: AgentEdit) -> int:
    default = _DOCUMENTS_FUEL if agent.get("builtin") == "documents" else OLD_LIMITS["fuel"]
    fuel: int = agent.get("default_limits.fuel") or default
    return fuel


def old_wall_clock_s(agent: AgentEdit) -> int:
    if "workspace" in agent.table or "url" in agent.table:
        return 3_600
    return 300 if agent.is_native or agent.get("builtin") == "documents" else 30


def mark_deployed(agent: AgentEdit) -> None:
    agent.add({"deployed": True}, why="its labels and approval timeout stay the same")


def keep_if_deployed(agent: AgentEdit, old: OldAgent) -> None:
    """Write a deployed agent's limits, or name the default limits that rise for another agent."""
    if not old.is_deployed:
        if raised := [key for key in _raised(agent) if not _is_written(agent, key)]:
            agent.say(f"now has the higher default for {' and '.join(raised)}")
        return
    mark_deployed(agent)
    limits = dict(OLD_LIMITS)
    if agent.is_native:
        limits["memory_mb"] = _NATIVE_MEMORY_MB
    elif agent.is_component:
        limits["memory_mb"] = _COMPONENT_MEMORY_MB
    # An update rewrites [agents.limits], and `fuel` there would not reset on progress.
    written = agent.get("default_limits") or {}
    if limits.keys() - written.keys():
        why = "the limits of this deployed agent stay the same"
        agent.write({"default_limits": limits | written}, why=why)


def _raised(agent: AgentEdit) -> tuple[str, ...]:
    """Return the limits whose defaults have risen for this kind of agent."""
    if agent.is_component:
        return ("memory_mb",)
    if "command" in agent.table:
        return () if "workspace" in agent.table else ("scratch_mb",)
    if "source" in agent.table or agent.get("builtin") == "assistant":
        return ("memory_mb", "scratch_mb" if agent.is_native else "fuel")
    return ()


def _is_written(agent: AgentEdit, key: str) -> bool:
    return any(agent.get(f"{table}.{key}") is not None for table in ("limits", "default_limits"))
