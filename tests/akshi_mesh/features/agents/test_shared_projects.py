"""Several agents that are files of one project."""

import random
import shutil
import tomllib
from dataclasses import replace

import pytest

from akshi_mesh.authoring.environments.source import source_files
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.authoring.watch import FileWatch
from akshi_mesh.features.agents.packages.contents import contents_of
from akshi_mesh.features.backups.packing import _code_files
from sandbox.runtimes.python.project import imported_names, uses_project
from sandbox.runtimes.python.source import read_source
from tests.akshi_mesh.features.agents.project_files import write
from tests.environments import publish, use_wheels
from tests.promises import world

AGENT = """\
import akshi
from shop import prices
def answer(task):
    return f"{__name__} {prices.of(task.text)}"
"""
PRICES = "import stone\ndef of(item):\n    return f'{item} {stone.VERSION}'\n"
CODE = {
    "quotes.py": AGENT,
    "orders.py": AGENT,
    "shop/__init__.py": "",
    "shop/prices.py": PRICES,
    "shop/page-templates/quote.html": "<p>",
    "pyproject.toml": "[project]\nname = 'shop'\nversion = '2.5'\ndependencies = ['stone']\n",
}
DATA = {"customers.csv": "Ada", "data/sales.csv": "7", "orders.tier2.lock": "", ".env": "A=1"}


@pytest.fixture
def project(tmp_path):
    return write(tmp_path / "project", CODE)


@pytest.fixture(scope="module")
def node():
    with world.directory() as folder:
        node = world.node(folder, "node")
        with world.running(node):
            yield node


def spec_in(tier, main, *granted):
    return replace(spec_of("a", str(main), {}), tier=tier, filesystem_allowed=granted)


def test_file_gets_the_projects_code_but_not_its_data(project):
    alone = read_source(project / "quotes.py").cid
    write(project, DATA)
    assert source_files(spec_in(2, project / "quotes.py")).keys() == CODE.keys()
    assert read_source(project / "quotes.py").cid == alone
    write(project, {"shop/prices.py": f"{PRICES}# changed"})
    assert read_source(project / "quotes.py").cid != alone


@pytest.mark.parametrize("include", [(), ("*",)])
def test_package_has_neither_the_projects_data_nor_its_index(project, include):
    index = "[[tool.uv.index]]\nurl = 'https://ada:hunter2@index.example'\n"
    write(project, {**DATA, "shop/.env": "A=1", "pyproject.toml": CODE["pyproject.toml"] + index})
    files = contents_of(spec_in(1, project / "quotes.py"), include).files
    left_out = set() if include else {"shop/page-templates/quote.html"}
    assert files.keys() == CODE.keys() - left_out
    assert files["pyproject.toml"] == b""


def test_granted_folder_in_a_package_stays_out(project):
    spec = spec_in(2, project / "quotes.py", str(project / "shop/page-templates"))
    assert CODE.keys() - source_files(spec).keys() == {"shop/page-templates/quote.html"}


@pytest.mark.parametrize(
    "text", ["import json, akshi", "import data", "import alone", "# import shop", "import shops"]
)
def test_file_that_imports_nothing_of_the_project_stays_alone(project, tmp_path, text):
    write(project, {"alone.py": text, "json.py": "", **DATA})
    apart = write(tmp_path / "apart", {"alone.py": text})
    assert list(source_files(spec_in(2, project / "alone.py"))) == ["alone.py"]
    assert read_source(project / "alone.py").cid == read_source(apart / "alone.py").cid


def test_file_outside_a_project_gets_no_neighbor(project):
    (project / "pyproject.toml").unlink()
    assert list(source_files(spec_in(2, project / "quotes.py"))) == ["quotes.py"]
    assert "def of(" not in read_source(project / "quotes.py").order.decode()


def test_any_text_gives_names():
    rng = random.Random(0)
    words = ["import", "from", " ", " ", "a", ".", ",", "as", "\n", "(", "#", "\0", "é", "/"]
    for _ in range(2_000):
        text = "".join(rng.choices(words, k=12))
        assert not any(set(name) & set(" ./,") for name in imported_names(text))


def test_watch_notices_a_module_of_the_project(project):
    watch = FileWatch([project / "quotes.py"])
    write(project, {"shop/prices.py": "# changed"})
    assert watch.has_changed()


@pytest.mark.parametrize("tier", [1, 2])
def test_backup_has_the_projects_code(project, tmp_path, tier):
    write(project, DATA)
    for name, file in _code_files(spec_in(tier, project / "quotes.py"), "restored/quotes.py"):
        if file.exists():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, tmp_path / name)
    restored = tmp_path / "restored"
    assert {str(path.relative_to(restored)) for path in restored.rglob("*.*")} == CODE.keys()
    assert uses_project(restored / "quotes.py")


@pytest.mark.job("extended")
@pytest.mark.parametrize("tier", ["1", "2"])
def test_two_agents_use_the_projects_code_and_libraries(node, project, tmp_path, monkeypatch, tier):
    publish(use_wheels(monkeypatch, tmp_path / "wheels"), "stone", "1.0")
    write(project, {"tests/test_prices.py": "import pytest"})
    if tier == "2":
        (project / "src").mkdir()
        (project / "shop").rename(project / "src/shop")
        assert "--tier 2" in node.type("agents", "add", f"{project}/quotes.py").err
    for name in ("quotes", "orders"):
        node.must("agents", "add", f"{project}/{name}.py", "--tier", tier, "--name", name + tier)
    for name in ("quotes", "orders"):
        assert node.ask(f"self/{name}{tier}", "tea")["text"] == f"{name} tea 1.0"
    assert "approve" not in node.must("status").out, "adding the second did not change the first"

    package = f"{tmp_path}/quotes.akshi"
    node.must("agents", "pack", f"quotes{tier}", "--out", package)
    node.must("agents", "add", package, "--tier", tier, "--name", f"packed{tier}")
    assert node.ask(f"self/packed{tier}", "tea")["text"] == "quotes tea 1.0"
    agents = tomllib.loads((node.home / "runtime.toml").read_text())["agents"]
    assert agents[-1]["version"] == "2.5"
    for name in ("quotes", "orders", "packed"):
        node.must("agents", "remove", name + tier, "--yes")


@pytest.mark.slow("processes")
def test_two_programs_share_a_directory_unless_their_commands_are_equal(node, tmp_path):
    program = "import common\nprint(common.WORD, '{}', input())\n"
    files = {f"{name}.py": program.format(name) for name in ("buy", "sell")}
    folder = write(tmp_path / "trade", {**files, "common.py": "WORD = 'we'", "pyproject.toml": ""})
    for name in ("buy", "sell"):
        node.must("agents", "add", f"{folder}/{name}.py", "--tier", "2")
    for name in ("buy", "sell"):
        assert node.ask(f"self/{name}", "tea")["text"] == f"we {name} tea"
    again = node.type("agents", "add", f"{folder}/sell.py", "--tier", "2", "--name", "again")
    assert "already configured as agent sell" in again.err
