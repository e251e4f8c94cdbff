"""Real uv and pip lock and install libraries, from a folder of wheels or an index on loopback."""

import base64
import errno
import hashlib
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import pytest

from akshi_mesh.authoring.environments import install as installing
from akshi_mesh.authoring.environments.install import install, is_installed
from akshi_mesh.authoring.environments.lock import Lock, LockedLibrary, lock_path, read_lock
from akshi_mesh.authoring.environments.resolve import update_lock
from akshi_mesh.authoring.package_index import IndexUnreachable, NoWheel
from akshi_mesh.errors import CommandFailed, UsageError
from sandbox.runtimes.native.loopback.certificates import Authority
from tests.environments import agent_needing, publish, use_wheels
from tests.http_server import FolderHandler, LoopbackServer

pytestmark = pytest.mark.slow("extended")

WINDOWS = "py3-none-win_amd64"
PASSWORD = "opensesame"


@pytest.fixture(autouse=True)
def wheels(tmp_path, monkeypatch):
    return use_wheels(monkeypatch, tmp_path / "wheels")


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "environments" / "key"


def digest(wheel):
    return hashlib.sha256(wheel.read_bytes()).hexdigest()


def lock_of(*wheels):
    return Lock(tuple(LockedLibrary(*w.name.split("-")[:2], "", (digest(w),)) for w in wheels))


def pins(agent):
    return [f"{library.name} {library.version}" for library in update_lock(agent).libraries]


def test_lock_covers_other_pythons_and_platforms(wheels, tmp_path):
    files = [publish(wheels, "plain", tag=tag) for tag in (WINDOWS, "py3-none-linux_aarch64")]
    publish(wheels, "plain", "2.0", python=">=3.13", needs=["akshi-mesh"])
    old, new = update_lock(agent_needing(tmp_path, "plain", "akshi-node")).libraries
    assert set(old.hashes) == set(map(digest, files))
    publish(wheels, "other")
    assert {old, new} < set(update_lock(agent_needing(tmp_path, "plain", "other")).libraries)
    assert new.marker == 'python_full_version >= "3.13"'


def test_pins_stay_until_the_user_upgrades(wheels, tmp_path):
    publish(wheels, "plain")
    publish(wheels, "other")
    assert pins(agent_needing(tmp_path, "plain")) == ["plain 1.0"]
    publish(wheels, "plain", "2.0")
    assert pins(agent_needing(tmp_path, "plain", "other")) == ["other 1.0", "plain 1.0"]
    publish(wheels, "other", "2.0")
    assert pins(agent_needing(tmp_path, "plain>1", "other")) == ["other 1.0", "plain 2.0"]
    lock_path(tmp_path).unlink()
    assert pins(tmp_path) == ["other 2.0", "plain 2.0"]
    wheels.rename(tmp_path / "away")
    assert pins(agent_needing(tmp_path, "other # why", "plain>1")) == ["other 2.0", "plain 2.0"]
    assert update_lock(agent_needing(tmp_path)) == read_lock(tmp_path) == Lock()


def test_requirements_that_apply_nowhere_lock_nothing(tmp_path):
    assert pins(agent_needing(tmp_path, "backport; python_version < '3.8'")) == []


def test_project_lock_gives_versions_and_hashes(wheels, tmp_path):
    publish(wheels, "plain")
    publish(wheels, "plain", "2.0")
    entry = (
        '[[packages]]\nname = "{0}"\nversion = "1.0"\nmarker = "\'{1}\' in dependency_groups"\n'
        'wheels = [{{path = "{0}-1.0-py3-none-any.whl", hashes = {{sha256 = "{2}"}}}}]\n'
    )
    (tmp_path / "pylock.toml").write_text(
        'lock-version = "1.0"\ncreated-by = "test"\ndefault-groups = ["main"]\n'
        + entry.format("plain", "main", "a" * 64)
        + entry.format("linter", "dev", "b" * 64)
    )
    for listed in ("plain", ""):
        lock = update_lock(agent_needing(tmp_path, listed))
        assert lock.libraries == (LockedLibrary("plain", "1.0", "", ("a" * 64,)),)


def test_uv_settings_and_the_lock_of_tier_1_are_ignored(wheels, tmp_path, monkeypatch):
    old = publish(wheels, "plain")
    publish(wheels, "plain", "2.0")
    agent = agent_needing(tmp_path / "uv", "plain")
    agent.with_name("requirements.lock").write_text(f"plain==1.0 --hash=sha256:{digest(old)}")
    agent.with_name("uv.toml").write_text('resolution = "lowest"')
    agent.with_name("pyproject.toml").write_text('[tool.uv.workspace]\nmembers = ["*"]')
    monkeypatch.setattr("tempfile.tempdir", str(agent.parent))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("UV_RESOLUTION", "lowest")
    assert pins(agent) == ["plain 2.0"]


@pytest.mark.parametrize("is_inline", [False, True])
def test_requires_python_is_honored(wheels, tmp_path, folder, is_inline):
    publish(wheels, "plain")
    publish(wheels, "plain", "2.0", python=">=3.42")
    agent = agent_needing(tmp_path)
    lines = ['requires-python = ">=3.9,<3.42"', 'dependencies = ["plain"]']
    if is_inline:
        agent.write_text("\n# ".join(["# /// script", *lines, "///"]))
    else:
        (tmp_path / "pyproject.toml").write_text("\n".join(["[project]", *lines]))
    assert pins(agent) == ["plain 1.0"]
    with pytest.raises(NoWheel, match=r">=3\.40"):
        install(Lock(read_lock(agent).libraries, ">=3.40"), folder)
    file = agent if is_inline else tmp_path / "pyproject.toml"
    file.write_text(file.read_text().replace("3.9", "3.40"))
    with pytest.raises(NoWheel, match="needs Python"):
        update_lock(agent)


@pytest.mark.parametrize(
    ("marker", "python"),
    [
        ("os_name == 'nt' and sys_platform == 'win32'", ">=3.11"),
        ("python_version >= '3.40'", f"==3.{sys.version_info.minor}.*"),
    ],
)
def test_dependency_that_is_missing_only_elsewhere_narrows_the_lock(
    wheels, tmp_path, marker, python
):
    publish(wheels, "plain", needs=[f"absent; {marker}"])
    assert pins(agent_needing(tmp_path, "plain")) == ["plain 1.0"]
    assert read_lock(tmp_path).python == python


@pytest.mark.parametrize(
    ("listed", "kind", "message"),
    [
        ("plian[fast]", UsageError, "find plian .*spelling"),
        ("unbuilt", NoWheel, "unbuilt has no wheel.*pip wheel"),
        ("future", NoWheel, r"future.* requires Python >=3\.40"),
        ("picky\nplain<2", UsageError, "picky.* plain>=2.*change or remove"),
        ("plain @ file:///plain.zip", NoWheel, "plain must be built.*pip wheel"),
        ("linked", UsageError, "linked.*`plain`.* URL"),
        ("Akshi", UsageError, "remove akshi from requirements.txt"),
        ("carrier", UsageError, "^carrier requires the package akshi"),
        (r"plain; os_name != '\n-e .\n'", UsageError, "requirements.txt"),
    ],
)
def test_refusal_names_the_library_and_a_remedy(wheels, tmp_path, listed, kind, message):
    publish(wheels, "plain")
    publish(wheels, "akshi")
    publish(wheels, "carrier", needs=["akshi"])
    publish(wheels, "picky", needs=["plain>=2"])
    publish(wheels, "future", python=">=3.40")
    publish(wheels, "linked", needs=[f"plain @ {publish(wheels, 'plain', '2.0').as_uri()}"])
    (wheels / "picky-0.9.tar.gz").touch()
    (wheels / "unbuilt-1.0.tar.gz").touch()
    with pytest.raises(UsageError) as refusal:
        update_lock(agent_needing(tmp_path, listed))
    assert refusal.type is kind
    assert re.search(message, f"{refusal.value} {refusal.value.hint}")
    assert not lock_path(tmp_path).exists()


def test_missing_wheel_suggests_a_version_that_installs(wheels, tmp_path, folder):
    publish(wheels, "other")
    publish(wheels, "plain")
    publish(wheels, "plain", "2.0", tag=WINDOWS)
    with pytest.raises(NoWheel, match=r"of plain 2\.0 for Python") as refusal:
        install(update_lock(agent_needing(tmp_path, "other", "plain>1")), folder)
    assert "plain==1.0" in refusal.value.hint
    install(update_lock(agent_needing(tmp_path, "plain==1.0")), folder)
    assert is_installed(folder)


def test_install_is_readable_and_compiled_and_runs_nothing(wheels, tmp_path, folder, monkeypatch):
    ran = tmp_path / "ran"
    code = f"import os; open({str(ran)!r}, 'w').close()\n"
    lock = lock_of(publish(wheels, "plain", files={"hook.pth": code, "sitecustomize.py": code}))
    monkeypatch.setenv("PIP_DRY_RUN", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", "wheels missing")
    monkeypatch.chdir(tmp_path)
    umask = os.umask(0o077)
    try:
        install(lock, folder)
    finally:
        os.umask(umask)
    assert not ran.exists()
    assert all(path.stat().st_mode & 0o006 == 0o004 for path in (folder, *folder.rglob("*")))
    assert list(folder.rglob("plain.*.pyc"))
    subprocess.run([folder / "bin/python", "-Ic", "import plain"], check=True)
    assert ran.exists()


def test_wrong_hash_installs_nothing(wheels, folder):
    lock = lock_of(publish(wheels, "other"), publish(wheels, "plain"))
    publish(wheels, "other", code="changed = True")
    with pytest.raises(UsageError, match=r"of other 1\.0 has a hash"):
        install(lock, folder)
    assert not list(folder.parent.iterdir())


@pytest.mark.job("stories")
def test_wheel_cannot_write_outside_the_environment(wheels, tmp_path, folder):
    points = f"[console_scripts]\n{tmp_path}/escaped = plain:main\n"
    wheel = publish(wheels, "plain", files={"plain-1.0.dist-info/entry_points.txt": points})
    with pytest.raises(UsageError, match="outside"):
        install(lock_of(wheel), folder)
    assert not (tmp_path / "escaped").exists()


def test_concurrent_installs_after_a_kill_unpack_once(wheels, folder):
    lock = lock_of(publish(wheels, "plain"))
    script = (
        f"import sys\nfrom {installing.__name__} import *\n"
        "install(Lock.parse(sys.argv[1]), Path(sys.argv[2]), lambda _: os.killpg(os.getpid(), 9))"
    )
    argv = [sys.executable, "-c", script, str(lock), folder]
    assert subprocess.call(argv, start_new_session=True) == -signal.SIGKILL
    assert not folder.exists()
    steps = []
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: install(lock, folder, steps.append), range(3)))
    assert steps == ["fetching plain 1.0 (1 of 1)", "unpacking and compiling the libraries"]
    assert list(folder.parent.iterdir()) == [folder]


def test_failed_flush_leaves_no_environment(folder, monkeypatch):
    def fail(_):
        assert not list(folder.parent.rglob(installing.STAMP))
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(installing, "flush_path", fail)
    with pytest.raises(CommandFailed, match="No space"):
        install(Lock(), folder)
    assert not list(folder.parent.iterdir())


class PrivateIndex(FolderHandler):
    """Serves the same list of wheels, without hashes, for every library."""

    def do_GET(self):
        self.server.asked.set()
        self.server.may_answer.wait()
        credentials = base64.b64encode(f"me:{PASSWORD}".encode()).decode()
        if self.headers["Authorization"] != f"Basic {credentials}":
            self.send_error(401)
        elif self.server.failure and self.path.endswith(self.server.failing_suffix):
            self.send_error(self.server.failure)
        else:
            self.path = "/" + self.path.rpartition("/")[2]
            super().do_GET()

    def do_HEAD(self):
        self.send_error(405)


@pytest.fixture
def index(wheels, tmp_path, monkeypatch):
    with LoopbackServer(partial(PrivateIndex, directory=wheels)) as server:
        server.failure = None
        server.asked = threading.Event()
        server.may_answer = threading.Event()
        server.may_answer.set()
        url = f"http://me:{PASSWORD}@127.0.0.1:{server.server_port}/simple"
        settings = f"[install]\nindex-url = {url}\nextra-index-url =\nretries = 0\n"
        (tmp_path / "pip.conf").write_text(settings)
        for name in [name for name in os.environ if name.startswith("PIP_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
        yield server
        server.may_answer.set()


@pytest.mark.job("stories")
def test_private_index_gets_credentials_that_no_command_line_has(index, wheels, tmp_path, folder):
    files = [publish(wheels, "plain"), publish(wheels, "plain", tag=WINDOWS)]
    with mock.patch("subprocess.Popen", wraps=subprocess.Popen) as started:
        lock = update_lock(agent_needing(tmp_path, "plain"))
        install(lock, folder)
    assert set(lock.libraries[0].hashes) == set(map(digest, files))
    assert PASSWORD not in str([call.args for call in started.call_args_list])
    assert not any(PASSWORD in path.read_text() for path in folder.rglob("*.dist-info/*"))


@pytest.mark.parametrize(("status", "suffix"), [(None, ""), (503, "/"), (401, "/"), (502, ".whl")])
def test_failing_index_is_not_a_missing_wheel(index, wheels, tmp_path, folder, status, suffix):
    lock = lock_of(publish(wheels, "plain"))
    index.failure = status
    index.failing_suffix = suffix
    if status is None:
        index.shutdown()
        index.server_close()
    agent = agent_needing(tmp_path, "plain")
    for step in (partial(update_lock, agent), partial(install, lock, folder)):
        with pytest.raises(IndexUnreachable, match="plain") as refusal:
            step()
        assert not re.search(f"{PASSWORD}|127", str(refusal.value))
        assert ("credentials" in str(refusal.value)) == (status == 401)


def test_pips_certificate_is_used(index, wheels, tmp_path, folder, monkeypatch):
    authority = Authority("index")
    (tmp_path / "ca.pem").write_text(authority.pem)
    index.tls = authority.context("127.0.0.1")
    monkeypatch.setenv("PIP_INDEX_URL", f"https://me:{PASSWORD}@127.0.0.1:{index.server_port}/")
    lock = lock_of(publish(wheels, "plain"))
    agent = agent_needing(tmp_path, "plain")
    for step in (partial(update_lock, agent), partial(install, lock, folder)):
        with pytest.raises(IndexUnreachable, match="PIP_CERT"):
            step()
    monkeypatch.setenv("PIP_CERT", str(tmp_path / "ca.pem"))
    install(update_lock(agent), folder)
    assert is_installed(folder)


def test_pips_proxy_is_used(index, wheels, tmp_path, folder, monkeypatch):
    publish(wheels, "plain")
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PIP_PROXY", f"http://127.0.0.1:{index.server_port}")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        monkeypatch.setenv("PIP_INDEX_URL", f"http://me:{PASSWORD}@127.0.0.1:{port}/")
        install(update_lock(agent_needing(tmp_path, "plain")), folder)
    assert is_installed(folder)


def test_index_without_the_library_has_no_wheel(index, wheels, folder):
    index.failure = 404
    index.failing_suffix = "/"
    with pytest.raises(NoWheel, match="plain"):
        install(lock_of(publish(wheels, "plain")), folder)


def test_install_is_cancelled_while_the_index_is_silent(index, wheels, folder):
    def check_cancelled():
        if index.asked.is_set():
            raise SystemExit

    index.may_answer.clear()
    with pytest.raises(SystemExit):
        install(lock_of(publish(wheels, "plain")), folder, check_cancelled=check_cancelled)
    assert not list(folder.parent.iterdir())
