"""A missing wheel never downgrades a library silently, and the printed remedy works."""

import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from akshi_mesh.authoring.environments.lock import lock_path
from akshi_mesh.authoring.environments.resolve import is_lock_stale, update_lock
from akshi_mesh.authoring.environments.store import CodeStore
from akshi_mesh.authoring.package_index import NoWheel
from akshi_mesh.errors import UsageError
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from tests.environments import agent_needing, publish, use_wheels
from tests.package_indexes import serving_index, use_indexes

pytestmark = pytest.mark.slow("extended")

BUILD = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """\
import pathlib, zipfile
def build_wheel(folder, *_, **__):
    pathlib.Path({built!r}).touch()
    with zipfile.ZipFile(f"{{folder}}/{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.write("{name}.py")
        about = "{name}-{version}.dist-info"
        wheel.writestr(f"{{about}}/METADATA", "Metadata-Version: 2.1\\nName: {name}\\nVersion: {version}")
        wheel.writestr(f"{{about}}/WHEEL", "Wheel-Version: 1.0\\nTag: py3-none-any")
        wheel.writestr(f"{{about}}/RECORD", "")
    return pathlib.Path(wheel.filename).name
"""  # noqa: E501


@pytest.fixture(autouse=True)
def index(tmp_path, monkeypatch):
    return use_wheels(monkeypatch, tmp_path / "index")


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "the user's agent"


def project(root, name, version="1.0"):
    """Write a project whose build creates the file `root / "built"`."""
    path = root / f"{name}-{version}"
    path.mkdir()
    about = f'[project]\nname = "{name}"\nversion = "{version}"\n'
    (path / "pyproject.toml").write_text(BUILD + about)
    backend = BACKEND.format(name=name, version=version, built=str(root / "built"))
    (path / "backend.py").write_text(backend)
    (path / f"{name}.py").write_text("ORIGIN = 'source'")
    return path


def publish_source(index, name, version="1.0"):
    path = project(index.parent, name, version)
    with tarfile.open(index / f"{path.name}.tar.gz", "w:gz") as archive:
        archive.add(path, path.name)


def own_wheel(agent, name, version="1.0", **options):
    (wheels := agent.with_suffix(".tier2.wheels")).mkdir(exist_ok=True)
    return publish(wheels, name, version, **options)


def refusal_of(agent, kind=UsageError):
    with pytest.raises(kind) as refusal:
        update_lock(agent)
    return refusal.value


def follow(hint):
    assert "outside the jail" in hint
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    command = re.search("`(.*)`", hint)[1]
    subprocess.run(["sh", "-c", command], env=os.environ | {"PATH": path}, check=True)


def installed(agent, tmp_path, module):
    """Install the agent's stored version, as a restored node does, and return a module's text."""
    store = CodeStore(Home(tmp_path / "home"))
    code = store.copy(AgentSpec(name="a", wasm_path="", source=str(agent), tier=2))
    agent.with_suffix(".tier2.wheels").rename(tmp_path / "gone")
    store.install(code)
    return next(code.environment.rglob(f"{module}.py")).read_text()


@pytest.fixture
def words(index):
    """Like num2words: only its old release works without a library that has no wheel."""
    publish(index, "words", "1.0")
    publish(index, "words", "2.0", needs=["options<3"])
    for version in ("1.0", "2.5", "3.0"):
        publish_source(index, "options", version)


@pytest.mark.usefixtures("words")
def test_forced_downgrade_is_refused_until_the_hint_is_followed(folder, tmp_path):
    agent = agent_needing(folder, "words")
    refusal = refusal_of(agent, NoWheel)
    assert "words 1.0 instead of 2.0" in str(refusal)
    assert not lock_path(agent).exists()
    assert not (tmp_path / "built").exists()
    follow(refusal.hint)
    assert update_lock(agent).versions == ["options 2.5", "words 2.0"]
    assert "source" in installed(agent, tmp_path, "options")


@pytest.mark.usefixtures("words")
def test_indirect_downgrade_names_every_missing_wheel(index, folder):
    publish(index, "words", "3.0", needs=["options<3", "colors"])
    publish_source(index, "colors")
    publish(index, "speech", needs=["words"])
    hint = refusal_of(agent_needing(folder, "speech"), NoWheel).hint
    assert all(pin in hint for pin in ("options==2.5", "colors==1.0", "words==1.0"))


@pytest.mark.usefixtures("words")
def test_old_version_is_accepted_if_pinned_or_locked_before(index, folder):
    assert update_lock(agent_needing(folder, "words==1.0")).versions == ["words 1.0"]
    assert update_lock(agent_needing(folder, "words")).versions == ["words 1.0"]


@pytest.mark.usefixtures("words")
def test_upper_bound_of_another_library_is_not_a_downgrade(index, folder):
    publish(index, "speech", needs=["words<2"])
    assert "words 1.0" in update_lock(agent_needing(folder, "speech", "words")).versions


@pytest.mark.usefixtures("words")
def test_downgrade_from_an_intermediate_release_is_refused(index, folder):
    publish(index, "words", "3.0")
    publish(index, "speech", needs=["words<3"])
    refusal = refusal_of(agent_needing(folder, "speech"), NoWheel)
    assert "words 1.0 instead of 2.0" in str(refusal)


def test_newest_release_without_a_wheel_gets_a_note(index, folder):
    for name in ("words", "other"):
        publish(index, name)
        publish_source(index, name, "2.0")
    notes = []
    agent = agent_needing(folder, "words", "other<2")
    assert update_lock(agent, notes.append).versions == ["other 1.0", "words 1.0"]
    (note,) = notes
    follow(note)
    assert update_lock(agent).versions == ["other 1.0", "words 2.0"]


def test_source_release_for_a_newer_python_gets_no_note(index, folder, monkeypatch):
    wheel = publish(index, "words")
    publish_source(index, "words", "2.0")
    (index / "words").mkdir()
    (index / "words/index.html").write_text(
        f'<a href="../{wheel.name}">{wheel.name}</a>'
        '<a href="../words-2.0.tar.gz" data-requires-python="&gt;=3.99">words-2.0.tar.gz</a>'
    )
    use_indexes(monkeypatch, index.as_uri())
    notes = []
    assert update_lock(agent_needing(folder, "words"), notes.append).versions == ["words 1.0"]
    assert notes == []


@pytest.mark.usefixtures("words")
def test_library_without_any_wheel_has_the_same_remedy(folder):
    agent = agent_needing(folder, "words>=2")
    follow(refusal_of(agent, NoWheel).hint)
    assert update_lock(agent).versions == ["options 2.5", "words 2.0"]


def test_path_dependency_is_built_by_the_user_and_never_stale(folder, tmp_path):
    library = project(tmp_path, "shared")
    agent = agent_needing(folder, f"-e ../{library.name}")
    hint = refusal_of(agent, NoWheel).hint
    assert not (tmp_path / "built").exists()
    follow(hint)
    first = update_lock(agent)
    for output in ("__pycache__/a.pyc", "build/a.py", ".git/index", "env/pyvenv.cfg", "uv.lock"):
        (library / output).parent.mkdir(exist_ok=True)
        (library / output).touch()
    assert update_lock(agent) == first

    (library / "shared.py").write_text("ORIGIN = 'edited'")
    refusal = refusal_of(agent)
    assert f"older than {library / 'shared.py'}" in str(refusal)
    follow(refusal.hint)
    assert is_lock_stale(agent)
    assert update_lock(agent) != first
    library.rename(tmp_path / "elsewhere")  # as after a restore
    assert "under another name" in refusal_of(agent).hint
    agent_needing(folder, f"shared @ {library.as_uri()}")
    assert update_lock(agent).versions == ["shared 1.0"]
    assert "edited" in installed(agent, tmp_path, "shared")


def test_git_dependency_is_cloned_only_by_the_user(folder, tmp_path):
    library = project(tmp_path, "shared")
    git = "git -c user.name=a -c user.email=a@example.com"
    script = f"git init -q && git add . && {git} commit -qm a && git tag v1"
    subprocess.run(["sh", "-c", script], cwd=library, check=True)
    agent = agent_needing(folder, f"shared @ git+{library.as_uri()}@v1")
    follow(refusal_of(agent, NoWheel).hint)
    assert update_lock(agent).versions == ["shared 1.0"]


def test_wheel_of_another_commit_is_refused(folder):
    def needing(commit):
        return agent_needing(folder, f"shared @ git+https://example.invalid/shared@{commit * 40}")

    own_wheel(needing("a"), "shared")
    assert update_lock(needing("a")).versions == ["shared 1.0"]
    refusal = refusal_of(needing("b"))
    assert f"commit {'a' * 40}" in str(refusal)
    follow(refusal.hint.replace("pip wheel", "true"))
    own_wheel(needing("b"), "shared")  # the same bytes
    assert update_lock(needing("b")).versions == ["shared 1.0"]


GIT_URL = "https://example.invalid/shared"
GIT_LOCKS = {
    "poetry.lock": f"""[[package]]
name = "shared"
version = "1.0"
source = {{type = "git", url = "{GIT_URL}", reference = "main", resolved_reference = "COMMIT"}}
""",
    "Pipfile.lock": f'{{"default": {{"shared": {{"git": "{GIT_URL}", "ref": "COMMIT"}}}}}}',
    "pylock.toml": f"""lock-version = "1.0"
created-by = "test"
[[packages]]
name = "shared"
vcs = {{type = "git", url = "{GIT_URL}", commit-id = "COMMIT"}}
""",
}


@pytest.mark.parametrize("file", GIT_LOCKS)
def test_wheel_of_another_commit_than_the_projects_lock_is_refused(folder, file):
    def locking(commit):
        folder.mkdir(exist_ok=True)
        agent = folder / "agent.py"
        agent.write_text("def answer(task): ...\n")
        (folder / "requirements.txt").write_text(f"shared @ git+{GIT_URL}@main#subdirectory=lib\n")
        (folder / file).write_text(GIT_LOCKS[file].replace("COMMIT", commit * 40))
        return agent

    own_wheel(locking("a"), "shared")
    assert update_lock(locking("a")).versions == ["shared 1.0"]
    refusal = refusal_of(locking("b"))
    assert f"commit {'a' * 40}" in str(refusal)
    assert f"{GIT_URL}@{'b' * 40}#subdirectory=lib" in refusal.hint


def test_no_index_is_asked_for_an_own_wheel(folder, tmp_path, monkeypatch):
    with serving_index(tmp_path / "public") as public:
        use_indexes(monkeypatch, public.url)
        public.publish("speech", needs=["words"])
        public.publish("words", "9.0")
        agent = agent_needing(folder, "speech", "shared @ https://me:secret@example.invalid/a.zip")
        assert "secret" not in refusal_of(agent, NoWheel).hint
        own_wheel(agent, "shared")
        own_wheel(agent, "words", code="ORIGIN = 'own'")
        assert update_lock(agent).versions == ["shared 1.0", "speech 1.0", "words 1.0"]
        assert "own" in installed(agent, tmp_path, "words")
        assert not public.was_asked_for("words")
        assert not public.was_asked_for("shared")


def test_own_wheel_must_have_the_version_of_the_projects_lock(folder):
    agent = agent_needing(folder)
    (folder / "pyproject.toml").write_text("project.dependencies = ['words']")
    (folder / "poetry.lock").write_text(
        f"[[package]]\nname='words'\nversion='2.0'\nfiles=[{{hash='sha256:{'a' * 64}'}}]"
    )
    old = own_wheel(agent, "words")
    assert "words==2.0" in refusal_of(agent).hint
    own_wheel(agent, "words", "2.0")
    assert "both words" in str(refusal_of(agent))
    old.unlink()
    (locked,) = update_lock(agent).libraries
    assert "a" * 64 not in locked.hashes


def test_pip_follows_no_link_in_the_wheels_folder(folder, tmp_path):
    wheel = own_wheel(agent_needing(folder, "words"), "words")
    with serving_index(tmp_path / "other") as other:
        preferred = "words-1.0-1-py3-none-any.whl"  # it has a build number
        (other.folder / preferred).write_bytes(wheel.read_bytes())
        (wheel.parent / "index.html").write_text(f'<a href="http://{other.host}/{preferred}">a</a>')
        update_lock(folder)
        store = CodeStore(Home(tmp_path / "home"))
        store.install(store.copy(AgentSpec(name="a", wasm_path="", source=str(folder), tier=2)))
        assert not other.requests


def test_symlink_to_a_wheel_or_to_the_wheels_folder_is_refused(folder, index):
    agent = agent_needing(folder, "words")
    outside = publish(index, "words", "2.0")
    wheels = agent.with_suffix(".tier2.wheels")
    wheels.symlink_to(index)
    assert f"{wheels} is a symlink" in str(refusal_of(agent))
    wheels.unlink()
    own_wheel(agent, "words")
    (wheels / outside.name).symlink_to(outside)
    assert f"{outside.name} is a symlink" in str(refusal_of(agent))


def test_own_wheel_can_require_another_by_url(folder, index, tmp_path):
    publish(index, "plain")
    with serving_index(tmp_path / "other") as other:
        inner = f"inner[more] @ http://{other.host}/inner.zip"
        agent = agent_needing(folder, "outer")
        own_wheel(agent, "outer", needs=[inner, "absent; sys_platform == 'none' and extra == 'a'"])
        assert "NAME @ URL" in refusal_of(agent).hint
        own_wheel(agent, "inner", needs=["plain; extra == 'more'"])
        assert update_lock(agent).versions == ["inner 1.0", "outer 1.0", "plain 1.0"]
        assert not other.requests
