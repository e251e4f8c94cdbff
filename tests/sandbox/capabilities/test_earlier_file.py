"""A task can hold a file of an earlier task only in its own conversation."""

import json
from types import SimpleNamespace

import pytest

from identity.blobs import BlobRef
from sandbox.assistant.calls.history import HoldEarlierFile
from sandbox.rules.labels import Carrier
from tests.sandbox.fakes import task

BLOB = str(BlobRef("bafkrei" + "a" * 52, 100))
EARLIER = task(2).id


@pytest.mark.parametrize(
    ("body", "holder", "is_held"),
    [(BLOB, EARLIER, True), (BLOB, None, False), (f'{BLOB}","{BLOB}', EARLIER, False)],
    ids=["own conversation", "another conversation", "malformed"],
)
async def test_blob_is_shared_only_from_an_earlier_task_of_the_conversation(body, holder, is_held):
    shared = []
    ports = SimpleNamespace(
        blobs=SimpleNamespace(share=lambda *args, task_id: shared.append((*args, task_id))),
        conversations=SimpleNamespace(earlier_task_with=lambda *_: holder),
    )
    context = SimpleNamespace(ports=ports, task=task(), charge=lambda _: None)
    response = json.loads(await HoldEarlierFile(body).perform(context, ""))
    assert json.loads(response["body"]) is is_held
    assert shared == ([(EARLIER, f'"{BLOB}"', task().id)] if is_held else [])


def test_call_brings_the_conversations_label():
    assert HoldEarlierFile(BLOB).flow(None, None).carrier is Carrier.HISTORY
