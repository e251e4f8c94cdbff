"""A file whose bytes have changed on disk is never delivered whole, and is fetched again."""

import os
import tempfile
from contextlib import asynccontextmanager, closing
from functools import cache
from pathlib import Path

import pytest
import trio

from akshi_mesh.api.connection import LocalNode
from akshi_mesh.api.operation import OWNER
from akshi_mesh.api.server import Api
from akshi_mesh.client import AsyncClient, Damaged, FileNotAvailable
from akshi_mesh.features.files import operations
from akshi_mesh.features.files.reading import OpenedFile
from akshi_mesh.features.journal import operations as journals
from sandbox.runtimes.scan import scan
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, ON_DEMAND, nodes, photo, until
from tests.akshi_mesh.features.files.stores import Filer
from tests.akshi_mesh.gateways.dashboard.serving import serving
from tests.sync.journal.erasing import ErasingMesh

pytestmark = pytest.mark.slow("processes")

SCAN_ONCE = cache(scan)
SMALL = b"roof " * 100
LARGE = b"roof " * 500_000
SIZES = pytest.mark.parametrize("data", [SMALL, LARGE], ids=len)


@pytest.fixture(autouse=True)
def quick_nodes(monkeypatch):
    monkeypatch.setattr("bench.local_node.scan", SCAN_ONCE)
    monkeypatch.setattr(os, "fsync", os.fstat)


@pytest.fixture
def ann(tmp_path):
    mesh = ErasingMesh(1)
    return Filer(mesh, mesh.nodes[0], tmp_path / "ann")


def damage(path):
    """Change one byte, and return the new content."""
    with path.open("r+b") as file:
        file.write(b"w")
    return path.read_bytes()


def kept(path):
    return path.with_name(f"{path.name}.damaged")


def api_of(member):
    return Api(member.node.operations(), token="t", version="1", ended=print, damaged=print)


@asynccontextmanager
async def client_of(member):
    with tempfile.TemporaryDirectory() as folder:
        async with trio.open_nursery() as nursery:
            await nursery.start(api_of(member).run, Path(folder, "s"))
            with closing(
                AsyncClient(LocalNode(Path(folder, "s")), token="t", patience_s=5)
            ) as client:
                yield client
            nursery.cancel_scope.cancel()


async def entry_of(member):
    return (await member.node.call(journals.read, JOURNAL))["entries"][0]


@SIZES
@pytest.mark.parametrize("config", ["", ON_DEMAND], ids=["all", "on-demand"])
async def test_save_fails_and_the_node_fetches_the_file_again(tmp_path, data, config):
    output = tmp_path / "output"
    output.write_text("old")
    async with nodes(tmp_path, ann=config, bob="") as (ann, bob), client_of(ann) as client:
        place = await ann.attach(data)
        await bob.link(ann)
        await bob.path(place)
        damage(path := await ann.path(place))
        with pytest.raises(Damaged, match=r"a\.jpg"):
            await (await client.open(await entry_of(ann))).save(output)
        assert output.read_text() == "old"
        await until(lambda: ann.has(place))
        assert path.read_bytes() == data
        assert "was damaged, and was fetched again" in ann.warnings()
        await (await client.open(await entry_of(ann))).save(output)
        assert output.read_bytes() == data


async def test_client_checks_a_download_that_the_node_sent_in_parts(tmp_path):
    async with nodes(tmp_path, ann="") as (ann,), client_of(ann) as client:
        place = await ann.attach(photo(20 << 20))
        content = damage(path := await ann.path(place))
        async with await client.open(await entry_of(ann)) as file:
            await file.read(10)
            file.seek(5)  # the rest comes from a second request
            for size in -1, 10, -1:  # a short read must not get what the failed one had buffered
                with pytest.raises((Damaged, FileNotAvailable)):
                    await file.read(size)
                file._wait_s = 0
        assert kept(path).read_bytes() == content
        assert not ann.has(place)


async def test_mismatch_in_the_client_does_not_discard_a_sound_file(tmp_path, monkeypatch):
    async def garbled(file, real_read=OpenedFile.read):
        return (await real_read(file)).upper()

    async with nodes(tmp_path, ann="") as (ann,), client_of(ann) as client:
        place = await ann.attach(SMALL)
        path = await ann.path(place)
        with monkeypatch.context() as patch:
            patch.setattr(OpenedFile, "read", garbled)
            with pytest.raises(Damaged):
                await client.open(await entry_of(ann))
        assert await client.call(operations.verify, JOURNAL, str(place)) is True
        assert ann.on_disk() == [path]
        assert await ann.read(place) == SMALL
        assert "damaged" not in ann.warnings()


@SIZES
async def test_dashboard_never_sends_all_of_a_damaged_file(tmp_path, data):
    async with nodes(tmp_path, ann="") as (ann,), serving(api_of(ann)) as browser:
        await browser.log_in()
        place = await ann.attach(data)
        content = damage(path := await ann.path(place))
        reply = await browser.ask(f"/journals/{JOURNAL}/files/{place}?index=0")
        if data == SMALL:
            assert reply.status != 200
            assert "is damaged" in reply.text
        else:
            assert len(reply.text) < int(reply.headers["content-length"])
        assert kept(path).read_bytes() == content
        assert f"{path.name}.damaged" in ann.warnings()


@SIZES
async def test_node_notices_damage_while_it_serves_a_peer(tmp_path, data):
    async with nodes(tmp_path, ann="", good="", bob="") as (ann, good, bob):
        place = await ann.attach(data)
        await good.link(ann)
        await good.path(place)
        damage(path := await ann.path(place))
        await bob.link(ann)
        assert (await bob.path(place)).read_bytes() == path.read_bytes() == data
        assert "was damaged" in ann.warnings()
        assert "wrong bytes" not in bob.warnings()


@pytest.mark.parametrize("is_moved", [False, True])
async def test_damaged_file_is_named_after_a_restart_until_it_is_erased(ann, is_moved):
    place = await ann.attach(SMALL)
    if is_moved:
        await ann.on_disk()
    (path,) = (path for path in ann.path.rglob("*") if path.is_file())
    content = damage(path)
    with pytest.raises(Damaged):
        await ann.read(place)
    await ann.restart()
    assert await ann.on_disk() == [content]
    assert f"{ann.row(place).stored}.damaged" in str(list(ann.files.store.warnings()))
    ann.mesh.erase(ann.node, place)
    assert await ann.on_disk() == list(ann.files.store.warnings()) == []


async def test_slow_reader_of_the_damaged_file_does_not_discard_its_replacement(ann):
    place = await ann.attach(LARGE)
    await ann.on_disk()
    damage(ann.path / ann.row(place).stored)
    async with await ann.files.open("notes", place, 0) as slow:
        with pytest.raises(Damaged):
            await ann.read(place)
        await ann.fetch(place, LARGE)
        with pytest.raises(Damaged):
            await slow.read(len(LARGE))
    assert await ann.on_disk() == [await ann.read(place)] == [LARGE]


async def test_download_that_was_cut_off_cannot_resume_from_the_replacement(ann):
    def download(offset):
        return operations.download.function(ann.files, OWNER, "notes", str(place), offset=offset)

    place = await ann.attach(LARGE)
    await ann.on_disk()
    damage(ann.path / ann.row(place).stored)
    body = await download(0)
    received = await body.read() + await body.read()
    with pytest.raises(Damaged):
        await body.read()
    await body.aclose()
    await ann.fetch(place, LARGE)
    with pytest.raises(Damaged):
        await download(len(received))
    await (await download(len(received))).aclose()  # a later range request is not a resumption
