"""Each documented installer turns the wheel into a working node in an empty home."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.process.home import shared_cache
from testnet.processes import agent
from tests import installs, readme
from tests.sources import SOURCES

pytestmark = pytest.mark.slow(first=True)

ROOT = Path(__file__).parents[1]
TOOLS = Path(sys.executable).parent


@pytest.fixture(scope="module")
def wheel() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        yield installs.build_wheel(ROOT, name)


class Home:
    """A new user with an empty home, who inherits only the registry's address."""

    def __init__(self, path: Path, cache: Path) -> None:
        self.path = path
        registry = ("PIP_", "UV_", "SSL_")
        kept = {key: value for key, value in os.environ.items() if key.startswith(registry)}
        kept["UV_CACHE_DIR"] = str(cache)
        bins = f"{path}/.local/bin:/usr/bin:/bin"
        self.environment = {**kept, "HOME": str(path), "PATH": bins, "LANG": "C.UTF-8"}

    def type(self, *words: object, folder: str = "", code: int = 0) -> str:
        done = subprocess.run(
            list(map(str, words)),
            env=self.environment,
            cwd=self.path / folder,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == code, f"{words}\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout + done.stderr if code else done.stdout


def test_the_wheel_has_license_notices_and_claims_no_common_package(wheel):
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
    outside = {name for name in names if "akshi_mesh" not in name.partition("/")[0]}
    assert "testnet/components/echo.wasm" in outside
    redirects = {"identity.py", "sync.py", "testnet.py"}
    assert all(name.endswith(".wasm") for name in outside - redirects)
    assert any(name.endswith("/licenses/cpython.txt") for name in names)


def test_the_wheel_has_every_file_of_the_python_sdk(wheel):
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
    files = [path for path in (ROOT / "sandbox/sdk/python").rglob("*.*") if path.suffix != ".pyc"]
    assert len(files) > 20
    assert {f"akshi_mesh/_packages/{path.relative_to(ROOT)}" for path in files} <= names


def test_the_public_packages_import_where_pth_files_are_not_read(wheel, tmp_path):
    """This is the layout that `pip install --target` leaves."""
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path / "target")
    home = Home(tmp_path, cache=tmp_path)
    home.environment["PYTHONPATH"] = f"{tmp_path / 'target'}:{sysconfig.get_path('purelib')}"
    check = "assert 'target' in identity.__file__ and '_akshi_identity' not in sys.modules"
    for first in ("identity.keys", "sync.clock", "akshi_mesh.client"):
        home.type(sys.executable, "-S", "-c", f"import sys, {first}, identity; {check}")
    assert "heal" in home.type(sys.executable, "-S", "-m", "testnet", "--help")


@pytest.fixture(scope="module")
def bare_python(wheel):
    """An interpreter that has the wheel, without its dependencies."""
    environment = wheel.parent / "bare"
    venv.create(environment, symlinks=True)
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(next(environment.glob("lib/*/site-packages")))
    return environment / "bin/python"


@pytest.mark.parametrize("modules", ["akshi, akshi_testing", "akshi_testing, akshi"])
def test_the_sdk_imports_in_either_order_and_calls_need_a_host(bare_python, modules, tmp_path):
    home = Home(tmp_path, cache=tmp_path)
    error = home.type(bare_python, "-c", f"import {modules}; akshi.task.now()", code=1)
    assert error.count("Traceback") == 1
    assert "task.now, because this code is not running as an agent" in error
    test = "akshi_testing.host({'task.now': lambda: '7'}); print(akshi.task.now())"
    assert home.type(bare_python, "-c", f"import {modules}; {test}") == "7\n"


def test_a_projects_own_sdk_wins_even_at_the_end_of_the_path(bare_python, tmp_path):
    shutil.copytree(ROOT / "sandbox/sdk/python", tmp_path / "sdk")
    modules = "akshi, akshi_testing, akshi_values, akshi_assistant"
    program = f"import sys; sys.path.append('sdk'); import {modules}; print({modules})"
    printed = Home(tmp_path, cache=tmp_path).type(bare_python, "-c", program)
    assert printed.count(f"{tmp_path}/sdk/") == 4


@pytest.mark.parametrize("file", ["akshi.py", "akshi/__init__.py", "akshi/namespace.py"])
def test_the_sdk_yields_to_an_unrelated_package(bare_python, file, tmp_path):
    home = Home(tmp_path, cache=tmp_path)
    (tmp_path / "site" / file).parent.mkdir(parents=True)
    (tmp_path / "site" / file).touch()
    start = "import os, site, sys; site.addsitedir('site'); import akshi_testing"
    error = home.type(bare_python, "-c", f"{start}; akshi_testing.ask('agent.py')", code=1)
    assert f"{tmp_path}/site/akshi" in error
    assert "hides the SDK of akshi-mesh" in error
    # `agents test` asks for our SDK like this.
    ours = "sys.path.insert(1, os.path.dirname(akshi_testing.__path__[0]))"
    home.type(bare_python, "-c", f"{start}; {ours}; from akshi import Task")


def test_nothing_suggests_installing_our_names_from_an_index():
    files = [*SOURCES, *(ROOT / "docs").rglob("*.md"), ROOT / "README.md", ROOT / "llms.txt"]
    wrong = re.compile(
        r"(pipx? install|tool install|uv add)( -\S+)* ['\"]?akshi(-mesh(-client)?)?(?![\w/-])"
    )
    assert [path for path in files if wrong.search(path.read_text())] == []


def check_examples(home, environment):
    """Run plain pytest and mypy on copies of the example applications."""
    python = environment / "bin/python"
    tools = installs.as_locked("pytest", "mypy")
    home.type(TOOLS / "uv", "pip", "install", "--python", python, *tools)
    # With an empty cache, each node would spend most of the test compiling the Python runtime.
    cache = f"XDG_CACHE_HOME={shared_cache(os.environ).parent}"
    examples = ("claims", "field_stations", "two_companies")
    for example in examples:
        shutil.copytree(ROOT / "examples" / example, home.path / example)
        home.type("env", cache, environment / "bin/pytest", folder=example)
    (home.path / "typo.py").write_text("import akshi\nakshi.database.exeute('')\nakshi.Taks\n")
    report = home.type(environment / "bin/mypy", "--strict", *examples, "typo.py", code=1)
    assert 'has no attribute "exeute"' in report
    assert 'has no attribute "Taks"' in report
    assert "Found 2 errors in 1 file" in report


def check_coexistence(home, environment):
    """Add other packages with our four names, and leave them there for the node to cope with."""
    python = environment / "bin/python"
    home.type(python, "-c", "import identity.keys, sync.clock, sandbox.errors, testnet.processes")
    find = "import testnet.processes; print(testnet.processes.agents_directory(), end='')"
    assert Path(home.type(python, "-c", find), "echo.wasm").exists()
    (site,) = environment.glob("lib/*/site-packages")
    (site / "zoo.pth").write_text("editable")
    for name in ("identity/__init__.py", "editable/sandbox/__init__.py", "sync/a.py", "testnet.py"):
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).unlink(missing_ok=True)  # uv hard-links installed files to its cache.
        (site / name).write_text("MINE = 1")
    theirs = "identity, sandbox, sync.a, testnet"
    for order in (f"{theirs}, akshi_mesh.client", f"akshi_mesh.client, {theirs}"):
        home.type(python, "-c", f"import {order}; [module.MINE for module in ({theirs})]")
    assert "heal" in home.type("akshi-node", "testnet", "--help")


@pytest.mark.parametrize(
    "tool",
    [
        pytest.param("pipx", marks=pytest.mark.job("machines")),
        pytest.param("uv tool install", marks=pytest.mark.job("extended")),
        pytest.param("uvx", marks=pytest.mark.job("extended")),
    ],
)
def test_an_installed_node_runs_and_answers(wheel: Path, tool: str) -> None:
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        home = Home(Path(name), cache=wheel.parent / "cache")
        node: list[object] = ["akshi-node"]
        if tool == "pipx":
            home.type(sys.executable, "-m", "pipx", "install", wheel)
        elif tool == "uvx":
            node = [TOOLS / "uvx", "--python", sys.executable, "--from", wheel, "akshi-node"]
        else:
            home.type(TOOLS / "uv", "tool", "install", "--python", sys.executable, wheel)
            environment = home.path / ".local/share/uv/tools/akshi-mesh"
            check_examples(home, environment)
            check_coexistence(home, environment)
        home.type(*node, "init")
        config = home.path / ".local/share/akshi/runtime.toml"
        config.write_text(config.read_text() + agent("echo"))
        (home.path / "papers").mkdir()
        home.type(*node, "agents", "add", "documents", "--cap", "filesystem:papers")
        home.type(*node, "agents", "remove", "documents", "--yes")  # it would compile Python
        home.type(*node, "run", "--detach", "--listen", "127.0.0.1:0")  # others run here, too
        try:
            assert home.type(*node, "task", "send", "self/echo", "hello") == "hello\n"
        finally:
            home.type(*node, "stop")


def test_the_readme_works_in_an_empty_home(wheel):
    """`libraries/test_first_steps.py` adds NumPy, a git URL and an ordinary user."""
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        home = Home(Path(name), cache=wheel.parent / "cache")
        home.type(TOOLS / "uv", "tool", "install", "--python", sys.executable, wheel)
        # With an empty cache, each node would compile the Python runtime.
        environment = {**home.environment, "XDG_CACHE_HOME": str(shared_cache(os.environ).parent)}
        readme.assert_agent_example_works(home.path, environment)
        readme.assert_two_node_example_works(home.path, environment)
        readme.assert_testnet_example_works(home.path, environment)
