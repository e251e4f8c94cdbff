"""Pieces and differences reproduce files, and hostile pieces stay in their folder."""

import io
import os
import random
import shutil
from contextlib import suppress

import pytest

from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups import difference, folders, packing, pieces
from akshi_mesh.features.backups.pieces import BackupPiece, PieceKind

BLOCK = difference.BLOCK_BYTES
MADE_MS = 1_700_000_000_000  # when the full copy began


def entries(folder):
    return list(pieces.entries_of(folder, "home", pytest.fail))


def tree(folder):
    return {
        str(path.relative_to(folder)): path.is_dir() or (path.read_bytes(), path.stat().st_mtime_ns)
        for path in folder.rglob("*")
    }


def transfer(content, target):
    stream = io.BytesIO()
    pieces.write_pieces(stream, content)
    stream.seek(0)
    pieces.unpack(pieces.read_pieces(stream, "test"), target, "test")
    return stream.tell()


def change(folder, rng):
    path = folder / rng.choice(["a", "b", "sub/c", "sub", os.fsdecode(b"caf\xe9")])
    data = path.read_bytes() if path.is_file() else b""
    for old in (path, path.parent):
        if old.is_file():
            old.unlink()
    shutil.rmtree(path, ignore_errors=True)
    path.parent.mkdir(exist_ok=True)
    at = rng.randrange(len(data) + 1)
    size = rng.choice([0, 1, BLOCK, 3 * BLOCK + 1])
    patched = data[:at] + rng.randbytes(size) + data[at + size :]
    content = rng.choice([None, data[:at], patched, patched, data])
    if content is not None:
        path.write_bytes(content)
        os.utime(path, ns=(0, rng.randrange(1 << 60)))


@pytest.mark.parametrize("seed", range(25))
def test_full_copy_and_difference_reproduce_any_change(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(pieces, "DATA_BYTES_MAX", 2 * BLOCK)
    rng = random.Random(seed)
    source, target = tmp_path / "source", tmp_path / "target"
    source.mkdir()
    for _ in range(8):
        change(source, rng)
    transfer(difference.all_pieces(entries(source), tmp_path), target)
    assert tree(target / "home") == tree(source)
    for _ in range(5):
        change(source, rng)
    transfer(difference.changed_pieces(entries(source), tmp_path, MADE_MS), target)
    assert tree(target / "home") == tree(source)


def test_difference_has_only_the_changed_block(tmp_path):
    (source := tmp_path / "source").mkdir()
    data = bytearray(random.Random(1).randbytes(100 * BLOCK))
    (source / "same").write_bytes(data)
    (source / "db").write_bytes(data)
    list(difference.all_pieces(entries(source), tmp_path))
    data[50 * BLOCK + 7] ^= 1
    (source / "db").write_bytes(data)
    os.utime(source / "db", ns=(0, 1))
    changed = list(difference.changed_pieces(entries(source), tmp_path, MADE_MS))
    assert [(piece.name, piece.offset, len(piece.data)) for piece in changed] == [
        ("home/db", 50 * BLOCK, BLOCK),
        ("home/db", 100 * BLOCK, 0),
    ]


@pytest.mark.parametrize("age_ms", [0, 1_999, 2_001])
def test_difference_has_a_write_that_kept_the_size_and_mtime(tmp_path, age_ms):
    def write(text):
        source.write_text(text)
        os.utime(source, ns=(0, (MADE_MS - age_ms) * 1_000_000))

    source, target = tmp_path / "source", tmp_path / "target"
    write("milk")
    transfer(difference.all_pieces(entries(source), tmp_path), target)
    write("eggs")
    transfer(difference.changed_pieces(entries(source), tmp_path, MADE_MS), target)
    assert (target / "home").read_text() == "eggs"
    assert (target / "home").stat().st_mtime_ns == source.stat().st_mtime_ns


def test_difference_keeps_the_subfolders_of_a_folder_that_reaches_its_limit(tmp_path, monkeypatch):
    def listed():
        snapshot = packing.HomeSnapshot(tmp_path, 0)
        snapshot.add_limited(source, "home", folders.list_folder(source))
        assert snapshot.left_out == []
        return snapshot.entries

    monkeypatch.setattr(folders, "FOLDER_FILES_MAX", 3)
    source, target = tmp_path / "source", tmp_path / "target"
    (source / "a/b").mkdir(parents=True)
    (source / "a/b/old.md").write_text("old")
    transfer(difference.all_pieces(listed(), tmp_path), target)
    for name in ("new.md", "newer.md"):
        (source / name).write_text("new")
    transfer(difference.changed_pieces(listed(), tmp_path, MADE_MS), target)
    assert tree(target / "home") == tree(source)


def test_difference_replaces_a_folder_that_had_no_entry_with_a_file(tmp_path):
    source, target = tmp_path / "source", tmp_path / "target"
    (source / "plans").mkdir(parents=True)
    (source / "plans/old.md").write_text("old")
    files = [entry for entry in entries(source) if not entry.is_folder]  # as at the file limit
    transfer(difference.all_pieces(files, tmp_path), target)
    shutil.rmtree(source / "plans")
    (source / "plans").write_text("now a file")
    transfer(difference.changed_pieces(entries(source), tmp_path, MADE_MS), target)
    assert tree(target / "home") == tree(source)


@pytest.mark.parametrize("swapped", ["sub/note", "sub"])
def test_link_that_replaces_a_listed_file_is_not_followed(tmp_path, swapped):
    for folder in ("notes", "private"):
        (tmp_path / folder / "sub").mkdir(parents=True)
        (tmp_path / folder / "sub/note").write_text(folder)
    listed = entries(tmp_path / "notes")
    (tmp_path / "notes" / swapped).rename(tmp_path / "moved")
    (tmp_path / "notes" / swapped).symlink_to(tmp_path / "private" / swapped)
    assert [piece.data for entry in listed for piece in pieces.pieces_of(entry)] == [b"", b""]


@pytest.mark.parametrize("kind", PieceKind)
@pytest.mark.parametrize("name", ["../kept", "{}/kept", "a/../../kept", "", ".", "a\0", "a/" * 600])
def test_piece_outside_the_folder_is_refused(tmp_path, kind, name):
    (tmp_path / "kept").write_text("mine")
    (tmp_path / "staged").mkdir()
    with pytest.raises(UsageError, match="unsafe archive entry"):
        pieces.unpack(
            [BackupPiece(kind, name.format(tmp_path), data=b"x")], tmp_path / "staged", "test"
        )
    assert (tmp_path / "kept").read_text() == "mine"
    assert list((tmp_path / "staged").iterdir()) == []


def test_malformed_tar_archive_is_refused():
    with pytest.raises(UsageError):
        list(pieces.read_tar(io.BytesIO(b"not a tar archive"), "test"))


def test_any_input_yields_bounded_pieces_or_our_error():
    rng = random.Random(1)
    valid = io.BytesIO()
    pieces.write_pieces(valid, [BackupPiece(kind, "a/b", 3, 4, b"data") for kind in PieceKind])
    for _ in range(2_000):
        data = bytearray(valid.getvalue())
        data[rng.randrange(len(data))] = rng.randrange(256)
        with suppress(UsageError):
            for piece in pieces.read_pieces(io.BytesIO(data[: rng.randrange(200)]), "test"):
                assert piece.offset <= 1 << 40
                assert len(piece.data) <= pieces.DATA_BYTES_MAX
