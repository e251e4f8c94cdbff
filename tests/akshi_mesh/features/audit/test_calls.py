"""The messages that report a task's host calls to an own device."""

import random
from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from akshi_mesh.features.audit import service
from akshi_mesh.features.audit.calls import (
    ANSWER_S,
    DETAIL_BYTES_MAX,
    TOLD_MAX,
    CallRecord,
    CallsExchange,
    CallsMessage,
)
from identity.errors import Malformed
from tests.memberships import fresh_key

TASK = bytes(32)
LAPTOP = fresh_key().public_key


def answer(*records):
    return CallsMessage(TASK, 0, 1, is_answer=True, records=records)


def test_the_largest_answer_fits_into_a_message():
    record = CallRecord(2**52, "e" * 48, "f" * 48, 2**52, 2**52, "d" * DETAIL_BYTES_MAX)
    largest = answer(*[record] * TOLD_MAX)
    assert CallsMessage.decode(largest.encode()) == largest


def test_mutated_calls_message_round_trips_or_is_malformed():
    chance, message = random.Random(1), answer(CallRecord(1, "done", "a.b", 1, 1, "c")).encode()
    for _ in range(2_000):
        data = bytearray(message)
        data[chance.randrange(len(data))] = chance.randrange(256)
        with suppress(Malformed):
            assert CallsMessage.decode(bytes(data)).encode() == data


async def test_answer_from_different_peer_is_ignored(autojump_clock, nursery):
    async def another_answers():
        exchange.take(b"mallory", answer().encode())

    exchange = CallsExchange(None, send=lambda *_: True, is_own_device=bool)
    nursery.start_soon(another_answers)
    assert await exchange.ask(b"bob", TASK, since_ms=0, until_ms=1) is None
    assert trio.current_time() == ANSWER_S


@pytest.mark.parametrize("is_valid", [True, False])
async def test_own_device_gets_records_only_while_its_entry_is_valid(
    autojump_clock, nursery, is_valid
):
    reads = []

    async def of_tasks(task_ids, **_):
        reads.append(task_ids)
        return []

    store = SimpleNamespace(own_devices=lambda: [LAPTOP])  # this includes expired entries
    node = Mock(trust=SimpleNamespace(store=store, is_own_device=lambda _: is_valid))
    node.router.on_message = {}
    exchange = service._calls(node, SimpleNamespace(of_tasks=of_tasks))
    nursery.start_soon(exchange.run)
    await wait_all_tasks_blocked()
    exchange.take(LAPTOP, CallsMessage(TASK, 0, 1).encode())
    await wait_all_tasks_blocked()
    assert node.links.send.call_count == 1
    assert bool(reads) == is_valid
