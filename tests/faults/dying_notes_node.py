"""An `akshi-node` that is killed once, at the step of a change or an undo that `die` names.

dying_notes_node.py HOME ARGUMENTS…
"""

import sys
from pathlib import Path

from akshi_mesh.assistant.channels.inbound import InboxHandler
from akshi_mesh.assistant.documents.notes.folder import FolderFile
from akshi_mesh.assistant.reminders.undoing import ScheduleUndo
from akshi_mesh.features.task.confirmations import TaskConfirmations
from akshi_mesh.program.main import main
from tests.faults.dying_node import dying

if __name__ == "__main__":
    order = Path(sys.argv[1], "die")
    for owner, names in (
        (FolderFile, ("stage", "swap", "settle")),
        (InboxHandler, ("_finish",)),
        (ScheduleUndo, ("record", "revert")),
        (TaskConfirmations, ("confirm_undoable",)),
    ):
        for name in names:
            setattr(owner, name, dying(getattr(owner, name), order, name))
    sys.exit(main(sys.argv[2:]))
