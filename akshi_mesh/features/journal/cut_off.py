"""Tell the owner and a journal's readers that this node's branch is cut off from its tree."""

import shlex
from collections.abc import Callable, Iterator

from akshi_mesh.api.shapes import PeerGap
from akshi_mesh.features.journal.notes import STATUS
from akshi_mesh.features.journal.operations import Note
from identity.keys import Did
from sandbox.formats.hints import run_on
from sync.journal.tables.differences import DifferenceTable
from sync.journal.terms import Mark


def cut_off_notices(
    table: DifferenceTable, journal: str, upstream: bytes | None, name_of: Callable[[bytes], str]
) -> list[Note]:
    marks = table.cut_off_marks(upstream, journal)
    if upstream is None or not marks:
        return []
    text = f"{_describe(journal, marks, name_of(upstream))}, so what it shows may be out of date"
    return [{"text": text, "hint": STATUS, "subject": "cut-off"}]


def cut_off_gaps(
    table: DifferenceTable, journal: str, upstream: bytes, *, name: str, me: bytes
) -> Iterator[PeerGap]:
    if not (marks := table.cut_off_marks(upstream, journal)):
        return
    hint = f"{run_on(name)} {STATUS}"
    if Mark.ENDED in marks:
        share = f"akshi-node journal share {shlex.quote(journal)} --with {Did(me)}"
        share += " --read-only" if upstream in table.peers_marking(journal, Mark.READ_ONLY) else ""
        hint = f"to rejoin the tree, {run_on(name)} {share}"
    text = _describe(journal, marks, name)
    yield {"text": text, "hint": hint, "kind": "cut-off", "journal": journal}


def _describe(journal: str, marks: Mark, upstream: str) -> str:
    who = upstream if Mark.ENDED in marks else f"a node above {upstream}"
    return f"{who} no longer shares {journal!r}, and this node's branch is cut off"
