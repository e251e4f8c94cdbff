"""An interrupted download continues after its stored chunks, within the quota."""

from dataclasses import replace

import pytest
import trio

from akshi_mesh.features.blob import store
from akshi_mesh.process import machine_clock
from identity.blobs import PIECE_BYTES
from sandbox.errors import PortRefused
from tests.akshi_mesh.features.blob.local_world import CID, DATA, TASK, World


def download(**changes):
    return replace(store.Upload(TASK, "by peer", len(DATA), cid=CID), **changes)


async def restarted_after(first_chunk=DATA[:PIECE_BYTES]):
    """Return the store of a node that has restarted after one chunk. Its quota fits one blob."""
    world = World()
    await world.store.begin_fetch(upload := download())
    await world.store.append(upload, first_chunk)
    return store.BlobStore(world.db, world.leaks, lambda: store.COUNTED_BYTES_MIN)


async def resumed(blobs, **changes):
    await blobs.sweep()
    await blobs.begin_fetch(upload := download(**changes))
    return upload


async def test_download_resumes_after_restart():
    blobs = await restarted_after()
    assert blobs.find(TASK, CID) is None
    await blobs.append(await resumed(blobs), DATA[PIECE_BYTES:])
    assert blobs.read(blobs.find(TASK, CID), offset=0, count=len(DATA)) == DATA


@pytest.mark.parametrize(
    ("rest", "why"), [(b"", "does not match"), (b"cret", "contains a secret")], ids=["hash", "leak"]
)
async def test_checks_cover_chunks_from_before_restart(rest, why):
    blobs = await restarted_after(b"a se".rjust(PIECE_BYTES))
    with pytest.raises(PortRefused, match=why):
        await blobs.append(await resumed(blobs), rest + DATA[PIECE_BYTES + len(rest) :])


@pytest.mark.parametrize("other", [{"account": "by other"}, {"holder": bytes(32)}], ids=str)
async def test_other_peer_or_task_cannot_claim_the_chunks(other):
    assert (await resumed(await restarted_after(), **other)).offset == 0


@pytest.mark.parametrize("is_rebooted", [False, True])
async def test_later_date_discards_no_chunks(is_rebooted, monkeypatch):
    blobs = await restarted_after()
    if is_rebooted:
        monkeypatch.setattr(blobs, "_boot", "another")
    later_ms = machine_clock.wall_ms() + 900 * store.FETCH_KEPT_MS
    monkeypatch.setattr(machine_clock.CLOCK, "ms", lambda: later_ms)
    monkeypatch.setattr(machine_clock, "wall_ms", lambda: later_ms)
    monkeypatch.setattr(machine_clock, "settled_ms", lambda: later_ms)
    assert (await resumed(blobs)).offset == PIECE_BYTES


@pytest.mark.parametrize(("boots", "offset"), [(2, PIECE_BYTES), (3, 0)])
async def test_age_of_chunks_adds_up_over_reboots(boots, offset, monkeypatch):
    blobs = await restarted_after()
    for boot in range(boots):
        monkeypatch.setattr(blobs, "_boot", f"boot {boot}")
        for uptime_s in (0, 0.4 * store.FETCH_KEPT_MS / 1_000):
            now = replace(machine_clock.now_with_sleep(), mono_s=uptime_s)
            monkeypatch.setattr(store, "now_with_sleep", lambda now=now: now)
            await blobs.sweep()
    assert (await resumed(blobs)).offset == offset


@pytest.mark.parametrize("cause", ["quota", "age", "end", "erasure"])
async def test_chunks_do_not_stay_forever(cause, monkeypatch):
    blobs = await restarted_after()
    if cause == "quota":
        await blobs.begin(upload := store.Upload(b"other", "by peer", 1))
        blobs.release(upload.number)
    elif cause == "age":
        now = store.now_with_sleep()
        later = replace(now, mono_s=now.mono_s + store.FETCH_KEPT_MS / 1_000)
        monkeypatch.setattr(store, "now_with_sleep", lambda: later)
    elif cause == "end":
        blobs.end_fetch(TASK)
    else:
        await blobs.erase(b"", TASK)
    assert (await resumed(blobs)).offset == 0


async def test_chunk_may_be_in_transit_for_longer_than_an_upload_lasts(nursery, autojump_clock):
    world = World()
    world.exchange.is_in_transit = lambda *_: trio.current_time() < 2 * store.FRESH_S
    await nursery.start(world.exchange.run)
    world.served = None
    world.offer()
    await trio.sleep(1)
    world.served = DATA
    await trio.sleep(3 * store.FRESH_S)
    assert world.store.find(TASK, CID) is not None
