"""`agents new` and `agents build` report a missing tool or bad input in one actionable line."""

import json
import os
import sys
import tomllib
from pathlib import Path

import pytest

from akshi_mesh.authoring import build
from akshi_mesh.authoring import build as building
from akshi_mesh.authoring.build import (
    LANGUAGES,
    MANIFEST,
    BuildFailed,
    ToolMissing,
    begin,
    open_project,
)
from akshi_mesh.config.load import load_config
from akshi_mesh.errors import UsageError
from akshi_mesh.program.main import main
from identity.trust import Capability

pytestmark = pytest.mark.slow("processes")

INSTALLS = {
    "python": "pip install componentize-py==",
    "js": "npm install componentize-qjs@",
    "c": "pip install ziglang==",
    "rust": "https://rustup.rs",
}


@pytest.fixture
def bare(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Simulate a machine without any build tools."""
    monkeypatch.setenv("PATH", str(tmp_path))


@pytest.mark.usefixtures("bare")
@pytest.mark.parametrize("language", LANGUAGES)
def test_missing_tool_has_an_install_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], language: str
) -> None:
    project = begin("counter", language, tmp_path / "new")
    assert main(["agents", "build", str(project.directory)]) == 2
    error, hint = capsys.readouterr().err.splitlines()
    assert error.endswith("is not installed on this machine")
    assert INSTALLS[language] in hint
    assert not project.output.exists()


def test_each_language_has_a_recipe() -> None:
    assert set(building._RECIPES) == set(LANGUAGES)


def tool(path: Path, script: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!{sys.executable}\n{script}")
    path.chmod(0o700)


def test_failed_build_shows_the_error_and_keeps_the_old_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    project = begin("counter", "python", tmp_path / "new")
    project.output.write_bytes(b"the last good one")
    tool(tmp_path / "bin" / "componentize-py", "print('line 1: \\x1b[2J what')\nexit(3)")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    assert main(["agents", "build", str(project.directory)]) == 5
    err = capsys.readouterr().err
    assert "componentize-py: line 1:" in err
    assert "\x1b" not in err
    assert "exit code 3" in err
    assert project.output.read_bytes() == b"the last good one"


def test_build_does_not_write_through_symlink_in_project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    project, mine = begin("counter", "python", tmp_path / "new"), tmp_path / "mine"
    mine.write_text("my notes")
    project.output.with_name(f".{project.output.name}.new").symlink_to(mine)
    monkeypatch.setattr(build, "build", lambda _: b"built")
    main(["agents", "build", str(project.directory)])
    assert (mine.read_text(), project.output.read_text()) == ("my notes", "built")


@pytest.mark.parametrize(("start", "directory"), [("", "garage"), ("garage", "."), ("garage", "")])
def test_project_tool_is_found_from_any_folder(tmp_path, monkeypatch, start, directory):
    project = begin("garage", "js", tmp_path / "garage")
    script = "open('component.wasm', 'wb').write(b'built')"
    tool(project.directory / "node_modules/.bin/componentize-qjs", script)
    tool(tmp_path / "bin/node", "")
    monkeypatch.chdir(tmp_path / start)
    monkeypatch.setenv("PATH", os.path.relpath(tmp_path / "bin"))
    assert build.build(open_project(Path(directory))) == b"built"


def test_too_large_component_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    project = begin("counter", "python", tmp_path / "new")
    script = "open('component.wasm', 'wb').write(bytes(33 << 20))"
    tool(tmp_path / "bin" / "componentize-py", script)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    with pytest.raises(BuildFailed, match="over the limit of"):
        building.build(project)


def test_build_tool_is_killed_on_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(build, "BUILD_S_MAX", 0.2)
    with pytest.raises(BuildFailed, match="timed out"):
        build.run((sys.executable, "-c", "import time; time.sleep(30)"), tmp_path)


def test_project_tool_takes_precedence_over_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    wanted = build.Tool(("some-tool",), "pip install some-tool")
    with pytest.raises(ToolMissing):
        wanted.find(tmp_path)
    tool(tmp_path / "bin" / "some-tool", "")
    assert wanted.find(tmp_path) == str(tmp_path / "bin" / "some-tool")
    tool(tmp_path / "node_modules" / ".bin" / "some-tool", "")
    assert wanted.find(tmp_path) == str(tmp_path / "node_modules" / ".bin" / "some-tool")


def test_rustc_without_wasi_target_suggests_adding_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    libraries = tmp_path / "lib"
    libraries.mkdir()
    tool(tmp_path / "cargo", "")
    tool(tmp_path / "rustc", f"print({str(libraries)!r})")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ToolMissing) as missing:
        build.rust(tmp_path)
    assert missing.value.hint == "rustup target add wasm32-wasip1"
    (libraries / "libstd-0.rlib").touch()
    assert build.rust(tmp_path) == (str(tmp_path / "cargo"), str(tmp_path / "rustc"))


def test_wasi_target_is_looked_up_in_the_projects_toolchain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """rustup selects a toolchain by the rust-toolchain.toml of the working directory."""
    project = tmp_path / "project"
    (project / "lib").mkdir(parents=True)
    (project / "lib/libstd-0.rlib").touch()
    tool(tmp_path / "cargo", "")
    tool(tmp_path / "rustc", "import os; print(os.path.abspath('lib'))")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert build.rust(project) == (str(tmp_path / "cargo"), str(tmp_path / "rustc"))


ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("language", LANGUAGES)
def test_new_project_can_be_opened(tmp_path: Path, language: str) -> None:
    project = begin("word-count.2", language, tmp_path / "deep" / "agent")
    assert open_project(project.directory) == project
    for path in (project.language.main, "README.md", "runtime.toml", ".gitignore", MANIFEST):
        assert (project.directory / path).is_file(), path
    for file in project.directory.rglob("*"):
        if file.is_file():
            assert "@NAME@" not in file.read_text(), file
    wit = (project.directory / "wit" / "akshi.wit").read_text()
    assert wit == (ROOT / "sandbox" / "wit" / "akshi.wit").read_text()


@pytest.mark.parametrize("language", LANGUAGES)
def test_new_project_has_a_short_readme(tmp_path: Path, language: str) -> None:
    directory = begin("counter", language, tmp_path).directory
    lines = (directory / "README.md").read_text().splitlines()
    assert lines[0] == "# counter"
    assert len(lines) <= 22


@pytest.mark.parametrize("language", LANGUAGES)
def test_new_project_grants_only_the_journal(tmp_path: Path, language: str) -> None:
    project = begin("counter", language, tmp_path)
    project.output.touch()
    config = load_config(tmp_path / "runtime.toml", home=tmp_path)
    [agent] = config.agents
    assert agent.capabilities == {Capability.JOURNAL}
    assert agent.wasm_path == str(project.output)
    assert agent.memory_mb == project.language.memory_mb


@pytest.mark.parametrize(
    "name", ["", ".", "..", "../x", "a/b", "-rf", ".hidden", "a b", "ä", "a\nb", "x" * 65, "a\0b"]
)
def test_new_project_rejects_invalid_agent_name(tmp_path: Path, name: str) -> None:
    with pytest.raises(UsageError, match="agent name"):
        begin(name, "python", tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_new_project_rejects_unknown_language(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="expected one of"):
        begin("counter", "cobol", tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_new_project_does_not_overwrite_existing_path(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("precious")
    with pytest.raises(UsageError, match="already exists"):
        begin("counter", "python", tmp_path)
    with pytest.raises(UsageError, match="already exists"):
        begin("counter", "python", tmp_path / "mine")
    assert [file.name for file in tmp_path.iterdir()] == ["mine"]
    assert (tmp_path / "mine").read_text() == "precious"


def test_new_project_does_not_follow_symlink(tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(UsageError, match="already exists"):
        begin("counter", "python", tmp_path / "link")
    assert not list((tmp_path / "elsewhere").iterdir())


def test_new_project_may_use_an_empty_directory(tmp_path: Path) -> None:
    assert begin("counter", "python", tmp_path).directory == tmp_path


@pytest.mark.parametrize(
    ("manifest", "why"),
    [
        ("name =", "line 1: not toml"),
        ('name = "a"', "expected exactly two keys"),
        ('name = "a"\nlang = "python"\nrun = "rm"', "expected exactly two keys"),
        ('name = 7\nlang = "python"', "expected exactly two keys"),
        ('name = "../a"\nlang = "python"', "is not a valid agent name"),
        ('name = "a"\nlang = "cobol"', "expected one of"),
        ("# " + "x" * 5_000, "larger than 4096 bytes"),
    ],
)
def test_invalid_manifest_is_refused(tmp_path: Path, manifest: str, why: str) -> None:
    (tmp_path / MANIFEST).write_text(manifest)
    with pytest.raises(UsageError, match=why):
        open_project(tmp_path)


def test_open_project_rejects_directory_without_manifest(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="no agent project") as refused:
        open_project(tmp_path)
    assert refused.value.hint.startswith("akshi-node agents new")


def test_install_hints_match_pinned_tool_versions() -> None:
    pinned = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]["agents"]
    chain = (build.COMPONENTIZE_PY, build.ZIG, build.WASM_TOOLS)
    assert {tool.install for tool in chain} == {f"pip install {line}" for line in pinned}
    template = ROOT / "sandbox" / "sdk" / "templates" / "js" / "package.json"
    package = json.loads(template.read_text())
    assert f"Node.js {package['engines']['node'].removeprefix('>=')} or later" in build.NODE.install
    [(name, version)] = package["devDependencies"].items()
    assert build.COMPONENTIZE_QJS.install == f"npm install {name}@{version}"
    manifest = tomllib.loads((ROOT / "sandbox/sdk/templates/rust/Cargo.toml").read_text())
    assert f"Rust {manifest['package']['rust-version']} or later" in build.CARGO.install
