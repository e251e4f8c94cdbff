"""Keep a restored node from repeating the tasks that arrived after its copy was made."""

from contextlib import closing
from typing import Final

import click

from akshi_mesh.cli import output
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from sync.storage.database import Database
from sync.tasks.running import RunningTasks
from sync.tasks.schema import SCHEMA

REPEAT_NOTE: Final = (
    "peers resend their unfinished tasks; a task that arrived after the backup runs again, and may "
    "repeat its actions; that includes a finished task that is still in a broker's mailbox"
)


def offer_to_hold(home: Home) -> None:
    """Ask whether the stopped node in `home` should pause the tasks that were sent before now."""
    question = "Pause the tasks that peers sent before now, until you resume them?"
    if click.confirm(question, default=True, err=True):
        path = str(home.database_path)
        with closing(Database.open(path, schemas=SCHEMA, durability="power")) as database:
            RunningTasks(database).hold_sent_before(wall_ms())
        output.note("to see the paused tasks once the peers have reconnected: akshi-node status")
