"""A task is reported as never run only if stored state proves it."""

import json
import random

import pytest

from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.pool.hooks import fill
from sync.clock import DAY_MS, EARLIEST_MS, ClockStep
from sync.messages import ENVELOPE
from sync.tasks.events import AttemptEnded
from sync.tasks.messages import Failed, text_parts
from sync.tasks.sender import NewTask, Origin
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


def step_clock(node, days, *, peer_agrees=True):
    step = ClockStep(days * DAY_MS, 0, node.clock.now.wall_ms, was_behind=False)
    node.clock.ahead_ms += step.by_ms
    with node.db.transaction():
        effects = node.tasks.clock_stepped(step, lambda _: peer_agrees, node.clock.now)
    node.perform(effects)


def result_metadata(node, task_id):
    return json.loads(node.store.sent.get(task_id).result)["metadata"]


@pytest.mark.parametrize("peer_agrees", [False, True])
def test_forward_jump_fails_a_waiting_task_only_if_its_peer_confirms_the_time(peer_agrees):
    ann, bob = pair()
    task_id = ann.submit(bob)
    step_clock(ann, 30, peer_agrees=peer_agrees)
    view = ann.tasks.views.get(task_id)
    assert view.is_ended == view.reason.endswith("send it again") == peer_agrees


@pytest.mark.parametrize(("days", "code"), [(-30, "expired"), (30, "unknown")])
def test_task_that_ran_while_both_clocks_were_wrong_is_not_called_safe_to_repeat(days, code):
    ann, bob = pair()
    ann.clock.ahead_ms = EARLIEST_MS
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    unlinked(ann, bob)
    bob.restart()  # loses the receipt
    ann.tasks.mail.is_used = True
    step_clock(ann, days)
    linked(ann, bob)
    deliver(ann, bob)
    view = ann.tasks.views.get(task_id)
    assert task_id in bob.begun
    assert not view.never_ran
    assert "first check there" in view.reason
    assert result_metadata(ann, task_id)["code"] == code


@pytest.mark.parametrize("code", ["guest-error", "unknown", "interrupted"])
def test_unknown_outcome_of_a_subtask_puts_its_ancestors_in_doubt(code):
    ann, bob = pair()
    bob.policy.slot_count = 3
    linked(ann, bob)
    chain = [ann.submit(bob)]
    deliver(ann, bob)
    for _ in range(2):
        chain.append(bob.submit(bob, origin=Origin(chain[-1], 0)))
        deliver(ann, bob)
    for task_id in reversed(chain):
        outcome = Failed(code if task_id == chain[-1] else "guest-error", "failed")
        bob.handle(AttemptEnded(task_id, outcome))
        deliver(ann, bob)
    assert result_metadata(ann, chain[0]).get("inDoubt", False) == (code != "guest-error")


@pytest.mark.parametrize("has_acted", [False, True])
@pytest.mark.parametrize("code", ["guest-error", "rejected", "nondeterministic"])
def test_only_a_diverged_replay_puts_a_finished_action_in_doubt(code, has_acted):
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    if has_acted:
        with bob.db.transaction():
            bob.tasks._store.running.set_in_doubt(task_id, 0, is_in_doubt=True)
            bob.tasks._store.running.set_in_doubt(task_id, 0, is_in_doubt=False)
    bob.handle(AttemptEnded(task_id, Failed(code, "no")))
    deliver(ann, bob)
    is_in_doubt = has_acted and code == "nondeterministic"
    assert result_metadata(ann, task_id).get("inDoubt", False) == is_in_doubt
