"""Which folders may be mounted, and which of their files appear empty."""

import os
import subprocess
import sys

import pytest

from sandbox.errors import InvalidAgent
from sandbox.runtimes.native.runner import data_scan
from sandbox.runtimes.native.runner.data_scan import scan
from tests.sandbox.runtimes.native_world import FOUND, needs_jail

pytestmark = needs_jail


@pytest.fixture
def data(tmp_path):
    (tmp_path / "my data/sub").mkdir(parents=True)
    return tmp_path / "my data"


def test_credentials_and_links_to_private_files_are_blanked(data, tmp_path):
    (home := tmp_path / "home").mkdir()
    for file in (home / "key", data / "sub/.env", data / "target", data / "a.csv"):
        file.touch()
    (data / ".env").symlink_to("target")
    (data / ".npmrc").symlink_to(home / "key")
    for name, file in {"key": home / "key", "copy": data / "sub/.env", "b": data / "a.csv"}.items():
        (data / name).hardlink_to(file)
    (found,) = scan([str(data)], [str(home)])
    assert {*found.blanks} == {f"/my data/{name}" for name in ("sub/.env", "target", "key", "copy")}


@pytest.mark.parametrize(
    ("create", "name", "why"),
    [(os.mkfifo, "sub/pipe", "outside the jail"), (os.mkdir, ".ssh", "credentials")],
)
def test_unsafe_contents_are_refused(data, create, name, why):
    create(data / name)
    with pytest.raises(InvalidAgent, match=why):
        scan([str(data)], [])


def test_unsafe_locations_are_refused(data):
    for folder, home, why in [
        (data, data / "sub", "private files"),
        (data, "/my data/home", "rename"),
        (data / "gone", "/h", "No such file"),
        ("/usr/share", "/h", "every jail"),
    ]:
        with pytest.raises(InvalidAgent, match=why):
            scan([str(folder)], [str(home)])


def test_blanks_are_bounded(data, monkeypatch):
    monkeypatch.setattr(data_scan, "CREDENTIALS_MAX", 0)
    (data / ".env").touch()
    with pytest.raises(InvalidAgent, match="move them"):
        scan([str(data)], [])


@pytest.mark.slow
def test_submount_is_refused(data):
    code = f"from {data_scan.__name__} import scan; scan([{str(data)!r}], [])"
    script = 'mount --bind "$0/sub" "$0/sub" && exec "$1" -c "$2"'
    flags = "-rm" if FOUND.has_user_namespaces else "-m"
    command = ["unshare", flags, "sh", "-c", script, data, sys.executable, code]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "sub is another mount" in done.stderr
