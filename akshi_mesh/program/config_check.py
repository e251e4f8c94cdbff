"""`config check` and `config risk`: check and explain the configuration without a node."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session, command
from akshi_mesh.presentation import human

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from sandbox.agent_spec import AgentSpec

# The first bytes of every component. Core modules have another version and layer number.
COMPONENT = b"\0asm\x0d\0\x01\0"
_WASM = COMPONENT[:4]


def register(app: click.Group) -> None:
    command(app, "check")(check)
    command(app, "risk")(risk)


def risk(session: Session) -> None:
    """List the risk rating of each field in an agent's calls.

    Example: akshi-node config risk
    """
    session.rows(
        [
            {"field": field, "tier": tier.value, "weight": weight}
            for field, tier, weight in session.config().risks.items()
        ],
        lambda line: [str(value) for value in line.values()],
        empty="no fields are rated, so all of them count as high risk",
    )


def check(session: Session) -> None:
    """Validate the configuration, and list each agent's permissions.

    Example: akshi-node config check -c counter/runtime.toml
    """
    config = session.config()
    for known in config.notes:
        output.note(str(known))
    _check_agent_files(config)
    from akshi_mesh.features.agents.service import problems_offline

    for name, problem in problems_offline(session.home.database_path, config.agents).items():
        output.note(f"agent {name} cannot run: {problem.why}")
        output.hint(problem.hint)
    agents = [
        {
            "name": agent.name,
            **({"source": agent.source} if agent.source else {"wasm_path": agent.wasm_path}),
            "capabilities": agent.listed_caps,
            "peers": list(agent.peers_allowed),
            "filesystem": list(agent.filesystem_allowed),
        }
        for agent in config.agents
    ]
    source = config.source or "no file, all defaults"
    lines = [f"{source}: ok, {human.plural(len(agents), 'agent')}"]
    for agent in config.agents:
        granted = ", ".join(agent.listed_caps) or "no capabilities"
        lines.append(f"agent {agent.name}: {granted}")
    session.answer(
        {
            "ok": True,
            "source": config.source,
            "listen": str(config.mesh.listen) if config.mesh.listen else None,
            "network": config.mesh.network,
            "peers": [str(peer) for peer in config.mesh.peers],
            "agents": agents,
            "notes": [str(known) for known in config.notes],
        },
        text=lines,
    )


def _check_agent_files(config: Config) -> None:
    """Raise if an agent's file is missing, or is not a WebAssembly component.

    Only the header is read. `akshi-node run` is more lenient: it starts without the agent.
    """
    from akshi_mesh.config.toml_text import ConfigError, Problem

    file = Path(config.source).name if config.source else ""
    problems = [
        Problem(file, None, f"agent {agent.name!r}: {agent.path}: {why}")
        for agent in config.agents
        if (why := _agent_file_problem(agent))
    ]
    if problems:
        raise ConfigError(problems)


def _agent_file_problem(agent: AgentSpec) -> str:
    path = Path(agent.path)
    if not path.exists():
        return "no such file"
    if agent.source:
        return ""
    with path.open("rb") as opened:
        first = opened.read(len(COMPONENT))
    if first == COMPONENT:
        return ""
    if first.startswith(_WASM):
        return "a wasm module, not a component; convert it with `wasm-tools component new`"
    return "not wasm"
