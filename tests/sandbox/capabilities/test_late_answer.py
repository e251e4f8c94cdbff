"""A message that continues a delegation is bound to the question that the owner was shown."""

from unittest.mock import Mock

import pytest

from sandbox.capabilities.a2a import PostedQuestion, SendTask
from sandbox.capabilities.journal import AppendEntry
from sandbox.errors import FaultCode, PortRefused
from tests.sandbox.fakes import ME

PARTS = [{"text": "yes"}]
QUESTION = PostedQuestion("00" * 32, "first", "Archive?")


def completed(parts, found):
    context = Mock(me=ME)
    context.ports.delegations.question_for.side_effect = [found]
    return SendTask.read("self/clerk", parts).completed(context)


def test_answer_carries_and_shows_its_question():
    call = completed({"continue": PARTS}, QUESTION)
    assert (call.question, call.shown_question) == (QUESTION, "Archive?")
    assert call.problem(None, None, None) is None


@pytest.mark.parametrize("parts", [PARTS, {"new_job": PARTS}])
def test_new_job_answers_no_question(parts):
    call = completed(parts, QUESTION)
    assert (call.question, call.shown_question) == (None, "")


def test_answer_to_a_closed_question_is_refused():
    refusal = PortRefused(FaultCode.INVALID, "the question has closed")
    assert completed({"continue": PARTS}, refusal).problem(None, None, None) == refusal.fault


def test_other_calls_show_no_question():
    assert AppendEntry("tag", "text").shown_question == ""
