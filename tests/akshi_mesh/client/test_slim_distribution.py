"""`akshi-mesh-client` is small, works without the full package, and fits beside frameworks."""

import os
import shutil
import subprocess
import sys
import tomllib
import venv
import zipfile
from pathlib import Path

import pytest

from akshi_mesh.client import hatch_build
from sync.support import RELEASE
from tests import installs
from tests.akshi_mesh.gateways.partner_agents import PLAIN
from tests.installs import ROOT
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

HERE = Path(__file__).parent
PROJECT = ROOT / "akshi_mesh/client"
DEPENDENCIES = {"anyio", "apsw", "base58", "cbor2", "certifi", "httptools", "idna", "nacl"}
# Functions that only a node or a command calls import these libraries.
FOR_THE_NODE = {"ahocorasick_rs", "chardet", "linkify_it", "multiformats", "regex", "trio"}
IN_A_GUEST = {"componentize_py_types", "wit_world"}
FOR_THE_CALLERS_MODELS = {"pydantic", "pydantic_core"}  # imported only after the caller has
ASK = """
from akshi_mesh.client import connect
with connect() as node:
    print(node.ask("self/echo", "hello"))
"""


def run(*command, cwd, env=None, code=0):
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout[-6_000:] + done.stderr[-3_000:]
    return done.stdout + done.stderr if code else done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return installs.build_wheel(PROJECT, tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def python(wheel, tmp_path_factory):
    return installs.install(tmp_path_factory.mktemp("slim"), wheel, *installs.as_locked("pytest"))


@pytest.fixture(scope="module")
def env():
    """The variables that point a client to a running node of the full package."""
    with world.directory() as parent:
        (parent / "plain.py").write_text(PLAIN)
        agents = world.agent("echo", "echo") + world.agent("plain", parent / "plain.py")
        node = world.node(parent, "node", f"[clients]\nport = 0\n{agents}")
        with world.running(node):
            node.must("trust", "add", "self", "--tag", "all")
            (added,) = node.must("client", "add", "app", "--allow", "a2a:*", "--json").objects
            yield os.environ | {
                "AKSHI_HOME_DIR": str(node.home),
                "AKSHI_CLIENT_TOKEN": added["token"],
                "NODE_URL": added["mcp_url"].removesuffix("/mcp"),
            }


def test_installation_is_small_and_has_no_command(wheel, tmp_path):
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    assert len(project["dependencies"]) <= 8
    installs.install(tmp_path, wheel)
    files = [file for file in (tmp_path / "lib").rglob("*") if file.suffix != ".pyc"]
    assert sum(file.stat().st_size for file in files) <= 30 << 20
    assert not [*tmp_path.glob("bin/akshi*"), *tmp_path.rglob("*.wasm*")]


def test_wheel_imports_no_undeclared_library():
    sources = [file for file in hatch_build.selected_files() if file.suffix == ".py"]
    imported = {name.partition(".")[0] for file in sources for name in hatch_build.imports_of(file)}
    libraries = imported - sys.stdlib_module_names - {"identity", "sandbox", "sync"}
    others = {name for name in libraries if not name.startswith("akshi")}
    assert others <= DEPENDENCIES | FOR_THE_NODE | IN_A_GUEST | FOR_THE_CALLERS_MODELS


def test_client_works(python, env, tmp_path):
    options = ("-c", os.devnull, "--noconftest", "--import-mode=importlib", "-pno:cacheprovider")
    run(python, "-m", "pytest", *options, HERE / "slim_checks.py", cwd=tmp_path, env=env)


@pytest.mark.parametrize("scenario", ["calls", "streams", "locks"])
def test_client_survives_a_fork(python, env, scenario, tmp_path):
    node = [env[name] for name in ("NODE_URL", "AKSHI_CLIENT_TOKEN", "AKSHI_HOME_DIR")]
    run(python, "-I", HERE / "forking_program.py", scenario, *node, cwd=tmp_path)


def test_examples_pass_on_the_mock_host_and_have_types(python, tmp_path):
    examples = ("field_stations", "two_companies")
    for example in examples:
        with_testnet = shutil.ignore_patterns("pytest.ini", "test_partition.py")
        shutil.copytree(ROOT / "examples" / example, tmp_path / example, ignore=with_testnet)
        run(python, "-m", "pytest", cwd=tmp_path / example)
    (tmp_path / "typo.py").write_text(f'{ASK}    node.send("a/b").info()["sate"]\n')
    mypy = (sys.executable, "-m", "mypy", "--strict", "--python-executable", python)
    report = run(*mypy, *examples, "typo.py", cwd=tmp_path, code=1)
    assert 'has no key "sate"' in report
    assert "Found 1 error in 1 file" in report


@pytest.mark.parametrize("is_full_last", [False, True])
def test_only_mixed_versions_fail_at_import(wheel, is_full_last, tmp_path):
    venv.create(tmp_path, symlinks=True)
    (site,) = tmp_path.glob("lib/*/site-packages")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(site)
    python = tmp_path / "bin/python"
    (full := site / f"akshi_mesh-{RELEASE}.dist-info").mkdir()
    run(python, "-c", "import akshi_mesh", cwd=tmp_path)
    full.rename(site / "akshi_mesh-0.9.0.dist-info")
    if is_full_last:
        (site / "akshi_mesh/__init__.py").write_text("")  # in 0.9, this file checks nothing
    module = "akshi_mesh.client" if is_full_last else "akshi_mesh"
    error = run(python, "-c", f"import {module}", cwd=tmp_path, code=1)
    assert f"akshi-mesh 0.9.0 and akshi-mesh-client {RELEASE}" in error
    assert "pip uninstall akshi-mesh akshi-mesh-client" in error


@pytest.mark.job("frameworks")
@pytest.mark.parametrize(
    ("framework", "source"),
    [
        ("crewai", str(PROJECT)),
        ("strands-agents", f"git+{ROOT.as_uri()}#subdirectory=akshi_mesh/client"),
    ],
    ids=["crewai and a clone", "strands and a git URL"],
)
def test_installation_changes_no_package_of_a_framework(framework, source, env, tmp_path):
    python = installs.install(tmp_path, "--refresh", framework)
    freeze = (installs.UV, "pip", "freeze", "--python", python)
    before = run(*freeze, cwd=tmp_path).splitlines()
    installs.install(tmp_path, source)
    assert set(before) < set(run(*freeze, cwd=tmp_path).splitlines())
    run(installs.UV, "pip", "check", "--python", python, cwd=tmp_path)
    assert run(python, "-c", ASK, cwd=tmp_path, env=env) == "hello\n"
