"""A node keeps exactly the files of its entries, within their quotas."""

import errno
import hashlib
import random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.files import operations
from akshi_mesh.features.files.checks import check_files, files_to_back_up
from akshi_mesh.features.files.errors import FileHasSecret, FileNotAvailable, FilesFull, WrongBytes
from akshi_mesh.features.files.folder import CHUNK_BYTES, FileFolder
from akshi_mesh.features.files.sweeper import UPLOAD_KEPT_MS
from akshi_mesh.features.files.task_files import TaskFiles
from akshi_mesh.program.hook_providers import home_hooks
from sandbox.rules.secrets import Search, Watch
from sync.journal.check import repair_journals
from sync.journal.content import FILES_MARK, EntryFile, text_with_files
from sync.journal.entry import EntryPlace
from sync.journal.tables.files import FILE_OVERHEAD_BYTES
from sync.keep import Keep
from sync.storage import migrations
from tests.akshi_mesh.features.files.stores import Filer, source_of
from tests.sync.journal.erasing import ErasingMesh
from tests.sync.journal_mesh import NETWORK

PHOTO = random.Random(1).randbytes(2 * CHUNK_BYTES + 5)
SECRET = b"sk-8fJ2kQ9zXw4Lm7Vb"
SEARCH = Search([Watch.over("key", SECRET, is_guessable=False)])


@pytest.fixture
def mesh():
    mesh = ErasingMesh(2)
    mesh.link(*mesh.nodes)
    return mesh


@pytest.fixture
def ann(mesh, tmp_path):
    return Filer(mesh, mesh.nodes[0], tmp_path / "ann")


@pytest.fixture
def bob(mesh, tmp_path):
    return Filer(mesh, mesh.nodes[1], tmp_path / "bob")


def described(data):
    return EntryFile("roof.jpg", "image/jpeg", len(data), hashlib.sha256(data).hexdigest())


@pytest.mark.parametrize("data", [b"", PHOTO], ids=len)
async def test_file_is_readable_at_once_and_after_a_kill(ann, data):
    place = await ann.attach(data)
    assert await ann.read(place) == data
    (ann.path / "incoming" / "cut-off-upload").write_bytes(b"half")
    await ann.restart()
    assert await ann.read(place, offset=len(data) // 2) == data[len(data) // 2 :]
    assert await ann.on_disk() == [data]
    assert not list(ann.path.rglob("*roof*"))


async def test_kill_in_the_middle_of_a_move_loses_nothing(ann):
    place = await ann.attach(b"roof")
    row = ann.row(place)
    ann.files.store.folder.publish([(row.upload, row.stored)])
    assert await ann.read(place) == b"roof"
    await ann.restart()
    assert await ann.read(place) == b"roof"


async def test_copied_hash_and_nonce_give_no_file(mesh, ann, bob):
    upload = await ann.upload(b"private")
    nonce = ann.files.uploads.nonce_for([upload.id])
    early = bob.sign(described(b"private"), nonce)
    own = ann.sign(described(b"private"), nonce)
    again = ann.sign(described(b"private"), nonce)
    for place in (early, again):
        with pytest.raises(FileNotAvailable):
            await ann.read(place)
    mesh.erase(ann.node, early, again)
    assert await ann.on_disk() == [b"private"]
    with pytest.raises(NotFound):
        await ann.files.open("other", own, 0)


async def test_fork_never_exposes_the_other_branch(mesh, ann, bob):
    mesh.cut_all()
    mesh.write(ann.node, "common")
    bob.node.become(ann.node.key, ann.node.database.image(), ann.node.run, mesh.now)
    place = await ann.attach(b"one")
    assert bob.sign(described(b"two"), author=ann.node.id) == place
    await ann.on_disk()
    bob.path = ann.path
    await bob.restart()
    with pytest.raises(FileNotAvailable):
        await bob.read(place)
    mesh.link(*mesh.nodes, seconds=120)
    with pytest.raises(NotFound):
        await ann.read(place)


async def test_upload_serves_one_owner_journal_and_entry(ann):
    upload = await ann.upload(b"roof", owner="client:web")
    uploads = ann.files.uploads
    for owner, journal in (("client:other", "notes"), ("client:web", "other")):
        with pytest.raises(NotFound):
            uploads.describe(owner, journal, source_of(upload))
    with pytest.raises(NotFound):
        uploads.nonce_for([upload.id, upload.id])


async def test_unused_upload_expires(mesh, ann):
    await ann.upload(b"roof")
    assert await ann.on_disk() == [b"roof"]
    mesh.now_s += UPLOAD_KEPT_MS / 1_000 + 1
    assert await ann.on_disk() == []


@pytest.mark.parametrize("succeeds", [True, False])
async def test_staged_file_survives_a_restart_and_ends_with_its_task(mesh, ann, succeeds):
    upload = await ann.upload(b"thumb", owner="agent:a")
    text = text_with_files("", [described(b"thumb")])
    task = {"task_id": bytes(32), "number": 0, "now": mesh.now}
    entry_id = ann.node.engine.stage(
        "notes", ann.node.id, tag="", text=text, originator=FILES_MARK, **task
    )
    ann.files.uploads.attach([upload.id], bytes.fromhex(entry_id))
    mesh.now_s += UPLOAD_KEPT_MS
    await ann.restart()
    (saved,) = files_to_back_up(ann.node.database, ann.path)
    assert (ann.path / saved.name).read_bytes() == b"thumb"
    read = TaskFiles(ann.files, None).read
    call = Mock(journal="notes", place=f"staged:{int(entry_id, 16)}", index=0, offset=0)
    assert await read(Mock(task=Mock(id=bytes(32))), call) == b"thumb"
    with pytest.raises(NotFound):
        await read(Mock(task=Mock(id=b"another task")), call)
    engine = ann.node.engine
    with ann.node.database.transaction():
        (engine.commit_staged if succeeds else engine.drop_staged)(bytes(32))
        engine.flush(mesh.now)
    assert await ann.on_disk() == ([b"thumb"] if succeeds else [])
    if succeeds:
        assert await ann.read(*engine.last_places("notes", ann.node.id, 1)) == b"thumb"


@pytest.mark.parametrize("size_bytes", [3, 5, -1, (1 << 30) + 1])
async def test_wrong_or_excessive_size_is_refused(ann, size_bytes):
    with pytest.raises(BadRequest):
        await ann.upload(b"roof", size_bytes=size_bytes)
    assert await ann.on_disk() == []


async def test_full_quota_refuses_only_its_writer_until_an_erasure(mesh, ann):
    place = await ann.attach(PHOTO)
    with pytest.raises(FilesFull):
        await ann.upload(PHOTO)
    assert await ann.on_disk() == [PHOTO]
    await ann.upload(PHOTO, owner="agent:a")
    mesh.erase(ann.node, place)
    await ann.upload(PHOTO)


async def test_uploads_and_partial_files_are_bounded(ann, bob, monkeypatch):
    monkeypatch.setattr("akshi_mesh.features.files.uploads.UPLOADS_MAX", 1)
    monkeypatch.setattr("akshi_mesh.features.files.store.RESUMABLE_MAX", 1)
    for data in (b"one", b"two"):
        async with bob.files.store.partial(bob.row(await ann.attach(data))) as part:
            await part.write(data[:1])
    assert await bob.on_disk() == [b"o"]
    await ann.upload(b"")
    with pytest.raises(FilesFull):
        await ann.upload(b"")


async def test_empty_files_count(ann):
    await ann.attach(bytes((4 << 20) - 2 * FILE_OVERHEAD_BYTES))
    await ann.attach(b"")
    with pytest.raises(FilesFull):
        await ann.attach(b"")
    assert "100%" in next(ann.files.store.warnings())


async def test_partial_file_counts_resumes_and_is_unreadable(ann, bob):
    first, second = (ann.sign(described(PHOTO)) for _ in range(2))
    async with bob.files.store.partial(bob.row(first)) as part:
        await part.write(PHOTO[:-1])
    await bob.restart()
    with pytest.raises(FileNotAvailable):
        await bob.read(first)
    with pytest.raises(FilesFull):
        await bob.fetch(second, PHOTO)
    await bob.fetch(first, bytes(len(PHOTO) - 1) + PHOTO[-1:])
    assert await bob.read(first) == PHOTO


@pytest.mark.parametrize("data", [b"roo", b"room", b"roofs"])
async def test_wrong_bytes_are_discarded(ann, bob, data):
    place = await ann.attach(b"roof")
    with pytest.raises(WrongBytes):
        await bob.fetch(place, data)
    assert await bob.on_disk() == []
    assert not bob.row(place).is_held


async def test_erasure_ends_downloads_and_is_confirmed_after_the_unlink(mesh, ann, bob):
    place = await ann.attach(b"roof")
    await ann.upload(b"roof")  # as a refused request leaves it
    await bob.fetch(place, b"roof")
    async with await bob.files.open("notes", place, 0) as opened:
        mesh.erase(ann.node, place)
        with pytest.raises(NotFound):
            await opened.read()
    mesh.settle(60)
    assert ann.node.engine.confirmations.of("notes", [place]) == {}
    for filer in (ann, bob):
        assert await filer.on_disk() == []
        image = filer.node.database.image()
        assert b"roof.jpg" not in image
        assert described(b"roof").sha256.encode() not in image
    mesh.settle()
    assert ann.node.engine.confirmations.of("notes", [place]) == {bob.node.id: True}


async def test_erasure_in_mid_transfer_leaves_nothing(mesh, ann, bob):
    place = await ann.attach(PHOTO)
    async with bob.files.store.partial(bob.row(place)) as part:
        await part.write(PHOTO[:-1])
        mesh.erase(ann.node, place)
        assert await bob.on_disk() == []
        await part.write(PHOTO[-1:])
        with pytest.raises(NotFound):
            await part.publish()
    assert await bob.on_disk() == []


@pytest.mark.parametrize("is_shared", [True, False])
async def test_keep_spares_own_files_until_a_peer_has_them(mesh, ann, bob, is_shared):
    def trim(filer):
        with filer.node.database.transaction():
            later_ms = mesh.now.wall_ms + 7_200_000
            filer.node.engine.retention.trim("notes", Keep.parse("1h"), now_ms=later_ms)

    await bob.fetch(await ann.attach(b"roof"), b"roof")
    for filer in (ann, bob):
        filer.node.engine.retention.is_shared.fill(lambda _journal: is_shared)
        trim(filer)
    assert await bob.on_disk() == []
    assert await ann.on_disk() == ([b"roof"] if is_shared else [])
    ann.node.database.execute("INSERT INTO journal_file_holders SELECT id, x'' FROM journal_files")
    trim(ann)
    assert await ann.on_disk() == []


@pytest.mark.parametrize("loss", ["restore", "repair"])
async def test_spare_file_waits_for_its_entry_or_its_erasure(mesh, ann, bob, loss):
    database = bob.node.database
    image = database.image()
    places = {data: await ann.attach(data) for data in (b"erased", b"kept")}
    for data, place in places.items():
        await bob.fetch(place, data)
    if loss == "restore":
        database.restore(image)
    else:
        database.execute("UPDATE journal_entries SET data = x'00'")
        repair_journals(database, network=NETWORK)
    await bob.restart()
    assert await bob.on_disk() == [b"erased", b"kept"]
    mesh.erase(ann.node, places[b"erased"])
    mesh.link(*mesh.nodes)
    assert await bob.on_disk() == [b"kept"]
    assert await bob.read(places[b"kept"]) == b"kept"


async def test_upgrade_finds_the_files_of_relayed_entries(ann, bob):
    place = await ann.attach(b"roof")
    bob.node.database.execute("DELETE FROM journal_files")
    migrations.STEPS[29](bob.node.database)
    await bob.restart()
    assert [row.place for row in bob.files.table.select("sponsor IS NULL")] == [place]


async def test_vanished_file_is_wanted_again(ann):
    place = await ann.attach(b"roof")
    await ann.on_disk()
    (ann.path / ann.row(place).stored).unlink()
    with pytest.raises(FileNotAvailable):
        await ann.read(place)
    assert not ann.row(place).is_held
    with pytest.raises(NotFound):
        await ann.read(EntryPlace(place.log, 9))


@pytest.mark.parametrize("spelling", [SECRET, SECRET.hex().encode()])
@pytest.mark.parametrize("before", [0, 1, 10, 40])
async def test_secret_is_found_across_chunks(ann, spelling, before):
    data = bytes(CHUNK_BYTES - before) + spelling + bytes(50)
    place = await ann.attach(data)
    assert await ann.read(place, scan_secrets=True) == data
    ann.all_secrets = ann.strong_secrets = SEARCH
    with pytest.raises(FileHasSecret):
        await ann.upload(data[:CHUNK_BYTES], data[CHUNK_BYTES:])
    with pytest.raises(FileHasSecret):
        await ann.read(place, scan_secrets=True, offset=len(data) - 1)
    assert await ann.on_disk() == [await ann.read(place)] == [data]


async def test_refusal_does_not_confirm_a_guessed_password(ann):
    ann.all_secrets = SEARCH
    await ann.upload(SECRET, owner="agent:a")
    with pytest.raises(FileHasSecret):
        await ann.upload(SECRET)


@pytest.mark.parametrize("hashes", [False, True])
async def test_check_keeps_a_sound_file_that_it_could_not_open(ann, monkeypatch, hashes):
    place = await ann.attach(b"roof")
    await ann.on_disk()
    home = SimpleNamespace(files_path=ann.path)
    with monkeypatch.context() as patch:
        patch.setattr(FileFolder, "open", Mock(side_effect=OSError(errno.EACCES, "denied")))
        findings, lost = check_files(home_hooks(), home, ann.node.database, hashes=hashes)
    assert "denied" in str(findings)
    assert "0 of 1" in str(findings)
    assert await ann.read(place) == b"roof"
    assert lost == []


async def test_check_of_sizes_renames_nothing(ann):
    stored = ann.row(await ann.attach(b"roof")).stored
    await ann.on_disk()
    (ann.path / stored).write_bytes(b"ro")
    home = SimpleNamespace(files_path=ann.path)
    assert check_files(home_hooks(), home, ann.node.database, hashes=False)[1] == [stored]
    assert (ann.path / stored).exists()


async def test_huge_index_names_no_file(ann):
    place = await ann.attach(b"roof")
    assert ann.files.fetched_bytes("notes", place, 1 << 64) == 0
    with pytest.raises(NotFound):
        await ann.files.open("notes", place, 1 << 64)


async def test_file_is_unlinked_only_after_its_erasure_is_on_disk(mesh, ann):
    async def flushed():
        existed.append(path.exists())

    place = await ann.attach(b"roof")
    path = ann.path / ann.row(place).stored
    await ann.on_disk()
    existed = []
    ann.files.state.flushed = flushed
    mesh.erase(ann.node, place)
    assert await ann.on_disk() == []
    assert existed == [True]


async def test_download_refuses_a_different_file_at_the_same_place(ann):
    place = str(await ann.attach(b"roof"))
    expected = described(b"wall").sha256
    with pytest.raises(NotFound, match="different hash"):
        await operations.download.function(ann.files, OWNER, "notes", place, sha256=expected)
