"""What a turn stores for later turns keeps its label, and stays within its conversation."""

from unittest.mock import AsyncMock, Mock

import pytest

from identity.blobs import BlobRef
from sandbox.assistant.calls.base import TURN_BYTES_MAX
from sandbox.capabilities.base import Allow
from sandbox.capabilities.blobs import CALL_MS
from sandbox.errors import ActFailed, FaultCode
from sandbox.rules.labels import Carrier, Flow
from tests.sandbox.assistant.calls.calls import (
    ASSISTANT,
    OWN_TASK,
    context_of,
    request_to,
    result_of,
    verdict_on,
)

BLOB = BlobRef("bafkrei" + "a" * 52, 5)
SAVING = [("save-tool-history", "save_tool_history"), ("save-notes", "save_notes")]


@pytest.mark.parametrize("path", ["load-tool-history", "load-conversation", "hold-earlier-file"])
def test_reading_earlier_turns_inherits_their_label(path):
    assert request_to(path).call.flow(ASSISTANT, context_of()) == Flow(carrier=Carrier.HISTORY)


@pytest.mark.parametrize(("path", "method"), SAVING)
async def test_saving_seals_the_label_of_the_task(path, method):
    storage, labels = Mock(), Mock()
    await result_of(request_to(path, "text"), context_of(assistant=storage, labels=labels))
    assert storage.method_calls == [(method, (OWN_TASK, "text"), {})]
    labels.seal.assert_called_once_with(OWN_TASK.id)


async def test_saving_works_on_a_node_without_labels():
    storage = Mock()
    await result_of(request_to("save-notes", "text"), context_of(assistant=storage))
    storage.save_notes.assert_called_once_with(OWN_TASK, "text")


def test_body_is_limited_in_bytes():
    longest = "é" * (TURN_BYTES_MAX // 2)
    assert verdict_on(request_to("save-notes", longest), context_of()) == Allow()
    refused = verdict_on(request_to("save-notes", longest + "a"), context_of())
    assert refused.code is FaultCode.INVALID


async def test_tool_history_is_that_of_the_calling_task():
    storage = Mock(tool_history=lambda task: {"m1": f"{task.agent} é"})
    call = request_to("load-tool-history").call
    response = await call.perform(context_of(assistant=storage), "")
    assert "assistant é" in response  # escapes would make the text up to six times as long


@pytest.mark.parametrize(("wait_ms", "deadlines_ms"), [(0, []), (1, [50]), (100, [50, 100])])
async def test_conversation_is_loaded_after_waiting_for_earlier_turns(wait_ms, deadlines_ms):
    storage = Mock(wait_for_earlier_turns_ms=lambda _task: wait_ms)
    context = context_of(assistant=storage)
    context.wait_until = AsyncMock()
    storage.conversation = lambda _task: {"waits": context.wait_until.await_count}
    loaded = await result_of(request_to("load-conversation"), context)
    assert loaded == {"waits": len(deadlines_ms)}
    assert [call.args[1].timeout_ms for call in context.wait_until.await_args_list] == deadlines_ms


async def hold(text, holder):
    blobs = Mock()
    holders = {(OWN_TASK.id, BLOB.cid): holder}
    conversations = Mock(earlier_task_with=lambda task_id, cid: holders[task_id, cid])
    context = context_of(blobs=blobs, conversations=conversations)
    is_held = await result_of(request_to("hold-earlier-file", text), context)
    context.charge.assert_called_once_with(CALL_MS)
    return is_held, blobs.method_calls


async def test_file_of_an_earlier_turn_is_shared_with_the_task():
    shared = ("share", (b"earlier", f'"{BLOB}"'), {"task_id": OWN_TASK.id})
    assert await hold(str(BLOB), b"earlier") == (True, [shared])


@pytest.mark.parametrize(("text", "holder"), [(str(BLOB), None), ("not a blob", b"earlier")])
async def test_no_other_file_is_shared_with_the_task(text, holder):
    assert await hold(text, holder) == (False, [])


async def test_step_is_recorded_for_the_calling_task():
    steps = Mock(**{"record.return_value": 7})
    assert await result_of(request_to("record-step", "{}"), context_of(steps=steps)) == 7
    steps.record.assert_called_once_with(OWN_TASK, "{}")


async def test_only_the_conversation_of_an_own_subtask_is_located():
    context = context_of(delegations=Mock(conversation_of=lambda id: {"context_id": f"of {id}"}))
    context.sent["mine"] = "self/coder"
    located = await result_of(request_to("delegated-conversation", "mine"), context)
    assert located == {"context_id": "of mine"}
    with pytest.raises(ActFailed) as failure:
        await result_of(request_to("delegated-conversation", "another"), context)
    assert failure.value.fault.code is FaultCode.INVALID
