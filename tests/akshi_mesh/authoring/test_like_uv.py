"""Each project gives the same libraries with `uv run` and in tier 2, or the node says why not.

The index has version 1.0 of each library while a project is locked, and gains 2.0 afterwards.
"""

import re
import shutil
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
import trio

from akshi_mesh.authoring.runner import import_failure, install_code
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.errors import UsageError
from akshi_mesh.process.home import Home
from tests.akshi_mesh.features.agents.project_files import write
from tests.package_indexes import serving_index, use_indexes
from tests.uv_projects import AGENT, locked_here, project, script, uv

pytestmark = pytest.mark.slow("extended")

MANUAL = Path(__file__).parents[3] / "docs/spec/python-agents.md"
P = "pyproject.toml"
WINDOWS = "py3-none-win_amd64"
WORKSPACE = "[tool.uv.workspace]\nmembers = ['a*']\n"
OVERRIDE = "[tool.uv]\noverride-dependencies = ['base==1.0']"
CONSTRAINT = "[tool.uv]\nconstraint-dependencies = ['plain<2']\n"
CUTOFF = "exclude-newer = '2021-06-01'\n"
SCOPED = "[tool.uv]\noverride-dependencies = [{{package = {{{}}}, dependencies = ['{}']}}]"
IN_PICKY = SCOPED.format("name = 'Picky', version = '1.0'", "base>=1")
CONFLICTS = """[dependency-groups]
old = ['picky']
new = ['base>=1']
[tool.uv]
conflicts = [[{group = 'old'}, {group = 'new'}]]
"""
DEV = "[dependency-groups]\ndev = ['linter']"


@dataclass(frozen=True)
class Case:
    """A project in the folder `app`. `edits` are written after `lock` has run.

    `expected` is uv's result, or None if uv fails. If the node's result differs, `difference` is
    the row of the manual's table, and the node's notes or error must match `says`.
    """

    files: dict
    expected: str | None
    lock: str = ""
    edits: dict = field(default_factory=dict)
    run: str = "run agent.py"
    says: str = ""
    difference: str = ""


CASES = {
    "no lock": Case({P: project("plain")}, "plain 2.0"),
    "uv.lock": Case({P: project("plain", "other; os_name == 'nt'")}, "plain 1.0", "lock"),
    "script lock": Case({"agent.py": script("plain")}, "plain 1.0", "lock --script agent.py"),
    "workspace": Case({P: project("plain"), f"../{P}": WORKSPACE}, "plain 1.0", "lock"),
    "workspace with a root project": Case(
        {P: project("plain"), f"../{P}": project("other", name="root", more=WORKSPACE)},
        "plain 1.0",
        "lock",
    ),
    "named pylock": Case(
        {"requirements.txt": "plain"},
        "plain 1.0",
        "pip compile requirements.txt -o pylock.prod.toml",
        run="venv; pip sync --python .venv pylock.prod.toml; run --python .venv agent.py",
    ),
    "constraint": Case({P: project("plain", more=CONSTRAINT)}, "plain 1.0"),
    "constraint of a script": Case({"agent.py": script("plain", more=CONSTRAINT)}, "plain 1.0"),
    "constraint of a workspace": Case(
        {P: project("plain"), f"../{P}": CONSTRAINT + WORKSPACE}, "plain 1.0"
    ),
    "exclude-newer": Case(
        {P: project("plain", more="[tool.uv]\nexclude-newer = '2021-06-01'")}, "plain 1.0"
    ),
    "exclude-newer in uv.toml": Case(
        {P: project("plain"), "uv.toml": "exclude-newer = '2021-06-01T00:00:00Z'"}, "plain 1.0"
    ),
    "override": Case({P: project("picky", "base>=1", more=OVERRIDE)}, "base 1.0, picky 1.0"),
    "locked override": Case(
        {P: project("picky", "base>=1", more=OVERRIDE)}, "base 1.0, picky 1.0", "lock"
    ),
    "scoped override": Case({P: project("picky", more=IN_PICKY)}, "base 2.0, picky 1.0"),
    "scoped override for another version": Case(
        {P: project("picky", more=IN_PICKY.replace("1.0", "7.0"))}, "base 0.5, picky 1.0"
    ),
    "scoped override for the project": Case(
        {P: project("base<1", "plain", more=SCOPED.format("name = 'app'", "base>=1"))},
        "base 2.0, plain 2.0",
        says="ignored.*for the project itself.*uv lock",
        difference="Other resolver settings",
    ),
    "locked scoped override": Case(
        {P: project("picky", more=IN_PICKY)}, "base 1.0, picky 1.0", "lock"
    ),
    "locked scoped override of a script": Case(
        {"agent.py": script("picky", more=IN_PICKY)},
        "base 1.0, picky 1.0",
        "lock --script agent.py",
    ),
    "changed scoped override": Case(
        {P: project("picky", more=IN_PICKY)},
        "base 2.0, picky 1.0",
        "lock",
        {P: project("picky", more=IN_PICKY.replace(">=1", ">=2"))},
        says="out of date",
    ),
    "removed scoped override": Case(
        {P: project("picky", more=IN_PICKY)},
        "base 0.5, picky 1.0",
        "lock",
        {P: project("picky")},
        says="out of date",
    ),
    "uv.toml hides exclude-newer": Case(
        {P: project("plain", more=f"[tool.uv]\n{CUTOFF}"), "uv.toml": ""}, "plain 2.0"
    ),
    "uv.toml hides exclude-newer from the lock": Case(
        {P: project("plain", more=f"[tool.uv]\n{CUTOFF}"), "uv.toml": "link-mode = 'copy'"},
        "plain 1.0",
        "lock",
    ),
    "uv.toml does not hide a constraint": Case(
        {P: project("plain", more=CONSTRAINT), "uv.toml": ""}, "plain 1.0"
    ),
    "constraint in uv.toml": Case(
        {P: project("plain"), "uv.toml": CONSTRAINT.removeprefix("[tool.uv]")}, "plain 2.0"
    ),
    "uv.toml above the project": Case({P: project("plain"), "../uv.toml": CUTOFF}, "plain 1.0"),
    "uv.toml above a project with settings": Case(
        {P: project("plain", more="[tool.uv]\npackage = false"), "../uv.toml": CUTOFF}, "plain 2.0"
    ),
    "uv.toml beside a script": Case({"agent.py": script("plain"), "uv.toml": CUTOFF}, "plain 1.0"),
    "constraint beside a script": Case(
        {"agent.py": script("plain"), P: project(more=CONSTRAINT)}, "plain 2.0"
    ),
    "conflicts": Case({P: project("base", more=CONFLICTS)}, "base 1.0", "lock"),
    "added dependency": Case(
        {P: project("plain")},
        "other 2.0, plain 1.0",
        "lock",
        {P: project("plain", "other")},
        says="uv.lock is out of date.*uv lock",
    ),
    "removed dependency": Case(
        {P: project("plain", "other")}, "plain 1.0", "lock", {P: project("plain")}, says="of date"
    ),
    "raised requirement": Case(
        {"agent.py": script("plain", "other")},
        "other 1.0, plain 2.0",
        "lock --script agent.py",
        {"agent.py": script("plain>1", "other")},
        says="plain 2.0 instead of 1.0",
    ),
    "unknown extra": Case({P: project("plain[fsat]")}, "plain 2.0", says="plain.* extra.*fsat"),
    "extra index in pip.conf": Case(
        {"requirements.txt": "--extra-index-url EXTRA\nplain"},
        "plain 2.0",
        run="run --with-requirements requirements.txt --index-strategy unsafe-best-match agent.py",
    ),
    "same version for another platform on an extra index": Case(
        {"requirements.txt": "other"},
        "other 2.0",
        run="run --with other --index EXTRA --index-strategy unsafe-best-match agent.py",
    ),
    "dev group": Case(
        {P: project("plain", more=DEV)},
        "linter 1.0, plain 1.0",
        "lock",
        says="dev.* not installed",
        difference="Dependency groups",
    ),
    "other setting": Case(
        {P: project("plain", more="[tool.uv]\nresolution = 'lowest'")},
        "plain 1.0",
        says="ignored.*resolution.*uv lock",
        difference="Other resolver settings",
    ),
    "header": Case(
        {"agent.py": script("plain", end="# /// ")},
        None,
        says="agent.py.* header is ignored.*space",
        difference="A script header that is not closed",
    ),
    "unknown index": Case(
        {P: project("plain", more="[[tool.uv.index]]\nurl = 'UNKNOWN'")},
        "plain 3.0",
        says="cannot choose its own package index.*PIP_EXTRA_INDEX_URL",
        difference="An index that pip does not use",
    ),
    "no wheel here": Case(
        {P: project("base>=1")},
        None,
        "lock --upgrade",
        says="base 3.0 has no wheel for this machine.*2.0",
        difference="A version without a wheel for this machine",
    ),
    "path": Case(
        {P: project("plain", more="[tool.uv.sources]\nplain.path = 'WHEEL'")},
        "plain 3.0",
        "lock",
        says="plain.*pip (wheel|download)",
        difference="A path, git or URL dependency",
    ),
}


def in_the_jail(agent, notes, monkeypatch):
    monkeypatch.setattr("akshi_mesh.presentation.diagnostics.note", notes.append)
    spec = replace(spec_of("a", "agent.py", {}), source=str(agent), tier=2)
    code = install_code(Home(agent.parents[2] / "home"), spec)
    return re.findall("RuntimeError: <<(.*)>>", trio.run(import_failure, spec, code))[-1]


def in_the_lock(agent, notes, _):
    return locked_here(agent, notes)


@pytest.fixture
def indexes(tmp_path):
    with (
        serving_index(tmp_path / "default") as default,
        serving_index(tmp_path / "extra") as extra,
        serving_index(tmp_path / "unknown") as unknown,
    ):
        for name in ("base", "linter", "other", "plain"):
            default.publish(name)
        default.publish("base", "0.5")
        default.publish("picky", needs=["base<1"])
        extra.publish("other", "2.0", tag=WINDOWS)
        unknown.publish("plain", "3.0")
        yield default, extra, unknown


@pytest.mark.parametrize(
    "through_node", [in_the_lock, pytest.param(in_the_jail, marks=pytest.mark.job("libraries"))]
)
@pytest.mark.parametrize("name", CASES)
def test_node_agrees_with_uv_run(name, through_node, indexes, tmp_path, monkeypatch):
    case = CASES[name]
    default, extra, unknown = indexes
    use_indexes(monkeypatch, default.url)
    if "extra index" in name:
        write(tmp_path, {"pip.conf": f"[global]\nextra-index-url = {extra.login_url}"})
        monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
        monkeypatch.delenv("PIP_EXTRA_INDEX_URL")
    if name == "no wheel here":
        default.publish("base", "3.0", tag=WINDOWS)

    def filled(text):
        text = text.replace("EXTRA", extra.url).replace("UNKNOWN", unknown.url)
        return text.replace("WHEEL", str(next(unknown.folder.iterdir())))

    ours = tmp_path / "ours/app"
    write(ours, {"agent.py": AGENT} | {file: filled(text) for file, text in case.files.items()})
    if case.lock:
        uv(ours, case.lock)
    write(ours, case.edits)
    for library in ("base", "linter", "other", "plain"):
        default.publish(library, "2.0")
    theirs = shutil.copytree(ours.parent, tmp_path / "theirs", ignore=lambda *_: [".uv-cache"])
    results = [uv(theirs / "app", step, check=False) for step in filled(case.run).split(";")]
    assert results[-1] == case.expected

    unknown.requests.clear()
    said = []
    try:
        result = through_node(ours / "agent.py", said, monkeypatch)
    except UsageError as refusal:
        result = "refused"
        said.append(f"{refusal} {refusal.hint}")
    assert (result != case.expected) == bool(case.difference), (result, said)
    assert re.search(case.says, " ".join(said))
    assert case.says or "extra index" in name or through_node is in_the_jail or not said
    assert not unknown.requests


def test_differences_are_exactly_the_manuals_table():
    section = MANUAL.read_text().partition("### Differences from `uv run`")[2].partition("\n#")[0]
    rows = re.findall(r"^\| ([^|]+) \|", section, re.MULTILINE)[2:]
    assert sorted(rows) == sorted({case.difference for case in CASES.values()} - {""})
