"""`journal hand-over`: give a closing site's journals to another site."""

import json
import shlex
import time
from pathlib import Path
from typing import Annotated, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.shortened import same_command
from akshi_mesh.errors import Unreachable, UsageError
from akshi_mesh.features.journal import operations
from akshi_mesh.presentation.human import plural
from identity.files import replacing
from sandbox.formats.hints import run_on

PAUSE_S: Final = 0.5


def hand_over(
    session: Session,
    journals: Annotated[list[str], Argument("JOURNAL")],
    *,
    peer: Annotated[str, Option("--to", metavar="PEER", help="The node that takes them over.")],
    path: Annotated[
        Path,
        Option("--output", metavar="FILE", help="Where to save the undone and erased changes."),
    ],
    wait: Annotated[float, Option(metavar="SECONDS", min=0, help="With 0, only ask.")] = 600,
) -> None:
    """Make another node the top of journals, and wait for it.

    It gets the entries and files of all writers. What was undone or erased stays so, and is saved
    here as JSON Lines, because the other node's history does not list it.

    Exits with 4 if the other node does not have everything in time. The handover continues, and
    the command can be repeated.

    Example: akshi-node journal hand-over patients doses --to south --output undone.jsonl
    """
    journals = list(dict.fromkeys(journals))
    if str(path) == "-" or path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"--output needs a file in an existing folder, but got {str(path)!r}")
    session.call(operations.hand_over, journals, peer)
    end_s = time.monotonic() + wait
    state = session.call(operations.handover_state, journals, peer)
    if not state["is_taken"]:
        names = " ".join(journals)
        output.hint(f"{run_on(peer)} akshi-node journal accept {names}")
    with output.progress(f"waiting for {peer}"):
        while state["missing"] and time.monotonic() < end_s:
            time.sleep(PAUSE_S)
            state = session.call(operations.handover_state, journals, peer)
    lines = _save_undone(session, journals, path)
    output.note(f"saved {plural(lines, 'undone or erased change')} to {shlex.quote(str(path))}")
    if state["missing"]:
        why = f"the handover is not complete: {'; '.join(state['missing'])}"
        raise Unreachable(why, hint=f"keep this node running, and repeat: {same_command()}")
    result = {"journals": journals, "peer": peer, "file": str(path)}
    nodes = {"offline": state["offline"], "followers": state["followers"]}
    text = f"{peer} has every entry and file that this node has of {', '.join(journals)}"
    session.answer(result | nodes, text=text)
    if state["offline"]:
        output.note(f"offline, and may have unsent entries: {', '.join(state['offline'])}")
        output.hint(f"once they have connected, repeat: {same_command()}")
    if followers := state["followers"]:
        output.note(f"these nodes stop syncing when this one closes: {', '.join(followers)}")
        move = f"akshi-node trust move {shlex.quote(followers[0])} --to {shlex.quote(peer)}"
        output.hint(f"move each one that stays in use: {move}")


def _save_undone(session: Session, journals: list[str], path: Path) -> int:
    """Write the history lines that exist only on this node, and return their number."""
    from akshi_mesh.features.records import operations as records

    count = 0
    try:
        with replacing(path) as out:
            for journal in journals:
                after = None
                while lines := session.call(records.undone, journal, after=after):
                    for line in lines:
                        out.write(json.dumps({"journal": journal, **line}).encode() + b"\n")
                    count += len(lines)
                    after = lines[-1]["place"]
    except OSError as failure:
        why = f"could not write {str(path)!r}: {str(failure.strerror or failure).lower()}"
        raise UsageError(why, hint="repeat the command with another --output") from failure
    return count
