"""Decide which agents have labels, parse [agents.labels], and check it against their permissions.

A model follows instructions in any text that it reads, so an agent with `inference` has labels
unless its owner declines. Commands leave that decision to this module.
"""

import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from akshi_mesh.config.section import Section
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, mount_name
from sandbox.builtin import BUILTINS
from sandbox.rules.labels import LabelRules
from sandbox.rules.postgres_grants import PostgresGrant
from sandbox.rules.postgres_labels import use_rule


def has_labels(agent: Mapping[str, Any]) -> bool:
    """Return whether the parsed [[agents]] table `agent` has labels, possibly by default.

    A deployed agent has a narrower rule, which depends on the node's secrets. The node writes its
    labels into the file once they are due (`features/agents/default_labels.py`).
    """
    if "labels" in agent:
        return agent["labels"] is not False
    if builtin := BUILTINS.get(str(agent.get("builtin"))):
        return builtin.has_labels
    granted = agent.get("capabilities")
    has_model = isinstance(granted, dict) and granted.get(Capability.INFERENCE) is True
    return has_model and "url" not in agent and not agent.get("deployed")


def default_rules(databases: Iterable[str]) -> tuple[str, ...]:
    """Return the allow rules of an agent that has labels, but no [agents.labels].

    Without its rule, a database would be closed to every task that has read one of its rows.
    """
    return tuple(map(use_rule, databases))


def read_labels(agent: Section, databases: Collection[PostgresGrant]) -> LabelRules | None:
    """Parse an agent's data flow rules from [agents.labels]. Return None if labels are off."""
    keys = ("labels", "builtin", "capabilities", "url", "deployed")
    if not has_labels({key: agent.peek(key) for key in keys if key in agent}):
        agent.get("labels", bool)  # marks the key as known
        return None
    table = agent.table("labels")
    if "url" in agent:
        why = "an agent with a 'url' has no labels: the node cannot see what its server reads"
        table.wrong(why=why)
    if "labels" not in agent:
        return LabelRules(allow=default_rules(grant.name for grant in databases))
    return table.read(LabelRules)


def check_sources(table: Section, spec: AgentSpec, agents: Collection[AgentSpec]) -> None:
    """Validate the data sources listed as `trusted` or `public` in an agent's [agents.labels].

    Warn about a source that the agent cannot read. Report an error for a directory that an MCP
    server can write to.
    """
    folders = folders_of(spec)
    for key in ("trusted", "public"):
        for number, source in enumerate(getattr(spec.labels, key, ())):
            if why := why_no_effect(source, spec):
                table.note(key, number, why=why)
            elif source in folders and (writer := next(_writers(folders[source], agents), None)):
                why = (
                    f"MCP server {writer} may write in {source}, so its content is not under "
                    "your control"
                )
                table.wrong(key, number, why=f"{why}: remove it from {key!r}")


def folders_of(spec: AgentSpec) -> dict[str, str]:
    """Return the paths of the directories that the agent can read, keyed as `files:/NAME`."""
    folders = {f"files:/{mount_name(path)}": path for path in spec.filesystem_allowed}
    return folders | ({f"files:/{spec.repository_name}": spec.workspace} if spec.workspace else {})


def why_no_effect(source: str, spec: AgentSpec) -> str:
    """Return a warning if the agent can never read `source`, or an empty string."""
    servers = (f"mcp:{server.name}" for server in spec.mcp_servers)
    own = {*folders_of(spec), *servers, f"journal:{spec.name}", *spec.journal_caps}
    own.update(spec.postgres_caps, (grant.source for grant in spec.s3))
    if source in own or not source.startswith(("files:", "mcp:", "journal:", "postgres:", "s3:")):
        return ""
    return f"{source!r} has no effect; this agent's sources are {', '.join(sorted(own))}"


def _writers(folder: str, agents: Collection[AgentSpec]) -> Iterator[str]:
    """Yield the MCP servers that may write `folder`, or something in it."""
    real = Path(os.path.realpath(folder))
    for agent in agents:
        for server in agent.mcp_servers:
            written = (Path(os.path.realpath(path)) for path in server.write)
            if any(real.is_relative_to(path) or path.is_relative_to(real) for path in written):
                yield f"{agent.name}/{server.name}"
