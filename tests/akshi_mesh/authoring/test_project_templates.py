"""Each language's template is created, tested, built, inspected and run on a real node.

This needs each language's toolchain (`make agents`). A test is skipped if its tools are missing,
unless AKSHI_TOOLCHAINS is set, in which case it fails.
"""

import hashlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from akshi_mesh.authoring import build
from akshi_mesh.authoring.build import LANGUAGES, ToolMissing
from akshi_mesh.features.agents import operations as agents
from tests import cached_compilers, forks
from tests.promises import world
from tests.testnet.pair import wait_until

pytestmark = pytest.mark.slow("extended", first=True)

ROOT = Path(__file__).parents[3]
AKSHI = (sys.executable, "-I", "-m", "akshi_mesh")
NAME = "counter"
WAIT_S = 600.0  # compiling takes 10 s, but has the lowest priority
NEEDS: dict[str, tuple[build.Tool, ...]] = {
    "python": (build.COMPONENTIZE_PY,),
    "js": (build.NODE, build.COMPONENTIZE_QJS),
    "c": (build.ZIG, build.WASM_TOOLS),
    "rust": (build.CARGO, build.RUSTC),
}
TESTS = {
    "python": ("python", "-m", "unittest"),
    "js": ("node", "--test"),
    "c": ("make", "test", "CC=python-zig cc"),
    "rust": ("cargo", "test", "--offline"),
}
SIZE_MAX = {"python": 20 << 20, "js": 2 << 20, "c": 16 << 10, "rust": 128 << 10}
# An interpreter imports the whole interface; a linker drops unused imports.
IMPORTS_ONLY_WHAT_IT_CALLS = {"c", "rust"}
BUILDS_THE_SAME_TWICE = {"c", "rust"}
SLOW = {"c", "python"}  # the first build compiles a whole C library or interpreter


@dataclass(frozen=True, slots=True)
class Built:
    language: str
    directory: Path
    said: dict[str, Any]

    @property
    def component(self) -> Path:
        return self.directory / f"{NAME}.wasm"


def akshi(*typed: object) -> str:
    command = (*AKSHI, *map(str, typed))
    done = forks.run(command, timeout=WAIT_S)
    assert done.returncode == 0, f"{typed}\n{done.stdout}{done.stderr}"
    return done.stdout


def require(language: str) -> None:
    try:
        for tool in NEEDS[language]:
            tool.find(ROOT)
        if language == "rust":
            build.rust(ROOT)
    except ToolMissing as missing:
        why = f"{missing}: {missing.hint}"
        if os.environ.get("AKSHI_TOOLCHAINS"):
            pytest.fail(why)
        pytest.skip(why)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(language, marks=pytest.mark.job("extended") if language in SLOW else ())
        for language in sorted(LANGUAGES)
    ],
)
def built(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Built]:
    with pytest.MonkeyPatch.context() as monkeypatch:
        cached_compilers.use_tools(monkeypatch, tmp_path_factory.mktemp("bin"))
        require(request.param)
        directory = tmp_path_factory.mktemp(request.param) / "project"
        akshi("agents", "new", NAME, "--lang", request.param, "--dir", directory)
        said = json.loads(akshi("agents", "build", directory, "--json"))
        yield Built(request.param, directory, said)


def own_test(language: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run the agent's own test as its README describes."""
    return subprocess.run(
        TESTS[language],
        cwd=directory,
        capture_output=True,
        text=True,
        check=False,
        timeout=WAIT_S,
    )


def test_template_passes_its_own_test_without_a_node(built: Built, tmp_path: Path) -> None:
    here = tmp_path / "copy"
    shutil.copytree(built.directory, here, ignore=shutil.ignore_patterns("*.wasm"))
    done = own_test(built.language, here)
    assert done.returncode == 0, done.stdout + done.stderr
    # The template's test must also fail when the agent's output changes.
    main = here / LANGUAGES[built.language].main
    main.write_text(main.read_text().replace("noted as", "kept as", 1))
    shutil.rmtree(here / "__pycache__", ignore_errors=True)
    assert own_test(built.language, here).returncode != 0


def test_build_reports_the_built_file(built: Built) -> None:
    assert built.said["size_bytes"] == built.component.stat().st_size <= SIZE_MAX[built.language]
    assert built.said["foreign"] == []
    assert "journal" in built.said["capabilities"]
    if built.language in IMPORTS_ONLY_WHAT_IT_CALLS:
        named = {name for name in built.said["imports"] if not name.startswith("task.")}
        assert named == {"journal.append"}


def test_inspect_accepts_built_template_with_its_config(built: Built) -> None:
    config = built.directory / "runtime.toml"
    # Compiling Python's 19 MB takes 15 s, and a test below does that on a real node.
    quick = ("--quick",) if built.language == "python" else ()
    said = json.loads(akshi("agents", "inspect", built.component, *quick, "-c", config, "--json"))
    assert said["accepted"] is (None if quick else True)
    assert said["cid"] == built.said["cid"]
    granted = {function["function"] for function in said["functions"] if function["granted"]}
    assert {name for name in granted if not name.startswith("task.")} <= {
        "journal.append",
        "journal.read",
        "journal.search",
        "journal.find",
    }


@pytest.mark.job("night")
def test_build_is_reproducible_for_c_and_rust(built: Built, tmp_path: Path) -> None:
    assert built.said["sha256"] == hashlib.sha256(built.component.read_bytes()).hexdigest()
    if built.language not in BUILDS_THE_SAME_TWICE:
        # The interpreter snapshot contains addresses and seeds from the build, as the guide
        # explains.
        return
    other = tmp_path / "another" / "place"
    shutil.copytree(built.directory, other, ignore=shutil.ignore_patterns("*.wasm"))
    again = json.loads(akshi("agents", "build", other, "--json"))
    assert again["sha256"] == built.said["sha256"]


def test_built_template_answers_task_on_real_node(built: Built) -> None:
    begun = (built.directory / "runtime.toml").read_text()
    begun = begun.replace(f'"{NAME}.wasm"', f'"{built.component}"')
    mute = begun.replace(f'name = "{NAME}"', 'name = "mute"').replace("= true", "= false")
    with world.directory() as directory:
        node = world.node(directory, "host", begun + mute)
        if built.language == "js":  # the test of `inspect` compiles it in the same jail
            cached_compilers.precompile(built.component, node.home)
        with world.running(node):
            wait_until(lambda: are_ready(node), WAIT_S, "agents that are ready")
            said = node.must("task", "send", f"self/{NAME}", 'to be or "not" ü').out
            assert said.startswith("5 words, noted as ")
            assert 'to be or "not" ü' in node.must("journal", "read", NAME).out
            said = node.must("task", "send", "self/mute", "to be").out
            assert said.strip() == "2 words, not noted: capability-denied"


def are_ready(node: world.Node) -> bool:
    return {agent["state"] for agent in node.process.client.call(agents.list_)} == {"ready"}
