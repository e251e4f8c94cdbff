"""Programs that use a language's standard library and ordinary compiler run as agents.

These tests need the tools of `make agents`. Without them a test is skipped, or fails if
AKSHI_TOOLCHAINS is set.
"""

import os
import re
import subprocess
from pathlib import Path

import pytest

from akshi_mesh.authoring import build
from akshi_mesh.authoring.build import ToolMissing
from sandbox.worker.guest import WasmEngine
from tests import cached_compilers
from tests.sandbox.worker.in_process import Node, answer

pytestmark = pytest.mark.slow("extended")

ROOT = Path(__file__).parents[3]
HOWTO = ROOT / "docs" / "howto" / "agents.md"

JAVASCRIPT = """
import { agent } from "./sdk/akshi.js";
export const run = agent((task) => {
  console.error("reading", task.text.length, "bytes");
  return `${task.text.toUpperCase()} ${Math.random()} ${Date.now()}`;
});
"""
RUST_WITH_SDK = """
#[path = "sdk/akshi.rs"]
mod akshi;
fn main() {
    println!("{}", akshi::journal::append("task", "tea").unwrap());
}
"""


@pytest.fixture(autouse=True)
def _tools(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    cached_compilers.use_tools(monkeypatch, tmp_path)


@pytest.fixture(scope="module")
def engine() -> WasmEngine:
    return WasmEngine()


def example(language: str) -> str:
    """Return the how-to guide's first example in this language."""
    found = re.search(rf"^```{language}\n(.*?)^```", HOWTO.read_text(), re.M | re.S)
    assert found is not None
    return found[1]


def compile_program(language: str, text: str, folder: Path) -> bytes:
    source, program = folder / f"clerk.{language}", folder / "clerk.wasm"
    source.write_text(text)
    if language == "c":
        command = [build.ZIG.find(ROOT), "cc", "-std=c23", "-target", "wasm32-wasi", "-Os"]
    else:
        _, rustc = build.rust(ROOT)
        command = [rustc, "--edition=2024", "--target", build.RUST_TARGET, "-Copt-level=s"]
    done = subprocess.run(
        [*command, str(source), "-o", str(program)],
        capture_output=True,
        text=True,
        check=False,
        timeout=600,
    )
    assert done.returncode == 0, done.stderr
    return program.read_bytes()


def skip_or_fail(missing: ToolMissing) -> None:
    why = f"{missing}: {missing.hint}"
    if os.environ.get("AKSHI_TOOLCHAINS"):
        pytest.fail(why)
    pytest.skip(why)


@pytest.mark.parametrize("language", ["rust", pytest.param("c", marks=pytest.mark.job("extended"))])
def test_howto_example_compiles_and_runs_as_an_agent(
    engine: WasmEngine, language: str, tmp_path: Path
) -> None:
    try:
        wasm = compile_program(language, example(language), tmp_path)
    except ToolMissing as missing:
        skip_or_fail(missing)
    node = Node()
    assert answer(engine, engine.compile(wasm), "to be\nor not", node) == "TO BE\nOR NOT"
    assert node.calls == [("task.log", "warning", "reading 12 bytes")]


def test_rust_program_calls_the_host_through_the_sdk(engine: WasmEngine, tmp_path: Path) -> None:
    project = build.begin("clerk", "rust", tmp_path / "clerk")
    try:
        wasm = compile_program("rust", RUST_WITH_SDK, project.directory)
    except ToolMissing as missing:
        skip_or_fail(missing)
    node = Node({"journal.append": '{"id": "7"}'})
    assert answer(engine, engine.compile(wasm), "", node) == "7"
    assert node.calls == [("journal.append", "task", "tea")]


def test_javascript_console_clock_and_random_use_host_calls(
    engine: WasmEngine, tmp_path: Path
) -> None:
    project = build.begin("clerk", "js", tmp_path / "clerk")
    (project.directory / "agent.js").write_text(JAVASCRIPT)
    try:
        code = cached_compilers.machine_code(build.build(project))
    except ToolMissing as missing:
        skip_or_fail(missing)
    said = set()
    for luck in ("0123456789abcdef", "fedcba9876543210", "0123456789abcdef"):
        node = Node({"task.random": luck + luck[::-1], "task.now": "1766500000123"})
        text, number, clock = answer(engine, code, "tea", node).split()
        assert (text, clock) == ("TEA", "1766500000123")
        assert 0 <= float(number) < 1
        assert node.calls[0] == ("task.log", "error", "reading 3 bytes")
        said.add(number)
    assert len(said) == 2  # a replayed task gets the same random number
