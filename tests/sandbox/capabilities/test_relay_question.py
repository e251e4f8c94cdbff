"""`a2a.wait` with `relay` skips approval, so it only passes a user's reply to an allowed agent."""

from types import SimpleNamespace
from unittest.mock import MagicMock, call

import pytest
import trio

from identity.keys import SigningKey
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.a2a import WaitForTasks
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput
from sandbox.rules.labels import Carrier, Flow
from tests.sandbox.fakes import STRANGER, spec, task

ME = str(SigningKey.from_seed(bytes(32)).did)
SUBTASK = "ab" * 32


def refusal(*, sent=SUBTASK, chain=(), allowed=("self/coder",), may_use=True):
    capabilities = frozenset({Capability.A2A})
    context = SimpleNamespace(
        task=SimpleNamespace(chain=chain),
        number=1,
        me=ME,
        resolve=lambda _name: None,
        sent={sent: f"{ME}/coder"},
        agent=AgentSpec("assistant", "a.wasm", capabilities, allowed),
        may_use=lambda _use: may_use,
        ports=SimpleNamespace(conversations=None),
    )
    with pytest.raises(ActFailed) as raised:
        trio.run(WaitForTasks.read({"relay": SUBTASK}, 0).perform, context, "")
    return raised.value.code


@pytest.mark.parametrize("chain", [(), (ME, f"{ME}/client.web")])
def test_users_task_passes_the_checks(chain):
    assert refusal(chain=chain) is FaultCode.UNAVAILABLE  # this context cannot ask anyone


def test_reply_of_an_agent_is_not_relayed():
    assert refusal(chain=(ME, f"{ME}/boss")) is FaultCode.NOT_ALLOWED


def test_revoked_grant_stops_the_relay():
    assert refusal(allowed=()) is FaultCode.NOT_ALLOWED
    assert refusal(may_use=False) is FaultCode.NOT_ALLOWED


def test_subtask_of_another_task_is_refused():
    assert refusal(sent="cd" * 32) is FaultCode.INVALID


def test_malformed_id_is_refused():
    with pytest.raises(MalformedInput):
        WaitForTasks.read({"relay": ["ab"]}, 0)


REPLY = '{"parts":[{"text":"yes"}]}'
RELAY = WaitForTasks.read({"relay": SUBTASK}, 0)


def relaying(*, reply=REPLY, is_still_asked=True, node=ME):
    """Return a context in which the wait polls once, and finds `reply`."""

    async def wait_until(poll, terms, *, begin):
        assert terms.is_open_ended
        assert terms.is_for_person
        begin()
        context.polled = poll()
        return context.polled

    context = MagicMock(
        task=task(),
        number=1,
        me=ME,
        sent={SUBTASK: f"{node}/coder"},
        agent=spec(peers_allowed=(f"{node}/coder",)),
        wait_until=wait_until,
    )
    context.ports.conversations.reply_to.return_value = reply
    context.ports.delegations.is_still_asked.return_value = is_still_asked
    return context


@pytest.mark.parametrize(("node", "labeled"), [(ME, [call(SUBTASK)]), (STRANGER, [])])
async def test_reply_reaches_the_subtask_with_the_label_if_it_is_local(node, labeled):
    context = relaying(node=node)
    assert await RELAY.perform(context, "") == REPLY
    context.ports.conversations.end_line.assert_called_once_with(task(), 1)
    context.ports.delegations.ask_sender.assert_called_once_with(task(), 1, SUBTASK)
    context.ports.delegations.pass_reply.assert_called_once_with(task(), 1, SUBTASK, REPLY)
    context.labelled.assert_called_once_with(REPLY)
    assert context.pass_label.call_args_list == labeled


@pytest.mark.parametrize(("is_still_asked", "polled"), [(False, "null"), (True, None)])
async def test_question_is_withdrawn_if_the_wait_ends_without_a_reply(is_still_asked, polled):
    context = relaying(reply=None, is_still_asked=is_still_asked)
    assert await RELAY.perform(context, "") == "null"
    assert context.polled == polled
    context.ports.conversations.withdraw.assert_called_once_with(task().id, 1)
    context.ports.delegations.pass_reply.assert_not_called()


async def test_reply_is_not_passed_if_the_permission_ends_during_the_wait():
    context = relaying()
    context.may_use.side_effect = [True, False]
    with pytest.raises(ActFailed) as raised:
        await RELAY.perform(context, "")
    assert raised.value.code is FaultCode.NOT_ALLOWED
    context.ports.delegations.pass_reply.assert_not_called()


async def test_reply_is_not_passed_if_its_label_cannot_be_stored():
    context = relaying()
    context.labelled.return_value = Fault(FaultCode.UNAVAILABLE, "disk full")
    with pytest.raises(ActFailed, match="disk full"):
        await RELAY.perform(context, "")
    context.ports.delegations.pass_reply.assert_not_called()


def test_relayed_question_no_longer_binds_the_next_reply():
    context = relaying()
    context.seen_questions = {SUBTASK: "q1"}
    RELAY.answered(context, REPLY)
    assert not context.seen_questions


def test_task_gets_the_label_of_the_reply_and_a_new_deadline():
    context = relaying()
    assert RELAY.flow(context.agent, context) == Flow(carrier=Carrier.REPLY)
    RELAY.answered(context, REPLY)
    context.ports.conversations.end_line.assert_called_once_with(task(), 1)
    context.extend_deadline.assert_called_once_with()
