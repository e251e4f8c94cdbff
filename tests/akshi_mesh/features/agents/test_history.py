"""Purging an agent erases its history and its tasks, and nothing else."""

from akshi_mesh.features.agents.history import erase_history
from tests.akshi_mesh.features.task.erasing import count, done, erased_by_expiry
from tests.sync.task_nodes import linked, pair, pass_time


async def purge(node, agent="echo"):
    await erase_history(node.db, node.store.conversations, agent)


async def test_purge_keeps_conversations_with_another_nodes_agent_of_the_same_name():
    ann, bob = pair()
    linked(ann, bob)
    task_id, _ = done(ann, bob)
    await purge(ann)
    assert await erased_by_expiry(ann) == set()
    assert count(ann, "conversation_messages") == 2
    await purge(bob)
    assert await erased_by_expiry(bob) == {task_id}
    assert count(bob, "conversation_messages") == 0


async def test_purge_erases_a_result_only_once_it_is_delivered():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, context_id="trip")
    pass_time(1, ann, bob)
    bob.finish(task_id, "a secret")
    await purge(bob)
    assert await erased_by_expiry(bob) == set()
    pass_time(1, ann, bob)
    assert await erased_by_expiry(bob) == {task_id}
    assert "secret" in ann.store.sent.get(task_id).result


async def test_purge_erases_an_unfinished_task_once_it_has_ended():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, "a secret", context_id="trip")
    pass_time(1, ann, bob)
    await purge(bob)
    assert await erased_by_expiry(bob) == set()
    bob.finish(task_id)
    pass_time(1, ann, bob)
    await erased_by_expiry(bob)
    assert "secret" not in repr(bob.store.received.get(task_id))
