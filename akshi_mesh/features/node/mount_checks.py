"""Find credential files that a jail cannot hide, for `doctor`."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from akshi_mesh.api.findings import warned
from akshi_mesh.api.shapes import Finding
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.runtimes.credential_files import EXPOSED_REMEDY, why_exposed
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.native.runner.data_scan import scan


def mount_findings(agents: Sequence[AgentSpec], hidden: Sequence[str]) -> Iterator[Finding]:
    """Warn of each mounted folder, or program's own folder, that exposes a file such as `.env`."""
    for agent in agents:
        exposed = []
        # A folder that cannot be scanned is not given to the agent either.
        for folder in agent.filesystem_mounted:
            with suppress(InvalidAgent):
                exposed += [found.exposed() for found in scan([folder], hidden)]
        if agent.command:
            with suppress(InvalidAgent, OSError):
                exposed.append(ProgramFolder(Path(agent.source)).exposed())
        for files in filter(None, exposed):
            yield warned(f"files of {agent.name}", why_exposed(files), EXPOSED_REMEDY)
