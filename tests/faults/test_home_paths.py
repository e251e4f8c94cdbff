"""A node works with any home path that a user or a service manager may choose."""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.program.main import main
from testnet.processes import COMMAND
from tests.forks import Fork
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

PROGRAM = Path(sys.executable).with_name("akshi-node")
LIMIT_S = 120.0
STRANGER = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"


def run(home: str, *words: str, cwd: Path) -> str:
    with contextlib.chdir(cwd):
        done = world.typed(Path(home), *words)
    assert done.code == 0, done
    return done.out


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a private directory that contains a symlink, with a path short enough for sockets."""
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        (Path(name) / "real").mkdir(mode=0o700)
        (Path(name) / "link").symlink_to("real")
        yield Path(name)


@pytest.mark.parametrize(
    "home",
    [
        "link",
        "link/below/it",
        ".",
        "real/../real",
        "it's mine",
        "a?b#c%20d&mode=ro",
        "two\nlines",
    ],
    ids=["link", "below-a-link", "here", "dots", "space", "like-a-url", "line-end"],
)
def test_node_runs_with_unusual_home_path(folder: Path, home: str) -> None:
    """Its databases open, its socket is found, and every command reaches the same node."""
    did = json.loads(run(home, "init", "--json", cwd=folder))["did"]
    command = [*COMMAND, "run", "--listen", "off", "--home", home, "--json"]
    with Fork(command, cwd=folder, stdout=subprocess.PIPE) as node:
        try:
            assert node.stdout is not None
            assert json.loads(node.stdout.readline())["did"] == did
            run(home, "trust", "add", STRANGER, "--allow", "journal:*", cwd=folder)
            run(home, "journal", "append", "notes", "hello", cwd=folder)
            run(home, "stop", cwd=folder)
            assert node.wait(LIMIT_S) == 0
        finally:
            node.kill()
    assert "hello" in run(home, "journal", "read", "notes", cwd=folder)
    run(home, "fsck", cwd=folder)


def everything(folder: Path) -> dict[str, int]:
    return {str(path): path.lstat().st_mode for path in sorted(folder.rglob("*"))}


@pytest.mark.parametrize("home", ["new", "far/below/new", "link", "."])
def test_failed_init_leaves_no_files(
    folder: Path, home: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Existing files are untouched, so the next `init` starts from the same state."""
    (folder / "real" / "precious").write_text("mine")
    before = everything(folder)

    def full(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr("identity.files.write_private", full)
        assert main(["init", "--home", str(folder / home)]) == 2
    assert everything(folder) == before
    assert main(["init", "--home", str(folder / home)]) == 0


def test_init_in_project_directory_git_ignores_only_node_files(folder: Path) -> None:
    """Only the node's own directories are excluded from the project's repository."""
    (folder / "code.py").write_text("")
    subprocess.run(["git", "init", "--quiet"], cwd=folder, check=True)
    assert main(["init", "--home", str(folder)]) == 0
    assert not (folder / ".gitignore").exists()
    asked = ["git", "status", "--porcelain", "--untracked-files=all"]
    shown = subprocess.check_output(asked, cwd=folder, text=True)
    assert "code.py" in shown
    assert "security" not in shown


def test_non_utf8_home_path_is_refused(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = everything(folder)
    assert main(["init", "--home", str(folder / os.fsdecode(b"latin-1 \xe9"))]) == 2
    assert "path is not utf-8" in capsys.readouterr().err
    assert everything(folder) == before


def test_init_refuses_world_readable_directory_before_writing(folder: Path) -> None:
    (folder / "real").chmod(0o755)
    before = everything(folder)
    assert main(["init", "--home", str(folder / "real")]) == 3
    assert everything(folder) == before


@pytest.mark.job("processes")
def test_init_creates_private_parent_directories(folder: Path) -> None:
    """This holds even with a umask of 0."""
    old = os.umask(0)
    try:
        assert main(["init", "--home", str(folder / "share" / "akshi")]) == 0
    finally:
        os.umask(old)
    for path in (folder / "share", folder / "share" / "akshi"):
        assert path.stat().st_mode & 0o777 == 0o700


def test_a_user_without_a_home_directory_is_told_to_name_one(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """This happens in a container that runs under a uid without a passwd entry."""

    def nobody(_: int) -> None:
        raise KeyError

    for name in ("HOME", "XDG_DATA_HOME", "AKSHI_HOME_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", nobody)
    assert main(["whoami"]) == 2
    told = capsys.readouterr().err
    assert "this user has no home directory" in told
    assert "AKSHI_HOME_DIR" in told


def test_tilde_in_home_variable_is_expanded(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """No shell expands it in a service file."""
    monkeypatch.setenv("HOME", str(folder))
    monkeypatch.setenv("AKSHI_HOME_DIR", "~/node")
    assert main(["init"]) == 0
    assert str(folder / "node") in capsys.readouterr().out


@pytest.mark.skipif(
    subprocess.call(["unshare", "--map-root-user", "--mount", "true"]) != 0,
    reason="this host lets nobody mount",
)
def test_read_commands_work_on_read_only_home(folder: Path) -> None:
    """Backups are mounted like this. A command that writes reports why it cannot."""
    home = str(folder / "real")
    run(home, "init", cwd=folder)
    run(home, "trust", "add", STRANGER, cwd=folder)  # also writes to the audit log
    asked = ["whoami", "trust list", "config check", "journal list", "audit verify"]
    asked.append(f"trust remove {STRANGER}")
    lines = [f"{PROGRAM} {words} --home {home} 2>&1; echo = $?" for words in asked]
    script = f"mount --bind {home} {home} && mount -o remount,ro,bind {home}\n" + "\n".join(lines)
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    codes = [line for line in done.stdout.splitlines() if line.startswith("= ")]
    assert codes[:-1] == ["= 0"] * (len(asked) - 1), done.stdout + done.stderr
    assert codes[-1] != "= 0"
    assert "internal error" not in done.stdout
