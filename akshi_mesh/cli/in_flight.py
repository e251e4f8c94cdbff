"""Tell the user what a node or agent restart is waiting for."""

from collections.abc import Callable

from akshi_mesh.cli import output


def note_in_flight_calls(ask: Callable[[], str]) -> None:
    """Tell the user which in-flight calls a stopping node or agent is waiting for, if any.

    `ask` fetches a description of those calls from the node.
    """
    if what := ask():
        from sandbox.pacing.drain import DRAIN_S  # loads trio

        output.note(f"waiting up to {DRAIN_S:g} s for: {what}")
