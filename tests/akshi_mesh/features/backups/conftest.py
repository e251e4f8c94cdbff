"""Fixtures for the tests of backups and copies."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from akshi_mesh.commands.backups import backup_file
from akshi_mesh.process.home import shared_cache
from akshi_mesh.program.main import main
from tests.akshi_mesh.features.backups.forked_packer import forked_packer  # noqa: F401 - a fixture
from tests.promises import world

Run = Callable[..., int]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Return a function that runs a command on a named home, with a passphrase file."""
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("correct horse")
    passphrase.chmod(0o600)
    monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
    monkeypatch.setattr(backup_file, "KDF_PASSES", backup_file.argon2id.OPSLIMIT_MIN)
    monkeypatch.setattr(backup_file, "KDF_MEMORY_BYTES", backup_file.argon2id.MEMLIMIT_MIN)
    return lambda home, *argv: main([*argv, "--home", str(tmp_path / home)])


@pytest.fixture
def directory(monkeypatch):
    with world.directory() as directory:
        monkeypatch.setenv("XDG_CACHE_HOME", str(shared_cache(os.environ).parent))
        monkeypatch.setenv("HOME", str(directory))
        monkeypatch.delenv("XDG_DATA_HOME", raising=False)
        yield directory
