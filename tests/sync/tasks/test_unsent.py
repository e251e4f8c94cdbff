"""A task is reported as never run only if stored state proves it."""

import random

import pytest

from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.pool.hooks import fill
from sync.messages import ENVELOPE
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from tests.sync import engine_node
from tests.sync.task_nodes import deliver, linked, pair, pass_time, ready, unlinked


def end(node, task_id, how="cancel"):
    """End a task, and return whether it is known not to have run."""
    if how == "cancel":
        node.cancel(task_id)
    else:
        node.clock.mono_s += 8 * 86_400
        node.wake()
    view = node.tasks.views.get(task_id)
    assert view.is_ended
    return view.never_ran


def restore(node, image, *, is_repair=False):
    node.db.restore(image)
    fill(hooks := HomeHooks())
    if is_repair:
        with node.db.transaction():
            hooks.on_loss[0](node.db, frozenset())
    else:
        hooks.on_restore[0](node.db)
    node.restart()


@pytest.mark.parametrize("how", ["cancel", "expire"])
@pytest.mark.parametrize("way_out", ["none", "unreachable broker", "link", "mailbox"])
def test_proof_survives_a_restart_until_the_task_leaves(how, way_out):
    ann, bob = pair()
    task_id = ann.submit(bob)
    if way_out == "link":
        linked(ann, bob)
    elif way_out == "mailbox":
        ann.tasks.mail.is_used = True
        with ann.db.transaction():
            assert ann.tasks.mail.take(bob.me, ann.clock.now, room_bytes=64_000).rows
    ann.restart()
    ann.tasks.mail.is_used = way_out == "unreachable broker"
    assert end(ann, task_id, how) == (way_out in {"none", "unreachable broker"})


@pytest.mark.parametrize("is_repair", [False, True])
def test_restore_keeps_only_the_proofs_of_ended_tasks(is_repair):
    ann, bob = pair()
    ended, waiting = ann.submit(bob), ann.submit(bob)
    ann.cancel(ended)
    restore(ann, ann.db.image(), is_repair=is_repair)
    assert (end(ann, ended), end(ann, waiting)) == (True, False)


def test_refusal_after_a_lost_receipt_and_a_restore_proves_nothing():
    ann, bob = pair()
    image = bob.db.image()
    linked(ann, bob)
    started = ann.submit(bob)
    deliver(ann, bob)
    unlinked(ann, bob)
    waiting = ann.submit(bob)
    restore(bob, image)
    bob.policy.refusals["echo"] = "no right a2a:echo"
    linked(ann, bob)
    deliver(ann, bob)
    ann.restart()
    assert bob.begun == [started]
    assert (end(ann, started), end(ann, waiting)) == (False, True)


def test_proof_is_deleted_with_its_task():
    ann, bob = pair()
    assert end(ann, ann.submit(bob))
    with ann.db.transaction():
        ann.store.sent.purge(2**62, 0, 10)
    assert not ann.db.rows("SELECT * FROM tasks_unsent")


def test_only_a_task_that_waited_for_its_link_waits_for_fsync(tmp_path):
    ann = engine_node.Node(engine_node.ALICE, str(tmp_path / "node.db"))
    bob = engine_node.BOB.public_key
    ann.mesh.request_flush.fill(lambda: True)

    def submit():
        with ann.mesh.transaction():
            task = NewTask(bob, "echo", text_parts("hi"))
            ann.mesh.after_commit(ann.mesh.tasks.submit(task, ann.mesh._clock())[1])

    def sent():
        return [kind for _, kind, _ in ann.heard.sent].count(ENVELOPE)

    submit()
    ann.database.flush()
    ann.mesh.link_up(bob)
    assert sent() == 0
    ann.database.flush()
    ann.mesh.release_held()
    submit()
    assert sent() == 2


@pytest.mark.parametrize("seed", range(20))
def test_task_that_started_is_never_reported_as_not_run(seed):
    chance = random.Random(seed)
    ann, bob = nodes = pair()
    bob.policy.slot_count = 100
    task_ids = [ann.submit(bob)]
    images = {node.name: node.db.image() for node in nodes}
    for _ in range(80):
        node = chance.choice(nodes)
        match chance.randrange(9):
            case 0 | 1:
                task_ids.append(ann.submit(bob))
            case 2:
                ann.cancel(chance.choice(task_ids))
            case 3 | 4:
                linked(ann, bob)
                pass_time(chance.choice([0, 1]), ann, bob)
            case 5:
                unlinked(ann, bob)
                node.restart()
            case 6:
                images[node.name] = node.db.image()
            case 7:
                unlinked(ann, bob)
                restore(node, images[node.name])
            case 8:
                bob.policy.refusals = chance.choice([{}, {"echo": "no right"}])
        ready(bob)
        task_ids = list(filter(ann.store.sent.get, task_ids))
        assert not any(ann.tasks.views.get(key).never_ran for key in task_ids if key in bob.begun)
