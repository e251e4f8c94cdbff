"""An installation stays within its sender's quota and the reserved disk space."""

import shutil
from zipfile import ZIP_DEFLATED, ZipFile

import pytest

from akshi_mesh.authoring.environments.install import install
from akshi_mesh.authoring.environments.space import RESERVE_BYTES, LibrariesTooLarge, LibraryQuota
from akshi_mesh.errors import CommandFailed, UsageError
from tests.akshi_mesh.features.deploy.packing import lock_of
from tests.environments import publish, use_wheels

pytestmark = pytest.mark.slow("processes")

QUOTA = LibraryQuota("ann", 1 << 20)


@pytest.fixture
def padded(tmp_path, monkeypatch):
    wheels = use_wheels(monkeypatch, tmp_path / "wheels")

    def lock(size_bytes, *, declared=None):
        file = publish(wheels, "padded")
        with ZipFile(file, "a", ZIP_DEFLATED) as wheel:
            wheel.writestr("padding", bytes(size_bytes))
            wheel.getinfo("padding").file_size = declared or size_bytes
        return lock_of(file)

    return lock


def test_quota_covers_all_environments_of_one_sender(padded, tmp_path):
    lock = padded(600_000)
    install(lock, tmp_path / "first", quota=QUOTA)
    steps = []
    with pytest.raises(LibrariesTooLarge):
        install(lock, tmp_path / "second", steps.append, quota=QUOTA)
    assert not any("unpacking" in step for step in steps)
    assert LibraryQuota("bob", 5).left_bytes(tmp_path) == 5


def test_quota_covers_what_no_wheel_declares(tmp_path):
    (tmp_path / "a.pyc").write_bytes(bytes(2 << 20))
    with pytest.raises(LibrariesTooLarge):
        QUOTA.charge(tmp_path, tmp_path)


def test_wheel_that_understates_its_size_is_refused(padded, tmp_path):
    with pytest.raises(UsageError, match="CRC") as refusal:
        install(padded(50 << 20, declared=10), tmp_path / "all/new", quota=QUOTA)
    assert "line " not in str(refusal.value)  # pip prints a traceback
    assert not any((tmp_path / "all").iterdir())


def test_wheel_that_needs_the_reserve_is_refused(padded, tmp_path, monkeypatch):
    usage = shutil.disk_usage(tmp_path)._replace(free=RESERVE_BYTES + 500_000)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with pytest.raises(CommandFailed, match="No space"):
        install(padded(600_000), tmp_path / "new", quota=QUOTA)
