"""A cancelled step gets an empty outcome, but never gives up the retry mark of its SQL."""

import json
from unittest.mock import Mock

import pytest

from sandbox.agents.replay_tail import ReplayTail
from sandbox.agents.task_steps import TaskSteps
from sandbox.capabilities.base import TryTerms


@pytest.mark.parametrize(("marks", "is_busy"), [(set(), False), ({7}, False), (set(), True)])
def test_cancelled_step_stays_open_while_its_thread_may_use_the_database(marks, is_busy):
    context = Mock(sent={}, seen_questions={}, opened_files=set(), tail=ReplayTail())
    steps = TaskSteps(context)
    steps.tries = Mock(**{"begin.return_value.is_marked": False, "finish.return_value": {}})
    steps.postgres = Mock(cuts=0, is_busy=is_busy, used_outside="")
    steps.postgres.removable_marks.return_value = list(marks)
    steps.marks = set(marks)
    steps.begin(4, "book", '{"step":4}', TryTerms("book"))
    steps.add_call(4, 5)
    steps.abandon(4)
    number, stored, emptied = context.answers.finish_step.call_args.args
    assert (number, json.loads(stored)["outcome"], emptied) == (4, "", [5])
    assert steps.marks == marks
    assert bool(steps.open) == (bool(marks) or is_busy)
