"""Quiet links and long backoffs save traffic without delaying work."""

import itertools

import pytest
import trio

from akshi_mesh.transport.metered import HASTEN_EVERY_S, RETRY_S
from akshi_mesh.transport.wire import ENVELOPE
from tests.akshi_mesh.transport.world import Line, start_virtual, trusting


@pytest.fixture
async def pair(nursery):
    """A station that records the times of its dials, and a base."""
    station, base = trusting(1, 2)
    await start_virtual(nursery, [station, base])
    station.dials = []
    dial = station.transport.dial

    async def recording(*arguments):
        station.dials.append(trio.current_time())
        return await dial(*arguments)

    station.transport.dial = recording
    return station, base


async def link_quietly(station, base):
    station.transport.line = line = Line(trip_s=0.6)
    for node in (station, base):
        node.is_quiet = True
        node.links.is_quiet.fill(lambda _peer, node=node: node.is_quiet)
    station.dial(base)
    # End between two ticks. A tick that finds a message still queued allows it the full timeout.
    await trio.sleep(60.5)
    return line


async def back_off(station, base):
    base.trusted.clear()
    station.links.set_metered(is_on=True)
    station.dial(base)
    while (station.links.info(base.pk).next_try_s or 0) < 450:
        await trio.sleep(10)
    await trio.sleep(5)
    assert len(station.dials) <= 8
    station.dials.clear()


def gaps(times):
    return [later - earlier for earlier, later in itertools.pairwise(times)]


async def test_quiet_link_pings_within_nat_timeout_and_delivers_incoming_work(pair, autojump_clock):
    station, base = pair
    await link_quietly(station, base)
    first_seen = {}
    for _ in range(100):
        first_seen.setdefault(station.links.info(base.pk).bytes_sent, trio.current_time())
        await trio.sleep(4)
    assert gaps(first_seen.values())[1:] == pytest.approx([110] * 3, abs=9)
    assert base.links.send(station.pk, ENVELOPE, b"work")
    await trio.sleep(0.5)
    assert station.sink.received == [(base.pk, ENVELOPE, b"work")]
    await trio.sleep(60)
    assert station.sink.downs == base.sink.downs == []


@pytest.mark.parametrize(("cause", "within_s"), [("work", 15), ("probe", 10), ("keepalive", 70)])
async def test_quiet_link_that_died_unnoticed_is_replaced(pair, autojump_clock, cause, within_s):
    station, base = pair
    line = await link_quietly(station, base)
    line.trip_s = 1e6
    station.transport.line = None
    if cause == "work":
        station.links.send(base.pk, ENVELOPE, b"work")
    elif cause == "probe":
        station.links.probe()
    with trio.fail_after(within_s):
        await station.sink.wait_up(2)


async def test_quiet_link_survives_a_large_message_on_a_slow_path(pair, autojump_clock):
    station, base = pair
    line = await link_quietly(station, base)
    line.bytes_per_s = 1_000
    station.links.send(base.pk, ENVELOPE, bytes(20_000))
    await trio.sleep(60)
    assert (len(base.sink.received), station.sink.downs) == (1, [])


async def test_link_survives_the_end_of_quiet_on_one_side(pair, autojump_clock):
    station, base = pair
    await link_quietly(station, base)
    base.is_quiet = False
    await trio.sleep(150)
    assert station.sink.downs == []


@pytest.mark.parametrize(
    ("is_off", "is_metered", "longest_s"),
    [(False, False, 20), (True, False, 2), (True, True, RETRY_S)],
)
async def test_backoff_limit_depends_on_refusal_and_metering(
    pair, autojump_clock, is_off, is_metered, longest_s
):
    station, base = pair
    base.trusted.clear()
    if is_off:
        station.transport._network.clear()
    if is_metered:
        station.links.set_metered(is_on=True)
    station.dial(base)
    await trio.sleep(80 + 4 * longest_s)
    assert all(longest_s / 2 <= gap <= longest_s for gap in gaps(station.dials)[-3:])


@pytest.mark.parametrize("cause", ["task", "entry", "probe", "unmetered"])
async def test_long_backoff_ends_at_once(pair, autojump_clock, cause):
    station, base = pair
    await back_off(station, base)
    base.trusted.add(station.pk)
    links = station.links
    {
        "task": lambda: links.need(base.pk),
        "entry": lambda: links.hasten(lambda _peer: True),
        "probe": links.probe,
        "unmetered": lambda: links.set_metered(is_on=False),
    }[cause]()
    with trio.fail_after(0.1):
        await station.sink.wait_up()


@pytest.mark.parametrize(("is_shared", "dials"), [(True, 3), (False, 0)])
async def test_busy_journal_dials_its_readers_once_a_minute(pair, autojump_clock, is_shared, dials):
    station, base = pair
    await back_off(station, base)
    for _ in range(round(2.5 * HASTEN_EVERY_S)):
        station.links.hasten(lambda _peer: is_shared)
        await trio.sleep(1)
    assert len(station.dials) == dials
