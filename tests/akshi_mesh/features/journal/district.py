"""A top, a district and its laptop, which the top removes."""

from contextlib import asynccontextmanager

import trio

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.process.machine_clock import now
from tests.akshi_mesh.features.files.linked_nodes import nodes, until
from tests.akshi_mesh.features.journal.sites import join, shows

PRIVATE = "patients-north"
BOTH = ["journal:stock", f"journal:{PRIVATE}", "a2a:*"]


@asynccontextmanager
async def district(path, *, prepare=None, **options):
    """Yield a top, a district and its laptop, which has written once to each journal."""
    async with nodes(path, hq="", north="", n1="") as (hq, north, n1):
        north.told = []
        north.node.notify.announce_problem = lambda _who, sentence: north.told.append(sentence)
        await join(north, hq)
        if prepare:
            prepare(north, n1)
        await join(n1, north, invite={"allow": BOTH}, **options)
        await write(n1, hq, north, 1)
        yield hq, north, n1


async def write(n1, hq, north, count):
    entry = await n1.node.call(journals.append, "stock", "rope")
    await n1.node.call(journals.append, PRIVATE, "Ann")
    await shows(north, count, PRIVATE)
    await shows(north, count)
    if north.node.mesh.journals.trees.is_tree_link("stock", n1.key):
        await until(lambda: hq.node.mesh.journals.trees.view.inviter_of("stock", n1.key))
    await shows(hq, count)
    return entry


async def moment():
    """Return a time that is later than all that happened so far, and earlier than all to come."""
    await trio.sleep(0.002)
    time_ms = now().wall_ms
    await trio.sleep(0.002)
    return time_ms


async def remove(hq, north, n1, **limit):
    limit = limit or {"after_ms": await moment()}
    report = await hq.node.call(journals.remove_writer, str(n1.node.did), **limit)
    await until(lambda: n1.key in north.node.trust.store.removals)
    return report
