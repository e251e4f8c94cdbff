"""A crash between the end of a cleanup's code and the task's result changes nothing."""

from tests.sync.task_nodes import linked, pair, pass_time, ready


def test_task_runs_again_if_its_node_crashes_before_the_outcome_is_stored():
    """Only the outcome says whether the agent has cleaned up or failed, and drops its writes."""
    ann, bob = pair()
    bob.tasks.cleanups.can_clean_up.fill(lambda _agent: True)
    linked(ann, bob)
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    with bob.db.transaction():
        for is_in_doubt in (True, False):  # a POST
            bob.store.running.set_in_doubt(task_id, 0, is_in_doubt=is_in_doubt)
    ann.cancel(task_id)
    pass_time(1, ann, bob)
    with bob.db.transaction():
        bob.tasks.cleanups.note_cleaned_up(task_id)
    bob.restart()
    ready(bob)
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert not ann.store.sent.get(task_id).answered
    assert task_id in bob.running
    assert task_id in bob.tasks.cleanups.due()
