"""Bulk submission on a real engine: fsync, a full outbox and a restore."""

from types import SimpleNamespace

from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.pool.hooks import fill
from akshi_mesh.features.task.bulk import BulkTasks
from akshi_mesh.features.task.operations import BulkMessage
from akshi_mesh.features.task.service import TaskService
from sync.messages import ENVELOPE
from sync.tasks.engine import DEFAULT_LIMITS
from sync.tasks.sender import NewTask
from tests.akshi_mesh.features.task.world import ME, SERVICES, UNUSED
from tests.sync.engine_node import ALICE, BOB, Node


async def send(node, *message_ids, since=""):
    database = node.database
    service = TaskService(database, node.mesh, UNUSED, UNUSED, UNUSED, did=ME, **SERVICES)
    context = SimpleNamespace(
        mesh=node.mesh, database=database, tasks=node.mesh.tasks._store, did=ME
    )
    bulk = BulkTasks(context, submit=service.submit, info=UNUSED, approvals=UNUSED)
    messages = [BulkMessage(name, [{"text": "hi"}], since) for name in message_ids]
    return await bulk.send(NewTask(BOB.public_key, "echo", ""), messages, only_known=False)


def statuses(sent):
    return [task["status"] for task in sent["tasks"]]


async def test_tasks_leave_only_after_the_fsync(tmp_path):
    ann = Node(ALICE, str(tmp_path / "node.db"))
    ann.mesh.link_up(BOB.public_key)
    ann.database.flush()
    ann.mesh.request_flush.fill(lambda: True)
    ann.heard.sent.clear()
    await send(ann, "a", "b")
    assert not ann.heard.sent
    ann.database.flush()
    ann.mesh.release_held()
    assert [kind for _, kind, _ in ann.heard.sent] == [ENVELOPE, ENVELOPE]


async def test_full_outbox_is_told_apart_from_a_refusal():
    ann = Node(ALICE)
    with ann.mesh.transaction():
        ann.mesh.tasks._store.count(BOB.public_key, queued=DEFAULT_LIMITS.outbox_rows_max - 1)
    assert statuses(await send(ann, "a", "b", "a")) == ["stored", "full", "stored"]


async def test_restored_node_does_not_store_a_repeat_that_it_lacks():
    ann = Node(ALICE)
    mark = (await send(ann, "in the backup"))["mark"]
    fill(hooks := HomeHooks())
    hooks.on_restore[0](ann.database)
    assert statuses(await send(ann, "in the backup", "later", since=mark)) == ["stored", "unknown"]
