"""Print that a node is ready, for `run` and `restart`."""

import sys
from typing import TYPE_CHECKING

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.presentation.escape import escape_text

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import AgentInfo, NodeStatus


def print_ready(session: Session, status: NodeStatus) -> None:
    """Print the DID, listen address and agents of a node that has just started."""
    listening = f"listens on {status['listen']}" if status["listen"] else "does not listen"
    names = ", ".join(map(_agent, status["agents"])) or "none"
    session.answer(
        status,
        text=(
            f"node {status['did']} {listening}",
            f"agents {names} (isolation: {status['sandbox']['level']})",
            f"ready in {status['start_to_ready_s']:.2f} s",
        ),
    )
    if hold := status.get("hold"):
        output.note(escape_text(f"this node is on hold, because {hold['why']}"))
        output.hint(hold["hint"])
    if sys.stdout.isatty() and not session.as_json:
        output.note("to see it in your browser: akshi-node dashboard")


def _agent(agent: AgentInfo) -> str:
    """Format an agent's name, adding the reason if it is not running."""
    return f"{agent['name']} ({agent['state']}: {agent['why']})" if agent["why"] else agent["name"]
