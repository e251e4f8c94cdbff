"""The home directory: permissions, locking, the API token and the socket path."""

import os
import shutil
import stat
import subprocess
import sys
import threading
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path

import pytest

from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.process.home import SOCKET_PATH_BYTES_MAX, Home, HomeBusy, LockHolder
from identity.errors import FileExists, KeyFileError
from identity.files import NODE_KEY, create_node_key
from tests.inaccessible import inaccessible
from tests.raising import raises_exactly

pytestmark = pytest.mark.slow("processes")


@pytest.fixture
def home(tmp_path: Path) -> Home:
    tmp_path.chmod(0o700)
    made = Home(tmp_path / "home", runtime_dir=tmp_path)
    made.create()
    return made


@pytest.mark.parametrize(
    ("typed", "environ", "found"),
    [
        ("/typed", {"AKSHI_HOME_DIR": "/named", "XDG_DATA_HOME": "/data"}, "/typed"),
        (None, {"AKSHI_HOME_DIR": "/named", "XDG_DATA_HOME": "/data"}, "/named"),
        (None, {"AKSHI_HOME_DIR": "", "XDG_DATA_HOME": "/data"}, "/data/akshi"),
        (None, {"XDG_DATA_HOME": "relative"}, str(Path("~/.local/share/akshi").expanduser())),
    ],
)
def test_home_comes_from_the_option_then_the_variable(
    typed: str | None, environ: dict[str, str], found: str
) -> None:
    assert Home.find(Path(typed) if typed else None, environ).path == Path(found)


def test_new_home_has_mode_700(home: Home) -> None:
    old = os.umask(0)
    try:
        home.create()
    finally:
        os.umask(old)
    for path in (home.path, home.security, home.run_path, home.cache_path):
        assert stat.S_IMODE(path.stat().st_mode) == 0o700


def test_new_home_has_a_gitignore(home: Home) -> None:
    home.create()
    home.create()
    assert (home.path / ".gitignore").read_text() == "*\n"


def test_home_remembers_config_path_of_last_run(home: Home, tmp_path: Path) -> None:
    home.create()
    assert home.last_config() is None
    config = tmp_path / "some.toml"
    config.touch()
    home.remember_config(str(config))
    assert home.last_config() == config
    config.unlink()
    assert home.last_config() is None
    home.remember_config(None)
    assert home.last_config() is None


def test_copy_of_a_home_does_not_use_the_file_of_the_original(home: Home, tmp_path: Path) -> None:
    create_node_key(home.path)
    home.config_path.touch()
    home.remember_config(str(home.config_path))
    copy = Home(shutil.copytree(home.path, tmp_path / "copy"))
    assert (home.last_config(), copy.last_config()) == (home.config_path, copy.config_path)

    other = Home(tmp_path / "other")  # another node, which was started with -c
    other.create()
    create_node_key(other.path)
    other.remember_config(str(home.config_path))
    assert other.last_config() == home.config_path


def test_simultaneous_inits_remove_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two processes run `init`: one creates the directory, and the other its contents."""
    tmp_path.chmod(0o700)
    slow, quick = Home(tmp_path / "home"), Home(tmp_path / "home")
    lock = Home.lock

    def overtaken(home: Home) -> AbstractContextManager[None]:
        if home is slow:
            with quick.created():
                create_node_key(quick.path)
        return lock(home)

    monkeypatch.setattr(Home, "lock", overtaken)
    with pytest.raises(FileExists), slow.created():
        create_node_key(slow.path)
    assert (quick.security / NODE_KEY).exists()


@pytest.mark.parametrize("part", ["", "security", "run", "cache"])
def test_a_home_that_others_can_enter_is_refused(home: Home, part: str) -> None:
    path = home.path / part
    path.chmod(0o750)
    with pytest.raises(Refused) as refused:
        home.check()
    assert refused.value.hint == f"chmod 700 {path}"
    assert refused.value.exit_code == 3


def test_missing_home_is_reported(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="no node at") as missing:
        Home(tmp_path / "none").check()
    assert missing.value.hint == "akshi-node init"


def test_inaccessible_home_is_not_reported_as_missing(home: Home) -> None:
    with inaccessible(home.path), pytest.raises(UsageError, match="permission denied"):
        home.check()


def test_invalid_home_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(UsageError, match="not a directory"):
        Home(tmp_path / "file" / "home").create()


def test_second_process_learns_who_has_the_lock(home: Home) -> None:
    with home.lock(), pytest.raises(HomeBusy) as busy, home.lock():
        pass
    assert busy.value.holder == LockHolder.here("command")
    assert busy.value.exit_code == 4
    with home.lock():
        pass


def test_lock_waits_for_short_lived_holder(home: Home) -> None:
    held, released = threading.Event(), threading.Event()

    def hold() -> None:
        with home.lock():
            held.set()
            released.wait(60)

    other = threading.Thread(target=hold)
    other.start()
    assert held.wait(60)
    assert home.is_held()
    with pytest.raises(HomeBusy), home.lock():
        pass
    threading.Timer(0.05, released.set).start()
    with home.lock(timeout_s=60):
        assert home.is_held()
    other.join()
    assert not home.is_held()


def test_lock_is_released_when_holder_is_killed(home: Home) -> None:
    program = (
        "import sys; from pathlib import Path; from akshi_mesh.process.home import Home\n"
        "with Home(Path(sys.argv[1])).lock(): print('held', flush=True); sys.stdin.read()"
    )
    child = subprocess.Popen(
        [sys.executable, "-c", program, str(home.path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    with child:
        assert child.stdout is not None
        assert child.stdout.readline() == b"held\n"
        with pytest.raises(HomeBusy) as busy, home.lock():
            pass
        assert busy.value.holder is not None
        assert busy.value.holder.pid == child.pid
        child.kill()
        child.wait()
    with home.lock():
        pass


def test_a_home_stays_locked_when_its_run_directory_is_removed(home: Home) -> None:
    """Otherwise, a second node could write to the first node's database."""
    with home.lock("node"):
        shutil.rmtree(home.run_path)
        home.check()  # recreates the directory
        with pytest.raises(HomeBusy), home.lock():
            pass


def test_lock_record_of_an_earlier_boot_is_ignored(home: Home) -> None:
    """A power loss leaves the record behind, and commands must not wait for that node."""
    record = str(replace(LockHolder.here("node"), boot="another", host="nas"))
    home.lock_path.write_text(record)
    assert not home.is_held()
    with home.lock():
        home.lock_path.write_text(record)
        assert home.is_held()
        with pytest.raises(HomeBusy, match=r"is running on another machine \(nas\)"), home.lock():
            pass


def test_token_is_created_once_and_private(home: Home) -> None:
    token = home.api_token()
    assert len(token) >= 43
    assert home.api_token() == token
    assert stat.S_IMODE(home.token_path.stat().st_mode) == 0o600
    home.token_path.chmod(0o644)
    with raises_exactly(KeyFileError):
        home.api_token()


@pytest.mark.parametrize("data", [b"", b"\n", b"x", b"\xf6" * 43, b"x" * 5_000], ids=range(5))
def test_corrupt_api_token_is_replaced(home: Home, data: bytes) -> None:
    """An empty or short token is guessable, but is no reason to keep the node from starting."""
    home.api_token()
    home.token_path.write_bytes(data)
    token = home.api_token()
    assert len(token) == 43
    assert home.api_token() == token


def test_long_home_path_moves_socket_to_runtime_directory(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 60) / ("e" * 60)
    deep.mkdir(parents=True)
    one = Home(deep, runtime_dir=tmp_path)
    assert one.socket_path.parent == tmp_path
    (deep / "other").mkdir()
    assert Home(deep / "other", runtime_dir=tmp_path).socket_path != one.socket_path
    with pytest.raises(UsageError, match=f"longer than {SOCKET_PATH_BYTES_MAX} bytes"):
        _ = Home(deep).socket_path
    short = Home(Path("/h"), runtime_dir=tmp_path)
    assert short.socket_path == Path("/h/run/api.sock")


def test_a_runtime_directory_that_others_can_enter_is_refused(tmp_path: Path) -> None:
    """A user who can write there could listen on the socket and receive the token."""
    tmp_path.chmod(0o777)
    deep = Home(tmp_path / ("d" * SOCKET_PATH_BYTES_MAX), runtime_dir=tmp_path)
    with pytest.raises(Refused, match="other users can read it"):
        _ = deep.socket_path


def test_symlinked_lock_file_is_not_followed(home: Home, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_text("precious")
    home.lock_path.unlink()
    home.lock_path.symlink_to(victim)
    with pytest.raises(UsageError, match="wrong type of file"), home.lock():
        pass
    assert victim.read_text() == "precious"


def test_empty_directory_at_socket_path_is_removed(home: Home) -> None:
    """Container engines create one when they mount a file that does not exist."""
    home.socket_path.mkdir()
    assert not home.clear_socket_path().exists()
