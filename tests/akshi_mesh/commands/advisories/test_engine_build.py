"""Selecting a built engine, and reporting the vulnerabilities that it fixes.

The real build is too slow for CI. `make test-engine` runs it.
"""

import hashlib
import json
import tomllib
from importlib import metadata

import pytest

from akshi_mesh.commands.advisories import engine_build
from akshi_mesh.errors import CommandFailed
from akshi_mesh.process import advisories
from akshi_mesh.program.main import main
from sandbox.advisories import engine
from sandbox.advisories.engine import EngineVersion
from sandbox.runtimes.wasm.code_cache import CodeCache
from sandbox.worker import engine_library
from sandbox.worker.engine_library import MANIFEST, BuiltEngine
from tests.sandbox.advisories.records import record

WHEEL = metadata.version("wasmtime")
WHEEL_FOLDER = engine_library.engine_folder().with_name("wasmtime")


def start_new_process():
    engine_library.selected.cache_clear()
    engine.installed_engine.cache_clear()


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The engine directory of an otherwise empty Python environment."""
    folder = tmp_path / "engines"
    folder.mkdir()
    (tmp_path / f"wasmtime-{WHEEL}.dist-info").mkdir()
    for module in (engine_library, engine_build):
        monkeypatch.setattr(module, "engine_folder", lambda: folder)
    start_new_process()
    yield folder
    start_new_process()


def select(folder, *, wheel=WHEEL):
    version = engine.buildable_engine().number
    built = BuiltEngine(version, wheel, hashlib.sha256(b"library").hexdigest())
    built.path.write_bytes(b"library")
    (folder / MANIFEST).write_bytes(built.encode())
    start_new_process()
    return built


def test_crate_binds_the_c_api_of_the_pinned_wheel():
    lock = tomllib.loads((engine.CRATE / "Cargo.lock").read_text())["package"]
    versions = {package["name"]: package["version"] for package in lock}
    assert versions["wasmtime-c-api-impl"].split(".")[0] == WHEEL.split(".")[0]
    assert [package["name"] for package in lock if "checksum" not in package] == ["wasmtime-engine"]


def test_code_cache_does_not_reuse_the_code_of_another_engine(folder, tmp_path):
    def cache():
        return CodeCache(tmp_path / "cache", bytes(32))

    cache().store(bytes(32), b"code")
    assert cache().load(bytes(32)) == b"code"
    select(folder)
    assert cache().load(bytes(32)) is None


def test_engine_finding_follows_selection_and_removal(folder):
    built = select(folder)
    assert advisories.engine_finding()["why"] == f"wasmtime {built.version}, built from source"
    assert engine_build.deselect()
    assert engine_library.selected() == built  # a running node keeps its engine
    start_new_process()
    assert advisories.engine_finding()["why"].endswith("from the wheel")


def test_engine_finding_reports_an_engine_built_for_another_wheel(folder):
    select(folder, wheel="1.0.0")
    assert engine_library.selected() is None
    assert "built for wasmtime 1.0.0 is not in use" in advisories.engine_finding()["why"]


def test_engine_finding_fails_for_a_changed_library(folder):
    select(folder).path.write_bytes(b"changed")
    assert not advisories.engine_finding()["ok"]


@pytest.mark.parametrize("content", [b"", b"[]", b"\xff", b'{"format": 2}'])
def test_selected_ignores_an_invalid_manifest(folder, content):
    (folder / MANIFEST).write_bytes(content)
    assert engine_library.selected() is None


def test_build_names_the_missing_tool(monkeypatch):
    monkeypatch.setattr(engine_build, "find_program", lambda name, _: name != "cmake" or None)
    with pytest.raises(CommandFailed, match="cmake not found"):
        engine_build.check_prerequisites()


@pytest.mark.slow("processes")
def test_install_keeps_the_engine_if_the_library_fails_its_test(folder):
    before = select(folder)
    (not_patched,) = WHEEL_FOLDER.glob("*/_libwasmtime.*")
    with pytest.raises(CommandFailed, match="akshi_engine_version"):
        engine_build.install(not_patched)
    assert engine_library.read_manifest() == before
    assert {path.name for path in folder.iterdir()} == {MANIFEST, before.path.name}


@pytest.fixture
def vulnerable(monkeypatch):
    monkeypatch.setattr(advisories, "installed_engine", lambda: EngineVersion("51.0.0", True))


@pytest.mark.usefixtures("vulnerable")
def test_fixable_flaw_is_a_warning_for_a_release_and_a_failure_for_a_node(tmp_path, capsys):
    check = ["advisories", "check", "--home", str(tmp_path)]
    assert main([*check, "--shipped"]) == 0
    printed = capsys.readouterr()
    assert printed.out.startswith("warn")
    assert "if you run agents that you do not trust" in printed.out
    assert "advisories build-engine" in printed.err
    assert main(check) == 5
    assert "advisories build-engine" in capsys.readouterr().err


@pytest.mark.usefixtures("vulnerable")
def test_flaw_that_the_build_does_not_fix_stays_a_failure(tmp_path):
    unfixed = record(events=[{"introduced": "0"}, {"fixed": "51.0.99"}])
    own = tmp_path / "advisories.json"
    catalog = {"as_of": "2026-12-20", "source": "a test", "assessments": {}, "vulns": [unfixed]}
    own.write_text(json.dumps(catalog))
    findings = advisories.advisory_findings(own, warn_if_fixable=True)
    failed = [finding["what"] for finding in findings if not finding["ok"]]
    assert failed == ["advisories", "advisory TEST-0001"]
