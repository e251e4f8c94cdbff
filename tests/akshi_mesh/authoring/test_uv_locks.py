"""Following uv's lock runs nothing of the project, and changes an agent only if its inputs do."""

import datetime
import ipaddress
import random
import shutil
import ssl
import subprocess
import sys
import tomllib

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from packaging.markers import Marker

from akshi_mesh.authoring.environments.install import install
from akshi_mesh.authoring.environments.lock import Lock, LockedLibrary, lock_path, read_lock
from akshi_mesh.authoring.environments.resolve import is_lock_stale, update_lock
from akshi_mesh.authoring.environments.uv_export import export
from akshi_mesh.authoring.environments.uv_project import UvProject, UvSettings
from akshi_mesh.authoring.package_index import IndexUnreachable, NoWheel
from akshi_mesh.authoring.requirements import Requirements
from akshi_mesh.authoring.runner import requirement_files
from akshi_mesh.errors import UsageError
from tests.akshi_mesh.features.agents.project_files import write
from tests.environments import use_wheels
from tests.package_indexes import serving_index, use_indexes
from tests.uv_projects import AGENT, locked_here, project, script, uv

pytestmark = pytest.mark.slow("extended")

P = "pyproject.toml"
WINDOWS = "py3-none-win_amd64"
CONSTRAINT = "[tool.uv]\nconstraint-dependencies = ['plain<2']"
SOURCE = "[tool.uv.sources]\nplain.index = 'ours'\n"
# What release 0.10 wrote for a script that needs only `plain`.
MADE_BY_0_10 = "268514e973e945ab3267dcc78b6b644a90f97b77a68cde9fe2f57f34d2c49e7b"


@pytest.fixture(autouse=True)
def index(tmp_path, monkeypatch):
    with serving_index(tmp_path / "index") as served:
        served.publish("plain")
        use_indexes(monkeypatch, served.url)
        yield served


@pytest.fixture
def other(tmp_path):
    with serving_index(tmp_path / "other") as served:
        served.table = f"[[tool.uv.index]]\nname = 'ours'\nurl = '{served.url}'\nexplicit = true\n"
        yield served


@pytest.fixture
def agent(tmp_path):
    return write(tmp_path / "root/app", {"agent.py": AGENT}) / "agent.py"


@pytest.mark.parametrize("state", ["current", "outdated", "absent"])
def test_nothing_of_the_project_runs_and_its_index_gets_no_request(
    agent, index, other, tmp_path, state
):
    ran = tmp_path / "ran"
    code = f"import os; open({str(ran)!r}, 'w').close()\n"
    index.publish("base", files={"hook.pth": code})
    backend = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n"
    write(agent.parent, {P: project("base")})
    if state != "absent":
        uv(agent.parent, "lock")
        lock = agent.with_name("uv.lock")
        lock.write_text(lock.read_text().replace(index.host, other.host))
    needs = ["base", "plain"] if state == "outdated" else ["base"]
    files = {
        P: project(*needs, more=backend).replace("version = '1'", "dynamic = ['version']"),
        "backend.py": code,
        "uv.toml": f"[[index]]\nurl = '{other.url}'",
        ".python-version": "./.venv/bin/python",
        ".venv/pyvenv.cfg": "home = /usr/bin",
        ".venv/bin/python": f"#!/bin/sh\ntouch {ran}",
        ".venv/bin/python3": f"#!/bin/sh\ntouch {ran}",
    }
    write(agent.parent, files)
    index.requests.clear()
    notes = []
    lock = update_lock(agent, notes.append)
    assert bool(index.requests) == (state != "current")
    install(lock, tmp_path / "environment")
    assert list((tmp_path / "environment").rglob("hook.pth"))
    assert not ran.exists()
    assert not other.requests
    assert "://" not in lock_path(agent).read_text()
    assert any(f"{other.url}' is ignored" in note for note in notes)

    # The trap works: uv's own command falls into it.
    (agent.parent / ".python-version").unlink()
    uv(agent.parent, "lock", check=False)
    assert ran.exists()


@pytest.mark.parametrize("state", ["current", "outdated"])
@pytest.mark.parametrize(
    ("source", "location"),
    [
        ('editable = "../lib"', "/root/lib"),
        ('git = "https://me:pw@git.invalid/lib?rev=v1#' + "a" * 40 + '"', "git.invalid/lib@aaaa"),
    ],
)
def test_indirect_path_or_git_entry_is_never_fetched_by_name(agent, index, source, location, state):
    index.publish("base", needs=["plain"])
    write(agent.parent, {P: project("base")})
    uv(agent.parent, "lock")
    lock = agent.with_name("uv.lock")
    head = lock.read_text().partition('name = "plain"\nversion')[0]
    lock.write_text(f'{head}name = "plain"\nversion = "1.0"\nsource = {{ {source} }}\n')
    if state == "outdated":
        write(agent.parent, {P: project("base>0")})
    index.requests.clear()
    with pytest.raises(NoWheel, match="plain must be built") as refusal:
        update_lock(agent)
    assert location in refusal.value.hint
    assert "pw@" not in refusal.value.hint
    assert not index.requests


def test_dependency_that_becomes_a_path_does_not_keep_its_lock(agent):
    write(agent.parent, {P: project("plain")})
    update_lock(agent)
    write(agent.parent, {P: project("plain", more="[tool.uv.sources]\nplain.path = '../lib'")})
    with pytest.raises(NoWheel, match="plain must be built"):
        update_lock(agent)


def test_lock_of_0_10_stays_until_uvs_lock_changes(agent, index):
    agent.write_text(script("plain"))
    uv(agent.parent, "lock --script agent.py")
    old = Lock((LockedLibrary("plain", "2.0", "", (index.publish("plain", "2.0"),)),), ">=3.11")
    lock_path(agent).write_text(str(Lock(old.libraries, old.python, MADE_BY_0_10)))
    index.requests.clear()
    for _ in range(2):
        assert not is_lock_stale(agent)
        notes = []
        assert update_lock(agent, notes.append).digest == read_lock(agent).digest == old.digest
        assert "plain 2.0 instead of 1.0; to make them agree, delete agent.tier2.lock" in notes[0]
    assert not index.requests
    index.publish("plain", "3.0")
    uv(agent.parent, "lock --script agent.py --upgrade")
    assert is_lock_stale(agent)
    assert locked_here(agent, []) == "plain 3.0"


def test_new_setting_changes_only_the_pins_that_it_must(agent, index):
    index.publish("plain", "2.0")
    index.publish("base")
    write(agent.parent, {P: project("plain", "base")})
    assert locked_here(agent, []) == "base 1.0, plain 2.0"
    index.publish("base", "2.0")
    write(agent.parent, {P: project("plain", "base", more=CONSTRAINT)})
    assert locked_here(agent, []) == "base 1.0, plain 1.0"


def test_lock_is_current_although_uv_rewrites_its_requirements(agent, index):
    index.publish("base", needs=["linter"])
    index.publish("linter")
    listed = ["Plain >=0.5, <9.0; python_version > '3.9'", "base; platform_system == 'Windows'"]
    more = "optional-dependencies.x = ['linter']\n[tool.uv]\nexclude-newer = '2021-06-01'\n"
    write(agent.parent, {P: project(*listed, more=more + "constraint-dependencies = ['base<3']")})
    uv(agent.parent, "lock")
    index.requests.clear()
    notes = []
    assert locked_here(agent, notes) == "plain 1.0"
    assert read_lock(agent).versions == ["base 1.0", "linter 1.0", "plain 1.0"]
    assert notes == index.requests == []


def test_override_does_not_let_a_namesake_win(agent, index, other, monkeypatch):
    index.publish("plain", "9.0")
    private = other.publish("plain", "2.0")
    use_indexes(monkeypatch, index.url, other.url)
    more = f"[tool.uv]\noverride-dependencies = ['plain>1']\n{SOURCE}{other.table}"
    write(agent.parent, {P: project("plain<2", more=more)})
    assert update_lock(agent).libraries[0].hashes == (private,)
    assert not index.was_asked_for("plain")


def test_scoped_override_does_not_let_a_namesake_win(agent, index, other, monkeypatch):
    index.publish("plain", "9.0")
    index.publish("base", needs=["plain<2"])
    private = other.publish("plain", "2.0")
    use_indexes(monkeypatch, index.url, other.url)
    override = "{package = {name = 'base'}, dependencies = ['plain>1']}"
    more = f"[tool.uv]\noverride-dependencies = [{override}]\n{SOURCE}{other.table}"
    write(agent.parent, {P: project("base", more=more)})
    assert update_lock(agent).libraries[1].hashes == (private,)


def test_lock_with_an_override_by_url_is_current(agent, index, other):
    index.publish("base", needs=["plain"])
    other.publish("plain", "3.0")
    (wheel,) = other.folder.iterdir()
    more = f"[tool.uv]\noverride-dependencies = ['plain @ {wheel.as_uri()}']"
    write(agent.parent, {P: project("base", more=more)})
    uv(agent.parent, "lock")
    with pytest.raises(NoWheel, match="plain must be built"):
        update_lock(agent)
    shutil.copytree(other.folder, agent.with_name("agent.tier2.wheels"))
    notes = []
    assert locked_here(agent, notes) == "base 1.0, plain 3.0"
    assert notes == []


@pytest.mark.parametrize("is_own_source", [False, True])
def test_member_uses_the_index_of_its_workspace(agent, index, other, monkeypatch, is_own_source):
    private = other.publish("plain", "0.5")
    use_indexes(monkeypatch, index.url, other.url)
    root = "[tool.uv.workspace]\nmembers = ['app']\n" + other.table
    own, shared = (SOURCE, "") if is_own_source else ("", SOURCE)
    write(agent.parent, {P: project("plain", more=own), f"../{P}": root + shared})
    assert update_lock(agent).libraries[0].hashes == (private,)


def test_uv_lock_without_hashes_still_decides_the_versions(agent, index, monkeypatch):
    write(agent.parent, {P: project("plain")})
    uv(agent.parent, f"lock --no-index --find-links {index.folder}")
    index.publish("plain", "2.0")
    use_wheels(monkeypatch, index.folder)
    assert locked_here(agent, []) == "plain 1.0"


def test_other_machines_keep_a_version_that_has_no_wheel_here(agent, index):
    index.publish("plain", "2.0", tag=WINDOWS)
    write(agent.parent, {"requirements.txt": "plain"})
    assert locked_here(agent, []) == "plain 1.0"
    windows = {"sys_platform": "win32"}
    there = [lib for lib in read_lock(agent).libraries if Marker(lib.marker).evaluate(windows)]
    assert [library.version for library in there] == ["2.0"]


def test_version_that_an_extra_index_has_for_another_platform_installs(
    agent, other, index, tmp_path, monkeypatch
):
    other.publish("plain", tag=WINDOWS)
    use_indexes(monkeypatch, index.url, other.url)
    write(agent.parent, {"requirements.txt": "plain"})
    install(update_lock(agent), tmp_path / "environment")
    assert len(read_lock(agent).libraries[0].hashes) == 2


def test_index_with_md5_hashes_gets_a_hint_that_works(agent, index, tmp_path, monkeypatch):
    index.algorithm = "md5"
    write(agent.parent, {"requirements.txt": "plain"})
    with pytest.raises(UsageError, match=r"MD5.* plain 1\.0") as refusal:
        update_lock(agent)
    command = refusal.value.hint.split("`")[1].replace("~", str(tmp_path))
    subprocess.run([sys.executable, "-m", *command.split(), "plain"], check=True)
    use_wheels(monkeypatch, tmp_path / "wheels")
    assert locked_here(agent, []) == "plain 1.0"


def test_index_without_dates_is_named_as_the_cause(agent, index):
    index.lists_dates = False
    write(agent.parent, {P: project("plain", more="[tool.uv]\nexclude-newer = '2021-06-01'")})
    with pytest.raises(UsageError, match="lists no upload dates"):
        update_lock(agent)


def self_signed(path, *, is_ca):
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "index")])
    now = datetime.datetime.now(datetime.UTC)
    day = datetime.timedelta(days=1)
    address = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
        .add_extension(x509.SubjectAlternativeName([address]), critical=False)
        .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    path.write_bytes(certificate.public_bytes(pem))
    path.with_suffix(".key").write_bytes(private)
    return path, path.with_suffix(".key")


def test_self_signed_certificate_gets_a_hint_that_works(agent, index, tmp_path, monkeypatch):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*self_signed(tmp_path / "index.pem", is_ca=True))
    index.tls = context
    use_indexes(monkeypatch, index.url.replace("http", "https"))
    monkeypatch.setenv("PIP_CERT", str(tmp_path / "index.pem"))
    write(agent.parent, {"requirements.txt": "plain"})
    with pytest.raises(IndexUnreachable, match="CA:FALSE"):
        update_lock(agent)
    context.load_cert_chain(*self_signed(tmp_path / "index.pem", is_ca=False))
    assert locked_here(agent, []) == "plain 1.0"


def test_files_that_can_hold_credentials_count_as_requirement_files(agent):
    names = {"agent.py.lock", "pylock.prod.toml", "uv.toml"}
    write(agent.parent, dict.fromkeys(names, ""))
    assert names <= {path.name for path in requirement_files(agent.parent)}


def test_any_settings_or_lock_give_a_value(agent):
    write(agent.parent, {P: project("plain")})
    uv(agent.parent, "lock")
    text = agent.with_name("uv.lock").read_text()
    shutil.rmtree(agent.parent)  # so that only our own reader runs, and not uv
    rng = random.Random(0)
    values = [1, True, "", "-x", "a @ b", "a===;", [], {}, [1], ["a<2", "("], [{"url": 1}], [[]]]
    for package in ({"name": "a"}, {"name": 'a"'}, {"name": "a", "version": 1}, {}, "a"):
        values += ([{"package": package, "dependencies": listed}] for listed in (["a"], [1], 1))
    keys = ["index", "exclude-newer", "constraint-dependencies", "override-dependencies", "x"]
    for _ in range(300):
        settings = UvSettings.parse({key: rng.choice(values) for key in rng.sample(keys, 3)})
        lock = place = tomllib.loads(text)
        while True:
            key = rng.choice(list(place) if isinstance(place, dict) else range(len(place)))
            if not isinstance(place[key], (dict, list)) or rng.random() < 0.3:
                break
            place = place[key]
        place[key] = rng.choice(values)
        damaged = UvProject(agent.parent, settings, "", "app", "uv.lock", lock)
        try:
            assert export(damaged, Requirements()) is None
        except FileNotFoundError:
            continue
