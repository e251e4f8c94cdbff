"""A correction repeats each unfinished message once."""

from akshi_mesh.features.task.correction import SEPARATOR, plan_correction


def turn(name, parts, state="TASK_STATE_WORKING", **fields):
    message = {"messageId": name, "parts": parts, **fields}
    return {"task_id": name, "kind": "task", "state": state, "message": message}


def test_finished_turns_and_git_requests_are_left_alone():
    parts = [{"text": "a"}]
    push = turn("push", parts, metadata={"akshi.git": {"push": {}}})
    correction = plan_correction([turn("a", parts, "TASK_STATE_COMPLETED"), push], parts, None)
    assert (correction.parts, correction.interrupted) == (parts, [])


def test_two_corrections_for_an_offline_node_repeat_the_request_once():
    turns = [turn("a", [{"text": "a"}])]
    turns.append(turn("b", plan_correction(turns, [{"text": "b"}], "b").parts))
    correction = plan_correction(turns, [{"text": "c"}], "c")
    assert [part["text"] for part in correction.parts] == ["a", SEPARATOR, "b", SEPARATOR, "c"]
    assert correction.interrupted == ["a", "b"]
