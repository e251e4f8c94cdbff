"""Prepare for `agents reload`: install an agent's libraries, and change its tier."""

from pathlib import Path

from akshi_mesh.authoring.compiling import noting_compilation
from akshi_mesh.authoring.environments.store import CodeStore
from akshi_mesh.authoring.libraries import imported_modules, install_libraries
from akshi_mesh.authoring.runner import install_code, require_jail, try_import
from akshi_mesh.authoring.trial import try_agent
from akshi_mesh.cli.confirmation import terminal_confirmation
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.wasm_only import trial_minimum
from akshi_mesh.commands.agents.allow import config_path
from akshi_mesh.commands.agents.library_advice import COST, LibraryAdvice, move_command
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.install import with_tier
from akshi_mesh.features.agents.cid import file_cid
from sandbox.agent_spec import AgentSpec


def prepare_reload(session: Session, agent: str, tier: int | None, *, has_trial: bool) -> str:
    """Install the libraries of an agent, move it to `tier` if given, and return its code's CID."""
    spec = before = session.last_config().agent(agent)
    if spec.is_own_python and (tier or spec.tier) == 2:
        require_jail(session.last_config())
    if tier is not None and tier != spec.tier:
        spec = with_tier(session.home, ConfigEdit(config_path(session)), agent, tier)
    source = Path(spec.source)
    advice = LibraryAdvice(session, source, spec.tier, agent)
    with advice.on_errors():
        if spec.uses_runner:
            code = install_code(session.home, spec)
            if has_trial:
                try_import(spec, code)
        elif spec.is_python:
            install_libraries(source, confirm=terminal_confirmation())
        # A running node tries the code itself, but cannot give advice about libraries.
        is_node_enough = session.home.is_held() and spec.tier == before.tier
        if (
            has_trial
            and spec.is_python
            and spec.is_own_python
            and (imported_modules(source) or not is_node_enough)
        ):
            _try_tier_1(session, spec)
    cid = file_cid(spec)
    if spec.tier != before.tier:
        with noting_compilation():
            session.call(operations.set_tier, agent, spec.tier, cid)
    return cid


def _try_tier_1(session: Session, spec: AgentSpec) -> None:
    minimum = trial_minimum(session)
    try_agent(
        Path(spec.source), minimum, memory_mb=spec.memory_mb, hint="fix it, or use --no-trial"
    )


def refuse_broken_import(session: Session, spec: AgentSpec, cid: str) -> None:
    """Try the version `cid` of a Python agent, unless the node must first install its libraries."""
    if not spec.uses_runner:
        if not session.home.is_held() and file_cid(spec) == cid:  # a running node tries it itself
            _try_tier_1(session, spec)
        return
    store = CodeStore(session.home)
    code = store.copy(spec)
    if code.cid == cid and store.is_installed(code):
        require_jail(session.last_config())
        with LibraryAdvice(session, Path(spec.source), spec.tier, spec.name).on_errors():
            try_import(spec, code)


def refuse_other_tier(spec: AgentSpec, tier: int | None) -> None:
    """Raise UsageError if --tier differs from the tier of the configured Python agent `spec`."""
    if spec.is_own_python and tier is not None and tier != spec.tier:
        why = f"{spec.name} was added in tier {spec.tier}; you can move it with its grants and data"
        raise UsageError(f"{why}; tier 2 is {COST}", hint=move_command(spec.name, tier))
