"""Each capability's how-to works: the test writes its files, runs its commands and checks the
output.
"""

import os
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path

import pytest

from akshi_mesh.program.main import main
from identity.trust import Capability
from sandbox.runtimes.native.program import probe
from tests.howto.elision import Elision
from tests.howto.model import model
from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for

pytestmark = pytest.mark.slow(first=True)

HOWTOS = ROOT / "docs" / "howto"
CAPABILITIES = ROOT / "docs" / "reference" / "capabilities"
PAGES = {
    capability.value: Page.read(CAPABILITIES / f"{capability.value}.md")
    for capability in Capability
}
NATIVE = "native"
DONE = PAGES | {
    "questions": Page.read(HOWTOS / "agents.md", "Ask a question and remember the conversation"),
    NATIVE: Page.read(HOWTOS / "libraries.md", "Run an existing program"),
}
DONE["labels"] = Page.read(ROOT / "examples" / "prompt_injection" / "README.md")
MODEL_PORT = "11434"


@pytest.fixture(scope="module")
def ports() -> Iterator[Mapping[str, str]]:
    """Yield a free port for each port in the pages. One of them serves a model."""
    with ExitStack() as stack:
        ports, keepers = ports_for(DONE.values())
        for keeper in keepers:
            stack.enter_context(keeper)
        stack.enter_context(model(int(ports[MODEL_PORT])))
        yield ports


@pytest.mark.parametrize("name", sorted(DONE))
def test_capability_howto_works_as_written(
    name: str, ports: Mapping[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    if name == NATIVE and (found := probe()).level != "full":
        pytest.skip(f"no tier 2 here: {found.why}")
    page = DONE[name]
    # The paths of `tmp_path` are too long for a Unix socket.
    with tempfile.TemporaryDirectory(prefix="akshi") as short:
        directory = Path(short).resolve()
        directory.chmod(0o755)  # MCP servers run as the user `nobody`
        monkeypatch.chdir(directory)
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        monkeypatch.setenv("PYTHONUNBUFFERED", "1")
        monkeypatch.setenv("PATH", os.pathsep.join([str(ROOT / ".venv/bin"), os.environ["PATH"]]))
        assert main(["init"]) == 0
        bench = Workbench(page, directory, ports)
        try:
            for step in page.steps:
                bench.do(step)
        finally:
            bench.close()


@pytest.mark.parametrize("name", sorted(PAGES))
def test_capability_howtos_share_one_structure(name: str) -> None:
    """Each has the same sections in order, a minimal complete configuration, an agent of 40 lines
    or fewer, and a refusal with its audit log line.
    """
    page = PAGES[name]
    granted = {on for agent in page.config["agents"] for on in agent.get("capabilities", ())}
    assert granted == {name}
    assert len(page.agent.splitlines()) <= 40
    parts = [
        "Configure",
        "Write the agent",
        "Try it",
        "What is refused",
        "Limits",
    ]
    at = [page.text.index(f"\n## {part}\n") for part in parts]
    assert at == sorted(at)
    refusal = page.text[at[-2] : at[-1]]
    assert "akshi-node audit tail" in refusal


def test_the_overview_links_to_every_capability() -> None:
    overview = (HOWTOS / "agents.md").read_text(encoding="utf-8")
    assert [name for name in PAGES if f"/capabilities/{name}.md)" not in overview] == []


def test_elision_rejects_output_that_differs_from_page() -> None:
    elision = Elision()
    shown = ("2026-11-22 08:30:00  apr-3f0c9a1e5b7d2468  9b1c02de…  wasm … may", "…", "end 0.31 s")
    told = "2027-01-02 03:04:05  apr-{0}  {1}  wasm b40c may\n{2}end 12.5 s\n"
    assert not elision.fits(shown, told.format("00", "aa" * 8, ""))
    assert not elision.fits(shown, told.format("00" * 8, "aa" * 8, "x\n").replace("may", "may not"))
    assert not elision.fits(shown, told.format("00" * 8, "aa" * 8, "akshi-node: error: x\n"))
    assert elision.fits(shown, told.format("00" * 8, "aa" * 8, "x\ny\n"))
    assert (
        elision.typed("approve apr-3f0c9a1e5b7d2468 9b1c02de") == f"approve apr-{'00' * 8} aaaaaaaa"
    )
    # A different id than before.
    assert not elision.fits(shown, told.format("11" * 8, "aa" * 8, ""))
