"""An installer gets our settings and no input, and cannot run for ever."""

import sys

import pytest

from akshi_mesh.errors import CommandFailed
from akshi_mesh.process.installer import run_installer

pytestmark = pytest.mark.slow("processes")


def test_an_installer_that_hangs_is_ended(tmp_path):
    argv = (sys.executable, "-c", "import signal; signal.pause()")
    with pytest.raises(CommandFailed, match=r"^pip timed out after 0\.1 s$"):
        run_installer("pip", argv, folder=tmp_path, timeout_s=0.1)


def test_a_setting_replaces_its_variable_in_capitals(tmp_path, monkeypatch):
    monkeypatch.setenv("NPM_CONFIG_GIT", "git")
    argv = ("/bin/sh", "-c", 'cat; echo "$NPM_CONFIG_GIT/$npm_config_git"; exit 3')
    done = run_installer("npm", argv, folder=tmp_path, settings={"npm_config_git": "none"})
    assert (done.returncode, done.stdout) == (3, "/none\n")


def test_a_missing_installer_is_named(tmp_path):
    with pytest.raises(CommandFailed, match="could not start uv"):
        run_installer("uv", (str(tmp_path / "uv"),), folder=tmp_path)
