"""Only the owner's own chats can mark a task as attended."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import OWNER, Caller
from akshi_mesh.features.agents.running.attempts import Attempts
from akshi_mesh.features.task.service import TaskService
from identity.keys import Did
from sandbox.ports import AttemptCancelled
from sync.errors import MalformedTask
from sync.hook import Hook
from sync.storage.database import MEMORY, Database
from sync.tasks import dialogue
from sync.tasks.events import StartAttempt
from tests.akshi_mesh.features.task.world import ME, SERVICES, UNUSED
from tests.sync.engine_node import ALICE, BOB
from tests.sync.task_nodes import deliver, linked, pair, ready


def devices():
    laptop, server = pair()
    linked(laptop, server)
    return laptop, server


def started(laptop, server, **order):
    task_id = laptop.submit(server, **order)
    deliver(laptop, server)
    return server.running[task_id]


@pytest.mark.parametrize("order", [{}, {"given_id": "chosen", "metadata": {"messageStarts": [1]}}])
def test_mark_arrives_hidden_from_the_agent_and_survives_a_restart(order):
    laptop, server = devices()
    attempt = started(laptop, server, is_attended=True, **order)
    assert attempt.is_attended
    assert json.loads(attempt.message).get("metadata") == order.get("metadata")
    server.restart()
    ready(server)
    assert server.running[attempt.task_id] == attempt


def test_task_is_unmarked_by_default():
    assert not started(*devices()).is_attended


def test_mark_cannot_be_passed_as_metadata():
    with pytest.raises(MalformedTask, match="reserved"):
        started(*devices(), metadata={"akshi": {"attended": True}})


def test_receiver_ignores_the_mark_on_an_agents_task(monkeypatch):
    laptop, server = devices()
    monkeypatch.setattr(dialogue, "with_metadata", lambda bare, _: dialogue.as_attended(bare))
    assert started(laptop, server).is_attended
    server.finish_all()
    assert not started(laptop, server, chain=(f"{Did(laptop.me)}/relay",)).is_attended


@pytest.mark.parametrize(
    ("peer", "is_marked", "is_attended"),
    [(ME, True, True), (ME, False, False), (ALICE.did, True, True), (BOB.did, True, False)],
    ids=["itself", "unmarked", "unrestricted device", "other node"],
)
async def test_mark_counts_only_from_this_node_or_an_unrestricted_device(
    peer, is_marked, is_attended
):
    runs = []

    async def run_task(task, **_):
        runs.append(task)
        return AttemptCancelled()

    attempts = Attempts(
        SimpleNamespace(on_start=Hook(), me=ME.public_key, journals=Mock()),
        SimpleNamespace(run_task=run_task),
        UNUSED,
        UNUSED,
        SimpleNamespace(with_old_upload_limit=()),
        **dict.fromkeys(("clock", "secrets", "commit")),
        is_unrestricted_device=lambda key: key == ALICE.public_key,
    )
    attempt = StartAttempt(b"task", "echo", peer.public_key, (), "{}", 0, is_attended=is_marked)
    await attempts._outcome(attempt)
    assert [run.is_attended for run in runs] == [is_attended]


async def send_attended(caller, node):
    """Return the task that the service would store. Alice is an own device."""
    sent = []

    async def commit(submit):
        sent.append(submit.args[0])
        return InterruptedError()

    trust = SimpleNamespace(is_own_device=ALICE.public_key.__eq__, is_trusted=lambda _key: True)
    trust.may_dial = trust.is_trusted
    now = SimpleNamespace(wall_ms=0)
    others = SERVICES | {"agents": (), "clock": lambda: now, "commit": commit, "trust": trust}
    database = Database.open(MEMORY, schemas=())
    service = TaskService(database, UNUSED, UNUSED, UNUSED, UNUSED, did=ME, **others)
    service._look_up = lambda _target: trio.lowlevel.checkpoint()
    options = dict.fromkeys(("context_id", "message_id", "expires_s", "scope"))
    with pytest.raises(InterruptedError):
        await service.send(caller, f"{node}/a", [], is_attended=True, **options)
    return sent[0]


async def test_mark_is_sent_only_to_own_devices():
    marks = [(await send_attended(OWNER, node)).is_attended for node in (ME, ALICE.did, BOB.did)]
    assert marks == [True, True, False]


async def test_api_client_may_not_set_the_mark():
    with pytest.raises(Denied, match="is_attended"):
        await send_attended(Caller("editor", frozenset({"task:write"}), frozenset()), ME)
