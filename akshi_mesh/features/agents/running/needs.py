"""Find what an agent lacks: its folders, what its package wants, and what other features know."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from akshi_mesh.api.readiness import Lack
from akshi_mesh.features.agents.packages.store import PackageStore
from akshi_mesh.process.home import Home
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec

_Requested = tuple[bool, frozenset[str]]  # of a package: whether it wants a folder, and its servers


@dataclass(eq=False, repr=False)
class AgentNeeds:
    """The needs of all agents; each of `others` yields what an agent lacks of one feature."""

    home: Home
    others: Sequence[Callable[[AgentSpec], Iterable[Lack]]]
    # By agent, with its path.
    _requested: dict[str, tuple[str, _Requested]] = field(default_factory=dict)

    def lacks(self, spec: AgentSpec) -> list[Lack]:
        return [*(one for find in self.others for one in find(spec)), *self._own(spec)]

    def _own(self, spec: AgentSpec) -> Iterator[Lack]:
        if spec.needs("folder"):
            yield from self._folders(spec)
        if spec.needs("server"):
            yield from self._servers(spec)

    def _folders(self, spec: AgentSpec) -> Iterator[Lack]:
        name = spec.name
        (wants_folder, _) = self._requested_by(spec)
        folders = spec.filesystem_allowed if Capability.FILESYSTEM in spec.capabilities else ()
        for folder in folders:
            if not os.path.exists(folder):  # noqa: PTH110 - never raises
                why = f"its folder {folder} does not exist"
                yield Lack(state="no-folder", why=why, hint="create the folder, or mount it")
        if wants_folder and not folders:
            hint = f"akshi-node agents allow {name} filesystem:DIR"
            yield Lack(state="no-folder", why="its package wants a folder", hint=hint)

    def _servers(self, spec: AgentSpec) -> Iterator[Lack]:
        name = spec.name
        (_, servers) = self._requested_by(spec)
        for server in sorted(servers - {one.name for one in spec.mcp_servers}):
            why = f"its package wants the MCP server {server}"
            hint = f"akshi-node mcp add {server} --agent {name} -- COMMAND"
            yield Lack(state="no-server", why=why, hint=hint)

    def _requested_by(self, spec: AgentSpec) -> _Requested:
        """Return what a package wants and cannot bring. Its path changes with its content."""
        known = self._requested.get(spec.name)
        if known is None or known[0] != spec.path:
            requested: _Requested = False, frozenset()
            with suppress(OSError):
                if manifest := PackageStore(self.home, spec.name).manifest(spec.path):
                    requested = Capability.FILESYSTEM in manifest.wants, manifest.servers
            known = self._requested[spec.name] = spec.path, requested
        return known[1]
