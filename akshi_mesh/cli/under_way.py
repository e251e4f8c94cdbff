"""Say what a restart of the node or of an agent waits for."""

from collections.abc import Callable
from contextlib import suppress

from akshi_mesh.cli import output


def note_under_way(ask: Callable[[], str]) -> None:
    """Print the open acts, which `ask` gets from the node, if there are any."""
    from akshi_mesh.api.errors import NotFound

    with suppress(NotFound):  # a node of an earlier release waits for nothing
        if what := ask():
            from sandbox.pacing.drain import DRAIN_S  # loads trio

            output.note(f"waiting up to {DRAIN_S:g} s for: {what}")
