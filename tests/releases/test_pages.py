"""The README, tutorials and guides of the previous release still work, with the same results.

If a page fails, restore what it uses. If users gain from the break, add its upgrade step to the
changelog, and the same edit as a patch; see pages.py.
"""

import os
import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from akshi_mesh.program.main import main
from identity.trust import Capability
from testnet.broker import find_nats_server
from tests import readme
from tests.akshi_mesh.features.mcp import official
from tests.brokers import needs_broker
from tests.environments import real_wheels, use_wheels
from tests.howto import databases_guide, mcp_guide, models_guide, orders_guide, tutorial
from tests.howto.elision import Elision
from tests.howto.model import model
from tests.howto.page import File, Page, Step
from tests.howto.workbench import workbench_for
from tests.postgres import needs_postgres
from tests.promises import world
from tests.releases import pages
from tests.releases.nodes import ROOT
from tests.releases.pages import ResultsWorkbench
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories import first_mesh

pytestmark = pytest.mark.slow("releases", first=True)

MODEL_PORT = "11434"
LONG = pytest.mark.job("releases_extended")
# These pages begin where the reader has run `init`.
AFTER_INIT = [
    *(
        pytest.param(f"docs/reference/capabilities/{capability.value}.md", marks=LONG)
        for capability in Capability
    ),
    pytest.param("docs/reference/approvals.md", marks=LONG),
    pytest.param("docs/howto/clients.md", marks=LONG),
    "docs/howto/python-agents.md",
    pytest.param("docs/howto/native-agents.md", marks=[LONG, needs_jail]),
    pytest.param("docs/howto/libraries.md", marks=[LONG, needs_jail]),
]
FROM_SCRATCH = [
    pytest.param("docs/howto/batches.md", marks=LONG),
    pytest.param("docs/howto/files.md", marks=LONG),
    pytest.param("docs/howto/first-agent.md", marks=LONG),
    pytest.param("docs/howto/journals.md", marks=LONG),
    pytest.param("docs/howto/record-queries.md", marks=LONG),
    pytest.param("docs/howto/records.md", marks=LONG),
    pytest.param("docs/howto/sites.md", marks=LONG),
    pytest.param("docs/howto/typed-agents.md", marks=LONG),
    pytest.param("docs/howto/fleet.md", marks=[LONG, needs_broker]),
    pytest.param("llms.txt", marks=[LONG, needs_jail]),
]


@pytest.fixture(scope="module")
def manual(tmp_path_factory):
    """The folder with the release's pages."""
    folder = tmp_path_factory.mktemp("manual")
    pages.unpack(folder)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ResultsWorkbench, "examples", folder / "examples")
        yield folder


def follow(page, monkeypatch, *, is_initialized=False, files=()):
    """Follow a page, with the model, the broker and the libraries that it expects."""
    with ExitStack() as stack:
        bench, directory, ports = stack.enter_context(
            workbench_for(page, monkeypatch, ResultsWorkbench)
        )
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        monkeypatch.setenv("PYTHONUNBUFFERED", "1")
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        if MODEL_PORT in ports:
            stack.enter_context(model(int(ports[MODEL_PORT])))
        if "$ nats-server" in page.text:
            monkeypatch.setenv("PATH", str(Path(find_nats_server()).parent), prepend=os.pathsep)
        if any("import numpy" in text for text in page.files.values()):
            use_wheels(monkeypatch, directory / "wheels", real_wheels())
        if is_initialized:
            assert main(["init"]) == 0
        for step in (*files, *page.steps):
            bench.do(step)


@pytest.mark.parametrize("path", AFTER_INIT)
def test_guide_for_an_existing_node(manual, path, monkeypatch):
    follow(Page.read(manual / path), monkeypatch, is_initialized=True)


@pytest.mark.parametrize("path", FROM_SCRATCH)
def test_guide_that_creates_its_nodes(manual, path, monkeypatch):
    service = manual / "examples/field_stations/alarm_service.py"
    files = [File(service.name, service.read_text())] if path.endswith("journals.md") else []
    follow(Page.read(manual / path), monkeypatch, files=files)


@LONG
@official.needs_servers
def test_mcp_guide(manual):
    with mcp_guide.followed((manual / "docs/howto/mcp.md").read_text(), ResultsWorkbench) as desk:
        text = f'call files_read_text_file {{"path": "{desk.project}/notes.txt"}}'
        done = world.typed(desk.laptop, "task", "send", "server/helper", text)
        assert "buy milk" in done.out, done


@LONG
def test_models_guide(manual, monkeypatch):
    page = Page.read(manual / "docs/howto/models.md")
    with models_guide.followed(page, monkeypatch, ResultsWorkbench) as (home, _):
        assert world.typed(home, "status").code == 0


@needs_postgres
@pytest.mark.job("services")
def test_databases_guide(manual, monkeypatch):
    guide = (manual / "docs/howto/databases.md").read_text()
    databases_guide.follow(guide.partition("\n## S3")[0], monkeypatch, ResultsWorkbench)


@needs_postgres
@pytest.mark.job("services")
def test_orders_guide(manual, monkeypatch):
    orders_guide.follow(Page.read(manual / "docs/howto/orders.md"), monkeypatch, ResultsWorkbench)


def test_tutorial_of_an_application(manual, monkeypatch):
    page = Page.read(manual / "docs/tutorial/first-app.md")
    with workbench_for(page, monkeypatch, ResultsWorkbench) as (bench, directory, _):
        (directory / "roof.jpg").write_bytes(tutorial.photo())
        tutorial.follow(bench, directory, page)


@LONG
def test_tutorial_of_a_mesh(manual):
    page = Page.read(manual / "docs/tutorial/first-mesh.md")
    first_mesh.follow(page, is_compared=lambda line: line.startswith("  | "))


def test_readme(manual):
    text = (manual / "README.md").read_text(encoding="utf-8")
    with world.directory() as directory:
        readme.assert_agent_example_works(directory, None, text=text)
        readme.assert_two_node_example_works(directory, None, text=text)
        readme.assert_testnet_example_works(directory, None, text=text)


@LONG
@needs_jail
def test_readme_with_a_library(manual, monkeypatch):
    text = (manual / "README.md").read_text(encoding="utf-8")
    with world.directory() as directory:
        use_wheels(monkeypatch, directory / "wheels", real_wheels())
        readme.assert_library_example_works(directory, None, text=text)


def test_each_patch_names_its_line_in_the_changelog():
    newest = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1]
    for patch in pages.PATCHES:
        named = re.match(r"Changelog: (.{20,})\n", patch.read_text(encoding="utf-8"))
        assert named, patch.name
        assert f"\n- {named[1]}" in newest, patch.name


@pytest.mark.parametrize(
    ("typed", "shown", "printed", "fits"),
    [
        ("task send a/b hi", ("akshi-node: note: old", "HI"), "HI", True),
        ("task send a/b hi", ("HI",), "hi", False),
        ("records list orders", ("17",), "17\n18", False),
        ("agents add a.py", ("added a",), "a is ready", True),
        ("task get 1", ("state  completed", "to  a/b"), "state  completed\nmore", True),
        ("task get 1", ("state  completed",), "state  failed", False),
    ],
)
def test_comparison_ignores_messages_but_not_results(typed, shown, printed, fits):
    results = pages.results_of(Step(f"akshi-node {typed}", shown))
    assert Elision().fits(results, printed) == fits
