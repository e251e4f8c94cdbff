"""Let the owner run the tasks that a restore pauses because they may have run already."""

from contextlib import closing
from typing import Final

import click

from akshi_mesh.process.home import Home
from sync.storage.database import Database
from sync.tasks.running import RunningTasks
from sync.tasks.schema import SCHEMA

PAUSE_NOTE: Final = (
    "a task that a peer sent before now may have run after the backup, so it is paused when it "
    "arrives; to see such tasks once the peers have reconnected: akshi-node status"
)


def confirm_pause(home: Home) -> None:
    """Ask whether the stopped node in `home` should pause the tasks that were sent before now."""
    question = "Pause the tasks that peers sent before now, until you resume them?"
    if not click.confirm(question, default=True, err=True):
        path = str(home.database_path)
        with closing(Database.open(path, schemas=SCHEMA, durability="power")) as database:
            RunningTasks(database).undo_hold_sent_before()
