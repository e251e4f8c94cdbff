"""Symlinks and settings in a project directory give no access to host files."""

import os
import shutil
from pathlib import Path

import pytest

from akshi_mesh.authoring import libraries
from akshi_mesh.errors import UsageError
from sandbox.jail.policy import CannotJail, JailPolicy, grants
from sandbox.runtimes.native.program import files_of, running
from tests.attacks.jail_helpers import FOUND

pytestmark = pytest.mark.slow("processes")


def project(place: Path, settings: str) -> str:
    """Return the program of a virtual environment with these settings."""
    (place / "venv/bin").mkdir(parents=True)
    (place / "venv/pyvenv.cfg").write_text(settings)
    return str(shutil.copy("/bin/true", place / "venv/bin/true"))


@pytest.mark.parametrize("target", ["missing/../private", "private/backup.sh"])
def test_project_symlinks_do_not_expose_users_private_files(tmp_path: Path, target: str) -> None:
    (tmp_path / "private").mkdir()
    (tmp_path / "private/backup.sh").write_text("#!/bin/sh\nPASSWORD=1\n")
    (tmp_path / "private/backup.sh").chmod(0o755)
    (tmp_path / "true").symlink_to(target)
    run = files_of(project(tmp_path, f"home = {tmp_path}"))
    assert not [grant for grant in grants(JailPolicy((), run=run)) if "/private" in grant.path]


@pytest.mark.parametrize("target", ["missing/..", "/proc/self/cwd"])
def test_jail_policy_refuses_ambiguous_symlink_target(tmp_path: Path, target: str) -> None:
    (tmp_path / "link").symlink_to(target)
    with pytest.raises(CannotJail):
        grants(JailPolicy((), run=(str(tmp_path / "link"),)))


def test_only_start_of_pyvenv_cfg_is_read(tmp_path: Path) -> None:
    assert "/bin/true" not in files_of(project(tmp_path, "\n" * 100_000 + "home = /bin"))


@pytest.mark.skipif(FOUND.level != "full", reason=f"no namespaces: {FOUND.why}")
async def test_launcher_creates_no_symlink_on_host(tmp_path: Path) -> None:
    """The jail is built one level below the root, so ".." in a name has two meanings."""
    levels = len(tmp_path.parts) + 1
    deep = tmp_path.joinpath(*"d" * levels)
    deep.mkdir(parents=True)
    (tmp_path / "down").symlink_to(deep)
    decoy = tmp_path / tmp_path.relative_to("/")
    decoy.mkdir(parents=True)
    (decoy / "planted").symlink_to("/bin/true")
    name = f"{tmp_path}/down{'/..' * levels}{tmp_path}/planted"
    async with running(JailPolicy(("/bin/true",), run=(name,)), "full") as program:
        assert await program.wait() == 0
    assert not os.path.lexists(tmp_path / "planted")


def test_symlinked_requirements_file_is_not_sent_to_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(libraries, "resolve", pytest.fail)
    (tmp_path / "token").write_text("made_up_token\n")
    (folder := tmp_path / "project").mkdir()
    (folder / "agent.py").write_text("import requests\n")
    (folder / "requirements.txt").symlink_to("../token")
    with pytest.raises(UsageError, match="link"):
        libraries.install_libraries(folder / "agent.py")
