"""Print the events of `task forward`."""

from contextlib import suppress
from typing import Final

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import Unreachable

WARNING: Final = (
    "the agent's page runs in your browser, outside the sandbox. It can send anything that the"
    " agent has read to the internet, and can reach your local network. Other users of this"
    " machine can also open the port. This warning is shown once."
)


def forward_port(
    session: Session, target: str, context_id: str, port: int, local_port: int | None
) -> None:
    """Forward the port until the user interrupts the command."""
    from akshi_mesh.features.forward import operations

    for event in session.call(operations.open_, target, context_id, port, local_port=local_port):
        if event.state == "listening":
            _warn_once(session)
        if session.as_json:
            output.print_json(event)
        elif event.state == "listening":
            output.note(f"forwarding port {port} of {target}; press Ctrl-C to stop")
            output.print_lines(event.url)
        elif event.state == "interrupted":
            output.note(f"interrupted, retrying: {event.why}")
        elif event.state == "resumed":
            output.note("forwarding has resumed")
        else:
            output.note(f"a connection failed: {event.why}")
    raise Unreachable("the node stopped forwarding the port", hint="akshi-node status")


def _warn_once(session: Session) -> None:
    marker = session.home.run_path / "forward-warning-shown"
    if not marker.exists():
        output.note(WARNING)
        with suppress(OSError):  # then the warning is shown again
            marker.touch(mode=0o600)
