"""Count the ended tasks that their receivers still remember, which limits a large batch."""

from collections import Counter
from typing import Final

import trio

from akshi_mesh.features.task.operations import UnexpiredTasks, forgotten_ms
from sync.storage.database import Database
from sync.tasks.lists import page_of_expiries
from sync.tasks.pools import node_of
from sync.tasks.sender import NewTask

PAGE_ROWS: Final = 500  # per event loop step


async def count_unexpired(database: Database, like: NewTask, now_ms: int) -> list[UnexpiredTasks]:
    """Count the tasks for the node or pool of `like`. An API client gets only its own."""
    counts = Counter[tuple[bytes, int]]()
    after = 0
    while rows := page_of_expiries(database, like.peer, like.client, after, PAGE_ROWS):
        counts.update((peer, forgotten_ms(at_ms)) for _, peer, at_ms, is_match in rows if is_match)
        after = rows[-1][0]
        await trio.lowlevel.checkpoint()
    return [
        {"peer": node_of(peer), "until_ms": until_ms, "count": count}
        for (peer, until_ms), count in counts.items()
        if until_ms > now_ms
    ]
