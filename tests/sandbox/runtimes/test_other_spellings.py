"""Hidden files on a file system that opens one file by several names.

Mounting such a file system needs privileges. These tests make one directory look like it instead:
each other spelling is a copy that can be opened, but that the directory does not list.
"""

import json
import os
import shutil
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import Mock

import pytest

from akshi_mesh.authoring.specs import spec_of, with_mounts
from akshi_mesh.errors import UsageError
from sandbox.agents.agent_context import AgentContext
from sandbox.agents.mounts import Mount
from sandbox.capabilities.filesystem import GuestPath
from sandbox.errors import ActFailed, FaultCode, InvalidAgent
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.native.runner.data_scan import scan
from sandbox.runtimes.native.workspace_jail import why_not_readable
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = needs_jail
AGENT = replace(spec_of("stats", "agent.py", {}), tier=2)


@pytest.fixture
def data(tmp_path):
    (data := tmp_path / "data").mkdir()
    (data / "a.csv").write_text("rows")
    return data


@pytest.fixture
def alias(monkeypatch):
    """Return a function that gives a file or directory another, unlisted name."""
    unlisted = set()
    scandir = os.scandir

    @contextmanager
    def listed(folder):
        where = os.path.realpath(f"/proc/self/fd/{folder}" if isinstance(folder, int) else folder)
        with scandir(folder) as entries:
            yield (entry for entry in entries if (where, entry.name) not in unlisted)

    def add(path, name):
        with monkeypatch.context() as unpatched:
            unpatched.setattr(os, "scandir", scandir)
            (shutil.copytree if path.is_dir() else shutil.copy)(path, path.with_name(name))
        unlisted.add((str(path.parent), name))

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", listed)
        yield add


def write(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("hunter2")
    return path


def mounted(data):
    return with_mounts(AGENT, [str(data)], data.parent / "home")


def read(mount, name):
    try:
        return json.loads(mount.read(GuestPath.parse(f"/data/{name}")))["text"]
    except ActFailed as refused:
        return refused.code


@pytest.mark.parametrize(
    ("file", "entry", "other"),
    [(".env", ".env", ".ENV"), (".ENV", ".ENV", ".env"), ("app/.env", "app", "APP")],
)
def test_mount_whose_credentials_cannot_be_hidden_is_refused(data, alias, file, entry, other):
    write(data / file)
    alias(data / entry, other)
    with pytest.raises(UsageError, match=f"ignores case.*{file}"):
        mounted(data)
    with pytest.raises(InvalidAgent, match=f"ignores case.*{file}"):  # before each process starts
        scan([str(data)], [])


def test_folder_without_credentials_may_ignore_case(data, alias):
    alias(data / "a.csv", "A.CSV")
    assert mounted(data).filesystem_mounted
    assert read(Mount(str(data), hides_credentials=True), "A.CSV") == "rows"


def test_names_that_differ_in_case_stay_different_files(data):
    for name in (".env", ".ENV", "REPORT.ENV", "a~1", "home/key", "HOME/key"):
        write(data / name)
    assert [*scan([str(data)], [])[0].blanks] == ["/data/.env"]
    mount = Mount(str(data), (str(data / "home"),), hides_credentials=True)
    assert {read(mount, name) for name in (".ENV", "REPORT.ENV", "a~1", "HOME/key")} == {"hunter2"}


@pytest.mark.parametrize(
    "other", ["SECRETS.TOML", "\u017fecrets.toml", "secrets.toml.", "SECRET~1.TOM"]
)
def test_sdk_refuses_every_spelling_of_a_mounts_credentials(data, alias, other):
    alias(write(data / "secrets.toml"), other)
    assert read(Mount(str(data), hides_credentials=True), other) is FaultCode.NOT_ALLOWED
    assert read(Mount(str(data)), other) == "hunter2"  # without a mount, no file is hidden


@pytest.mark.parametrize("other", [".AKSHI", ".a\u212ashi", ".akshi.", "AKSHI~1"])
def test_nodes_home_is_hidden_under_every_spelling(data, alias, other):
    home = write(data / ".akshi/key").parent
    alias(home, other)
    assert read(Mount(str(data), (str(home),)), f"{other}/key") is FaultCode.NOT_ALLOWED
    assert "private files" in why_not_readable(str(data / other), [str(home)])


def test_listing_omits_home_that_the_owner_spelled_differently(data, alias):
    alias(write(data / ".akshi/key").parent, ".AKSHI")
    mount = Mount(str(data), (str(data / ".AKSHI"),))
    listing = json.loads(mount.list_files(GuestPath.parse("/data"), after="", limit=9))
    assert [file["name"] for file in listing["files"]] == ["a.csv"]


async def test_sdk_hides_credentials_only_while_the_folder_is_mounted(data, alias):
    spec = mounted(data)
    alias(write(data / ".env"), ".ENV")
    context = AgentContext(Mock(hidden=()), spec)
    assert read(context.mounts[str(data)], ".ENV") is FaultCode.NOT_ALLOWED
    context.change(replace(spec, filesystem_mounted=()))
    assert read(context.mounts[str(data)], ".ENV") == "hunter2"


def test_program_whose_credentials_cannot_be_hidden_is_refused(data, alias):
    alias(write(data / ".ENV"), ".env")
    with pytest.raises(InvalidAgent, match=r"cannot hide .*\.ENV"):
        ProgramFolder(data).credentials()
