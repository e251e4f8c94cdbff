"""Find what an agent is missing, such as directories, MCP servers or a model."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from akshi_mesh.api.readiness import Lack
from akshi_mesh.features.agents.packages.store import PackageStore
from akshi_mesh.process.home import Home
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec

_Requested = tuple[bool, frozenset[str]]  # whether a package needs a directory, and its MCP servers


@dataclass(eq=False, repr=False)
class AgentNeeds:
    """Finds what an agent needs but does not have, such as a directory or an MCP server.

    `others` contains additional checks, supplied by other features.
    """

    home: Home
    others: Sequence[Callable[[AgentSpec], Iterable[Lack]]]
    # A cache by agent name. Each entry is valid for the stored code path.
    _requested: dict[str, tuple[str, _Requested]] = field(default_factory=dict)

    def lacks(self, spec: AgentSpec) -> list[Lack]:
        found = [lack for find in self.others for lack in find(spec)]
        if spec.needs("folder"):
            found += self._folders(spec)
        if spec.needs("server"):
            found += self._servers(spec)
        return found

    def _folders(self, spec: AgentSpec) -> Iterator[Lack]:
        name = spec.name
        (wants_folder, _) = self._requested_by(spec)
        folders = spec.filesystem_allowed if Capability.FILESYSTEM in spec.capabilities else ()
        for folder in folders:
            if not os.path.exists(folder):  # noqa: PTH110 - never raises
                why = f"its directory {folder} does not exist"
                yield Lack(state="no-folder", why=why, hint="create or mount the directory")
        if wants_folder and not folders:
            hint = f"akshi-node agents allow {name} filesystem:DIR"
            yield Lack(state="no-folder", why="its package needs a directory", hint=hint)

    def _servers(self, spec: AgentSpec) -> Iterator[Lack]:
        name = spec.name
        (_, servers) = self._requested_by(spec)
        for server in sorted(servers - {added.name for added in spec.mcp_servers}):
            why = f"its package needs the MCP server {server}"
            hint = f"akshi-node mcp add {server} --agent {name} -- COMMAND"
            yield Lack(state="no-server", why=why, hint=hint)

    def _requested_by(self, spec: AgentSpec) -> _Requested:
        """Return whether the agent's package needs a directory, and which MCP servers it needs."""
        known = self._requested.get(spec.name)
        # Packages are stored by content hash, so the same path means the same manifest.
        if known is None or known[0] != spec.path:
            requested: _Requested = False, frozenset()
            with suppress(OSError):
                if manifest := PackageStore(self.home, spec.name).manifest(spec.path):
                    requested = Capability.FILESYSTEM in manifest.wants, manifest.servers
            known = self._requested[spec.name] = spec.path, requested
        return known[1]
