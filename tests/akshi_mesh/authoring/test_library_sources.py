"""A library that names its index comes from that index only, although a namesake is newer."""

import re
import shutil
import subprocess
import sys
import time
from dataclasses import replace

import pytest
import trio
from uv import find_uv_bin

from akshi_mesh.authoring.environments.install import install
from akshi_mesh.authoring.environments.lock import Lock, LockedLibrary, lock_path
from akshi_mesh.authoring.environments.resolve import is_lock_stale, update_lock
from akshi_mesh.authoring.libraries import (
    LOCK,
    install_libraries,
    make_environment,
    requirements_of,
)
from akshi_mesh.authoring.package_index import IndexUnreachable, NoWheel
from akshi_mesh.authoring.runner import install_code
from akshi_mesh.authoring.sources import without_index_check
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.running import lock_origins
from akshi_mesh.features.node.operations import status
from akshi_mesh.process.home import Home
from sandbox.pacing.backoff import Backoff
from tests.akshi_mesh.features.agents.project_files import write
from tests.package_indexes import PASSWORD, QUOTED_PASSWORD, serving_index, use_indexes
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

CODE = "import corp\ndef answer(task): return corp.ORIGIN\n"
PROJECT = "[project]\nname = 'p'\nversion = '1'\ndependencies = ['corp']\n"
UV = """[tool.uv.sources]
corp = {index = 'ours'}
[[tool.uv.index]]
name = 'ours'
url = 'URL'
explicit = true
"""
POETRY = "[[tool.poetry.source]]\nname = 'ours'\nurl = 'URL'\npriority = 'explicit'\n"
PIPFILE = "packages.corp.index = 'ours'\n[[source]]\nname = 'ours'\nurl = 'URL'\n"
HEADER = "".join(f"# {line}\n" for line in ["dependencies = ['corp']", *UV.splitlines()])
PROJECTS = {
    "script": {"agent.py": f"# /// script\n{HEADER}# ///\n{CODE}"},
    "uv": {"pyproject.toml": PROJECT + UV},
    "poetry": {"pyproject.toml": "[tool.poetry.dependencies]\ncorp.source = 'ours'\n" + POETRY},
    "plain": {"pyproject.toml": PROJECT},
}


@pytest.fixture
def public(tmp_path):
    with serving_index(tmp_path / "public") as index:
        index.namesake = index.publish("corp", "99.0")
        yield index


@pytest.fixture(autouse=True)
def private(tmp_path, public, monkeypatch):
    with serving_index(tmp_path / "private", PASSWORD) as index:
        index.corp = index.publish("corp")
        use_indexes(monkeypatch, public.url, index.login_url)
        yield index


@pytest.fixture
def project(tmp_path, private):
    def write_project(files, url=private.url):
        files = {"agent.py": CODE} | (PROJECTS[files] if isinstance(files, str) else files)
        texts = {name: text.replace("URL", url) for name, text in files.items()}
        return write(tmp_path / "project", texts) / "agent.py"

    return write_project


def in_tier_2(agent):
    spec = replace(spec_of("a", "agent.py", {}), source=str(agent), tier=2)
    return install_code(Home(agent.parents[1] / "home"), spec).environment


def in_tier_1(agent):
    install_libraries(agent)
    return agent.parent


def as_program(agent):
    make_environment(agent.parent, requirements_of(agent))
    return agent.parent


def origin(folder):
    (module,) = folder.rglob("corp.py")
    return module.read_text().split("'")[-2]


def notes(capsys):
    return " ".join(capsys.readouterr().err.split())


def hashes(lock):
    return {digest for library in lock.libraries for digest in library.hashes}


@pytest.mark.parametrize(
    ("installer", "kind"), [(in_tier_2, "script"), (in_tier_1, "poetry"), (as_program, "uv")]
)
@pytest.mark.job("stories")
def test_library_comes_only_from_the_index_that_it_names(project, public, capsys, installer, kind):
    assert origin(installer(project(kind))) == "private"
    assert not public.was_asked_for("corp")
    assert "several" not in notes(capsys)


@pytest.mark.parametrize(
    "source",
    [
        "{index = 'ours'}",
        "{index = 'ours', marker = 'sys_platform == \"linux\"'}",
        "{index = 'ours', extra = 'gpu'}",
    ],
)
def test_lock_has_the_wheels_that_uv_chooses(project, public, private, source):
    public.publish("corp", "1.0")
    public.publish("plain")
    text = PROJECT.replace("'corp'", "'corp', 'plain'") + "optional-dependencies.gpu = ['corp']\n"
    files = {"pyproject.toml": text + UV.replace("{index = 'ours'}", source)}
    agent = project(files, private.login_url)
    options = f"--universal --generate-hashes --no-build --no-cache --python {sys.executable}"
    argv = [find_uv_bin(), "pip", "compile", "pyproject.toml", *options.split(), "-i", public.url]
    words = subprocess.check_output(argv, cwd=agent.parent, text=True).split()
    expected = {word.partition(":")[2] for word in words if word.startswith("--hash=")}
    assert hashes(update_lock(project(files))) == expected


def test_source_applies_to_a_dependency_of_a_library(project, public, private):
    wrapper = public.publish("wrapper", needs=["corp"])
    text = PROJECT.replace("corp", "wrapper") + "[dependency-groups]\ndev = ['corp']\n" + UV
    assert hashes(update_lock(project({"pyproject.toml": text}))) == {wrapper, private.corp}


def test_source_can_name_the_default_index(project, public, private, monkeypatch):
    other = private.publish("other")
    use_indexes(monkeypatch, private.login_url, public.url)
    agent = project({"pyproject.toml": PROJECT.replace("'corp'", "'corp', 'other'") + UV})
    assert hashes(update_lock(agent)) == {private.corp, other}


@pytest.mark.parametrize("no_index", ["0", "1"])
def test_source_can_name_a_folder_of_wheels(project, public, private, monkeypatch, no_index):
    use_indexes(monkeypatch, public.url)
    monkeypatch.setenv("PIP_FIND_LINKS", f"{public.folder} {private.folder}")
    monkeypatch.setenv("PIP_NO_INDEX", no_index)
    agent = project({"pyproject.toml": f"{PROJECT}{UV}format = 'flat'"}, str(private.folder))
    assert origin(in_tier_2(agent)) == "private"


@pytest.mark.job("stories")
def test_index_in_pips_file_is_accepted_and_its_password_stays_private(
    project, public, private, tmp_path, monkeypatch
):
    (tmp_path / "pip.conf").write_text(f"[global]\nextra-index-url = {private.login_url}/\n")
    monkeypatch.delenv("PIP_EXTRA_INDEX_URL")
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    agent = project("uv", private.url.replace("//", "//me:${TOKEN}@"))
    assert hashes(update_lock(agent)) == {private.corp}
    assert private.host not in lock_path(agent).read_text()


@pytest.mark.parametrize(
    ("installer", "direct"), [(in_tier_2, "corp"), (in_tier_2, "wrapper"), (in_tier_1, "wrapper")]
)
@pytest.mark.job("stories")
def test_index_that_only_the_project_names_gets_no_request(
    project, public, private, monkeypatch, installer, direct
):
    public.publish("wrapper", needs=["corp"])
    use_indexes(monkeypatch, public.url)
    agent = project({"pyproject.toml": PROJECT.replace("corp", direct) + UV}, private.login_url)
    with pytest.raises(UsageError, match="cannot choose its own package index") as refusal:
        installer(agent)
    assert QUOTED_PASSWORD not in str(refusal.value)
    assert not private.requests


@pytest.mark.parametrize("installer", [in_tier_2, in_tier_1])
def test_expired_token_of_the_named_index_is_an_error(project, public, private, installer):
    private.password = "renewed"
    agent = project("uv")
    with pytest.raises((IndexUnreachable, UsageError), match=r"corp.* denied access") as refusal:
        installer(agent)
    assert QUOTED_PASSWORD not in str(refusal.value)
    assert not public.was_asked_for("corp")
    assert not list(agent.parent.glob("*.lock"))


def test_locked_library_is_not_fetched_elsewhere_when_its_token_has_expired(
    project, public, private
):
    agent = project("uv")
    update_lock(agent)
    shutil.copytree(private.folder, public.folder, dirs_exist_ok=True)
    private.password = "renewed"
    with pytest.raises(IndexUnreachable, match=r"corp.* denied access"):
        in_tier_2(agent)


@pytest.mark.parametrize("installer", [in_tier_2, as_program])
def test_expired_token_of_another_index_gets_a_note(project, private, capsys, installer):
    private.password = "renewed"
    assert origin(installer(project("plain"))) == "public"
    said = notes(capsys)
    assert f"{private.host} denied access (401)" in said
    assert QUOTED_PASSWORD not in said


@pytest.mark.parametrize("installer", [in_tier_2, in_tier_1])
def test_library_on_several_indexes_gets_a_note_whose_remedy_works(project, capsys, installer):
    assert origin(installer(project("plain"))) == "public"
    assert "corp is on several package indexes" in notes(capsys)
    assert origin(installer(project("uv"))) == "private"
    assert "several" not in notes(capsys)


def test_failed_comparison_of_indexes_is_only_a_note(project, capsys, monkeypatch):
    monkeypatch.setattr("akshi_mesh.authoring.environments.survey._SURVEY", "raise SystemExit(1)")
    assert origin(in_tier_2(project("plain"))) == "public"
    assert "could not query the package indexes" in notes(capsys)


def old_locks(agent, version, digest):
    """Write both tiers' locks as 0.10 did, which ignored sources."""
    pin = f"corp=={version} --hash=sha256:{digest}"
    made_for_1 = "dfa6f5f847f02e93eb713c9b400f9c9a3000d7f2fe442a4be3be6d05ac8fb91c"
    made_for_2 = "220f442ab40d17a7d0be8f8b37e25962525dace1e0e4aa3dbe824dad689a1d1c"
    lock = Lock((LockedLibrary.parse(pin),), made_for=made_for_2)
    lock_path(agent).write_text(str(lock))
    agent.with_name(LOCK).write_text(f"# locks requirements.txt {made_for_1}\n{pin}\n")
    assert not is_lock_stale(agent)
    return lock


@pytest.mark.parametrize(("installer", "version"), [(in_tier_2, "1.0"), (in_tier_1, "99.0")])
@pytest.mark.job("stories")
def test_old_lock_with_a_namesake_is_refused(project, public, installer, version):
    agent = project("uv")
    old_locks(agent, version, public.publish("corp", version))
    with pytest.raises(UsageError, match=f"corp {version}.*namesake"):
        installer(agent)
    assert not public.was_asked_for("corp")


async def started_origins(agent, tier, events):
    """Return the check of a starting node whose only agent is `a`."""
    spec = replace(spec_of("a", "agent.py", {}), source=str(agent), tier=tier)
    origins = lock_origins.LockOrigins(
        {"a": spec},
        hold=lambda name: events.append("held"),
        release=lambda name: events.append("released"),
        stop=lambda name, why, hint: events.append(why),
    )
    await origins.hold_unchecked()
    return origins


@pytest.mark.parametrize("tier", [1, 2])
async def test_node_stops_an_agent_with_a_namesake_once_the_index_answers(
    project, public, private, monkeypatch, tier
):
    agent = project("uv")
    old_locks(agent, "1.0", public.publish("corp", "1.0"))
    monkeypatch.setattr(lock_origins, "RETRY", Backoff(0.1, 0.1))
    events = []
    origins = await started_origins(agent, tier, events)
    private.password = "renewed"
    async with trio.open_nursery() as nursery:
        await nursery.start(origins.run)
        while not (warnings := list(origins.warnings())):
            await trio.sleep(0.05)
        assert "is unknown" in warnings[0]
        assert events == ["held"]
        private.password = PASSWORD
    _, why = events
    assert ("namesake" in why, list(origins.warnings())) == (True, [])


@pytest.mark.parametrize("tier", [1, 2])
async def test_node_holds_an_agent_only_until_its_old_lock_has_passed_once(project, private, tier):
    agent = project("uv")
    old_locks(agent, "1.0", private.corp)
    events = []
    for _ in range(2):
        await (await started_origins(agent, tier, events)).run()
    assert events == ["held", "released"]


@pytest.mark.parametrize("tier", [1, 2])
def test_service_without_the_index_does_not_run_an_agent_with_an_old_lock(project, private, tier):
    agent = project("uv", url=f"{private.url}/unknown-to-pip")
    with without_index_check():
        old_locks(agent, "1.0", private.corp)
    with world.directory() as directory:
        node = world.node(directory, "host")
        with node.process.config.open("a") as config:
            config.write(f'[[agents]]\nname = "a"\nsource = "{agent}"\ntier = {tier}\n')
        with world.running(node):
            (shown,) = node.must("agents", "show", "a", "--json").objects
            assert (shown["state"], shown["why"]) == ("stopped", lock_origins.UNCHECKED)
            while "PIP_EXTRA_INDEX_URL" not in "".join(
                node.process.client.call(status)["warnings"]
            ):
                time.sleep(0.05)


def test_old_lock_with_the_right_wheel_keeps_its_content_id(project, private):
    agent = project("uv")
    lock = old_locks(agent, "1.0", private.corp)
    text = agent.with_name(LOCK).read_text()
    assert origin(in_tier_1(agent)) == "private"
    assert agent.with_name(LOCK).read_text() == text
    assert update_lock(agent).digest == lock.digest
    private.password = "renewed"  # the check is not repeated
    assert update_lock(agent).digest == lock.digest


# A node that receives a package has only the lock, with the hashes from the sender's index.


@pytest.fixture
def received(private):
    return Lock((LockedLibrary("corp", "1.0", "", (private.corp,)),))


@pytest.mark.job("stories")
def test_receiver_skips_a_namesake_with_the_same_version(received, public, private, tmp_path):
    private.lists_hashes = False
    public.publish("corp", tag=f"py3{sys.version_info.minor}-none-any")  # pip prefers this tag
    install(received, tmp_path / "environment")
    assert origin(tmp_path / "environment") == "private"


def test_receiver_with_an_expired_token_may_retry(received, public, private, tmp_path):
    public.publish("corp")
    private.password = "renewed"
    with pytest.raises(IndexUnreachable, match=r"corp.* denied access"):
        install(received, tmp_path / "environment")


def test_receiver_without_the_index_is_not_advised_to_use_the_namesake(
    received, public, tmp_path, monkeypatch
):
    use_indexes(monkeypatch, public.url)
    with pytest.raises(NoWheel, match=r"corp 1\.0") as refusal:
        install(received, tmp_path / "environment")
    assert not re.search(r"\b99\b", refusal.value.hint)  # a port may contain these digits
    assert "private index" in refusal.value.hint


@pytest.mark.parametrize(
    ("installer", "files"),
    [
        (as_program, {"requirements.txt": "corp\n", "pyproject.toml": UV}),
        (in_tier_2, {"requirements.txt": "corp\n", **PROJECTS["poetry"]}),
        (in_tier_2, {"requirements.txt": "corp\n", "Pipfile": PIPFILE}),
        (in_tier_2, {"requirements.txt": "corp\n", "pyproject.toml": PROJECT + UV}),
        (
            in_tier_2,
            {
                "requirements.txt": "corp\n",
                "agent.py": f"# /// script\n{HEADER.partition(chr(10))[2]}# ///\n{CODE}",
            },
        ),
    ],
)
def test_source_applies_to_a_library_that_another_file_lists(project, public, installer, files):
    assert origin(installer(project(files))) == "private"
    assert not public.was_asked_for("corp")


@pytest.mark.parametrize("installer", [in_tier_2, as_program])
def test_unknown_source_beside_requirements_txt_is_refused(project, installer):
    files = {"requirements.txt": "corp\n", "pyproject.toml": PROJECT + UV}
    with pytest.raises(UsageError, match="cannot choose its own package index"):
        installer(project(files, "https://wheels.example/simple"))


@pytest.mark.parametrize("text", ["not toml", "tool.uv.index = 3\ntool.uv.sources.corp = 4\n"])
def test_malformed_pyproject_beside_requirements_txt_is_ignored(project, text):
    found = requirements_of(project({"requirements.txt": "corp\n", "pyproject.toml": text}))
    assert ([library.name for library in found.wanted], found.sources) == (["corp"], [])
