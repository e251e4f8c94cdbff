"""Find the agents that can read a note. This blocks, because it resolves links."""

import os
from collections.abc import Collection, Iterable
from pathlib import Path

from identity.trust import matches
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.rules.undoable import FolderReader
from sandbox.builtin import DOCUMENTS


def readers_of(
    path: Path, agents: Collection[AgentSpec], open_to_others: Collection[str]
) -> list[FolderReader]:
    """Describe the agents that can read the real `path`, and those that may ask one that can."""

    def contains(folders: Iterable[str]) -> bool:
        return any(folder and path.is_relative_to(os.path.realpath(folder)) for folder in folders)

    def has_server(spec: AgentSpec) -> bool:
        return any(contains((*server.read, *server.write)) for server in spec.mcp_servers)

    readers = {
        spec.name: spec
        for spec in agents
        if contains((*spec.filesystem_allowed, *spec.read, spec.workspace, spec.source))
        or has_server(spec)
    }
    unvisited = list(readers)
    while unvisited:
        name = unvisited.pop()
        for spec in agents:
            # This node may have any name in the entry, so only the agent's name is compared.
            patterns = (entry.rpartition("/")[2] for entry in spec.peers_allowed)
            if spec.name not in readers and any(matches(pattern, name) for pattern in patterns):
                readers[spec.name] = spec
                unvisited.append(spec.name)
    return [
        FolderReader(
            has_labels=spec.labels is not None,
            is_documents_agent=spec.builtin == DOCUMENTS,
            is_through_server=has_server(spec),
            is_open_to_others=spec.name in open_to_others,
        )
        for spec in readers.values()
    ]
