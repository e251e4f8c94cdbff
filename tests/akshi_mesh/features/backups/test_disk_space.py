"""A restore stops before the disk is full, and accepts a backup that fits."""

import shutil
from types import SimpleNamespace

import pytest

from akshi_mesh.commands.backups import placing
from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import pieces
from akshi_mesh.features.backups.pieces import BackupPiece, PieceKind

MIB = 1 << 20
DISK_BYTES = 20 * MIB


@pytest.fixture(autouse=True)
def small_disk(tmp_path, monkeypatch):
    """Make `tmp_path` report the free space of a disk of `DISK_BYTES`."""

    def disk_usage(_path):
        return SimpleNamespace(total=DISK_BYTES, free=DISK_BYTES - used_bytes(tmp_path))

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)


def used_bytes(folder):
    return sum(path.stat().st_blocks * 512 for path in folder.rglob("*"))


def file_pieces(name, size_mib):
    for number in range(size_mib):
        yield BackupPiece(PieceKind.DATA, name, number * MIB, data=b"x" * MIB)
    yield BackupPiece(PieceKind.END, name, size_mib * MIB)


def test_unpack_refuses_a_large_backup_before_the_disk_is_full(tmp_path):
    with pytest.raises(Refused, match="not enough disk space") as refusal:
        pieces.unpack(file_pieces("large", 30), tmp_path, "backup")
    assert used_bytes(tmp_path) < DISK_BYTES
    assert "free" in refusal.value.hint


def test_unpack_counts_the_holes_of_sparse_files(tmp_path):
    sparse = [BackupPiece(PieceKind.END, name, 8 * MIB) for name in "abc"]
    with pytest.raises(Refused, match="not enough disk space"):
        pieces.unpack(sparse, tmp_path, "backup")


def test_unpack_accepts_a_copy_and_its_difference_that_nearly_fill_the_disk(tmp_path):
    pieces.unpack(file_pieces("node.db", 15), tmp_path, "full")
    pieces.unpack(file_pieces("node.db", 15), tmp_path, "difference")
    assert (tmp_path / "node.db").stat().st_size == 15 * MIB


def test_unpack_accepts_a_file_system_that_reports_no_size(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: SimpleNamespace(total=0, free=0))
    pieces.unpack(file_pieces("node.db", 1), tmp_path, "backup")
    assert (tmp_path / "node.db").stat().st_size == MIB


def test_fill_refuses_a_folder_that_does_not_fit_and_leaves_nothing(tmp_path):
    pieces.unpack(file_pieces("staged/video", 12), tmp_path, "backup")
    with pytest.raises(Refused, match="not enough disk space"):
        placing.copy_files(tmp_path / "staged", tmp_path / "notes")
    assert list((tmp_path / "notes").iterdir()) == []
