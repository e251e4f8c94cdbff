"""A package has no git-ignored file."""

import random
import subprocess

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.features.agents.packages.contents import contents_of
from akshi_mesh.features.agents.packages.git_ignored import ignored_below, ignored_files
from akshi_mesh.features.agents.packages.needed_modules import needed_modules
from tests.akshi_mesh.features.agents.project_files import write

pytestmark = pytest.mark.slow("processes")
MAIN = "import akshi\nfrom shop import prices\n"
CODE = {"agent.py": MAIN, "shop/__init__.py": "", "shop/prices.py": "", "pyproject.toml": ""}
PRIVATE = {"local_secrets.py": "KEY = 1", "shop/local_keys.py": "KEY = 2"}


def git(folder, *arguments):
    subprocess.run(["git", *arguments], cwd=folder, check=True, capture_output=True)


def packed(source, *include):
    return contents_of(spec_of("a", str(source), {}), include)


@pytest.fixture
def project(tmp_path):
    return write(tmp_path / "project", {**CODE, **PRIVATE, ".gitignore": "local_*\n"})


@pytest.mark.parametrize("main", ["agent.py", "."])
@pytest.mark.parametrize("include", [(), ("*",), ("shop",)])
@pytest.mark.parametrize("is_repository", [True, False])
def test_ignored_modules_are_left_out_and_named(project, main, include, is_repository):
    if is_repository:
        git(project, "init")
    contents = packed(project / main, *include)
    assert contents.ignored == tuple(PRIVATE)
    assert contents.files.keys() | {"pyproject.toml"} == CODE.keys()


@pytest.mark.parametrize("rules", [".gitignore", ".git/info/exclude", "config/git/ignore"])
def test_rules_above_the_project_count(project, tmp_path, monkeypatch, rules):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    (project / ".gitignore").unlink()
    git(tmp_path, "init")
    write(tmp_path, {rules: "local_*\n"})
    assert packed(project).ignored == tuple(PRIVATE)


def test_project_that_a_repository_ignores_as_a_whole_keeps_its_own_rules(project, tmp_path):
    git(tmp_path, "init")
    write(tmp_path, {".gitignore": "project/\n"})
    assert packed(project).ignored == tuple(PRIVATE)


def test_tracked_file_main_file_and_libraries_are_packed(project):
    git(project, "init")
    git(project, "add", "--force", "local_secrets.py")
    write(project, {".gitignore": "local_*\nagent.py\nsite-packages\n", "site-packages/a.py": ""})
    contents = packed(project)
    assert contents.ignored == ("shop/local_keys.py",)
    assert {"agent.py", "local_secrets.py", "site-packages/a.py"} < contents.files.keys()


@pytest.mark.parametrize(
    ("file", "code", "needed"),
    [
        ("agent.py", f"{MAIN}import os, local_secrets as s", "local_secrets.py"),
        ("agent.py", f"{MAIN}def f():\n    from local_secrets import *", "local_secrets.py"),
        ("shop/prices.py", "from . import (\n    a,\n    local_keys,\n)", "shop/local_keys.py"),
        ("shop/__init__.py", "from .local_keys import KEY", "shop/local_keys.py"),
    ],
)
def test_import_of_an_ignored_module_fails_until_the_hint_is_followed(project, file, code, needed):
    write(project, {file: code})
    with pytest.raises(BadRequest, match=f"{file} imports {needed}") as refused:
        packed(project / "agent.py")
    contents = packed(project / "agent.py", refused.value.hint.partition("--include ")[2])
    assert contents.files.keys() & PRIVATE.keys() == {needed}


@pytest.mark.parametrize(
    ("file", "code"),
    [
        ("shop/prices.py", "try:\n    import local_secrets\nexcept ImportError:\n    pass"),
        ("orders.py", "import local_secrets"),
    ],
)
def test_optional_import_and_another_agents_import_need_nothing(project, file, code):
    write(project, {file: code})
    assert packed(project / "agent.py").ignored == tuple(PRIVATE)


@pytest.mark.parametrize("outer", ["local_keys.py", "project\n!local_keys.py"])
def test_without_git_the_files_of_rules_count(project, tmp_path, monkeypatch, outer):
    git(tmp_path, "init")
    write(tmp_path, {".gitignore": outer, "project/.gitignore": "/local_*"})
    monkeypatch.setenv("PATH", "")
    assert packed(project).ignored == tuple(PRIVATE)[: 1 if "!" in outer else 2]


def test_rules_are_read_as_git_reads_them(tmp_path):
    rng = random.Random(0)
    names = ["a.py", "b.py", "a/a.py", "a/b.py", "a/b/a.py", "b/a/b.py", "#.py"]
    globs = ["a", "b", "*", "**", "a.py", "*.py", "[^a].p?", "\\#.py", "#.py"]

    def rule():
        path = "/".join(rng.choices(globs, k=rng.choice([1, 1, 2, 3])))
        return rng.choice(["", "", "/", "!", "!/"]) + path + rng.choice(["", "", "/", " "])

    files = [f"{number}/{name}" for number in range(100) for name in names]
    write(tmp_path, dict.fromkeys(files, ""))
    for number in range(100):
        for folder in ("", "a/"):
            write(tmp_path, {f"{number}/{folder}.gitignore": "\n".join(rule() for _ in range(3))})
    git(tmp_path, "init")
    ignored = ignored_below(tmp_path, tmp_path, files)
    assert ignored == ignored_files(tmp_path, "main.py", files)
    assert 50 < len(ignored) < len(files) - 50


def test_broken_repository_packs_nothing(project):
    write(project, {".git": "gitdir: nowhere"})
    with pytest.raises(BadRequest, match="git-ignored"):
        packed(project)


def test_any_text_needs_only_files_of_the_project():
    rng = random.Random(0)
    words = ["import ", "from ", " ", "a", "b", ".", ",", "\n", "(", ")", "#", "\0", "try:", "/"]
    for _ in range(2_000):
        files = {name: "".join(rng.choices(words, k=12)).encode() for name in ("m.py", "a/b.py")}
        assert {"m.py"} <= needed_modules("m.py", files).keys() <= files.keys()
