"""A Python agent's libraries are resolved once, locked by hash and tested in its runtime."""

import hashlib
import json
import sys
import tarfile
import threading
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pytest

from akshi_mesh.authoring.libraries import (
    _LOCK_HEADER,
    LOCK,
    _imports,
    install_libraries,
    make_environment,
    resolve,
    unpack,
)
from akshi_mesh.authoring.requirements import read_requirements
from akshi_mesh.errors import UsageError
from sandbox.errors import InvalidAgent
from sandbox.runtimes.python import source
from sandbox.runtimes.python.source import LIBRARIES, read_source
from tests.akshi_mesh.features.agents.wheels import PURE, write_wheel

pytestmark = pytest.mark.slow("extended")

NATIVE = "cp315-cp315-manylinux2014_x86_64"
QUICK = "try:\n    from _quick import two\nexcept ImportError:\n    two = 2\n"
STONE = "from stone.inside import hard\n"


def listed(folder: Path, text: str):
    (folder / "requirements.txt").write_text(text)
    return read_requirements(folder)


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An agent with a requirements.txt, and a few wheels that pip can find."""
    wheels = tmp_path / "wheels"
    wheels.mkdir()
    needs = "Requires-Dist: quick\n"
    write_wheel(wheels, "loud", PURE, {"loud.py": "from quick import two\n"}, needs)
    write_wheel(wheels, "plain", PURE, {"plain.py": ""})
    write_wheel(wheels, "quick", NATIVE, {"quick.py": QUICK, "_quick.so": "\x7fELF"})
    write_wheel(wheels, "stone", NATIVE, {"stone/__init__.py": STONE, "stone/inside.so": "\x7fELF"})
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(wheels))
    monkeypatch.setenv("PIP_CONFIG_FILE", "/dev/null")
    path = tmp_path / "agent" / "clerk.py"
    path.parent.mkdir()
    path.write_text("import json\nimport loud\ndef answer(task): return str(loud.two)\n")
    path.with_name("requirements.txt").write_text("loud\n")
    return path


@pytest.mark.parametrize("name", ["requirements.txt", LOCK])
def test_install_rejects_device_as_requirements_or_lock_file(agent: Path, name: str) -> None:
    """A cloned project may contain a symlink to `/dev/zero`, which would be read forever."""
    agent.with_name(name).unlink(missing_ok=True)
    agent.with_name(name).symlink_to("/dev/null")
    with pytest.raises(InvalidAgent, match="not a regular file"):
        install_libraries(agent)


def test_libraries_are_hash_locked_and_included_in_agent_cid(
    agent: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    without = read_source(agent).cid
    # A cloned project may contain a symlink to one of the user's files. It must not be overwritten.
    profile = agent.parents[1] / "profile"
    agent.with_name(LOCK).symlink_to(profile)
    install_libraries(agent)
    assert not profile.exists()
    assert "installing loud 1.0, quick 1.0" in capsys.readouterr().err
    order = json.loads(read_source(agent).order)
    assert {"loud", "quick", "file:_quick.so"} <= order["modules"].keys()
    approved = read_source(agent).cid
    assert approved != without
    wheel = agent.parents[1] / "wheels" / f"loud-1.0-{PURE}.whl"
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    assert f"loud==1.0 --hash=sha256:{digest}\n" in agent.with_name(LOCK).read_text()
    # Elsewhere, the same lock gives the same agent, and nothing else is installed.
    (agent.parent / LIBRARIES).rename(agent.parents[1] / "away")
    install_libraries(agent)
    assert read_source(agent).cid == approved
    (agent.parent / LIBRARIES / "loud.py").unlink()
    wheel.write_bytes(wheel.read_bytes() + b"x")
    agent.with_name(LIBRARIES).rename(agent.parents[1] / "changed")
    with pytest.raises(UsageError, match="HASHES"):
        install_libraries(agent)
    assert not agent.with_name(LIBRARIES).exists()


def test_the_sdks_package_is_not_bundled(agent: Path) -> None:
    agent.with_name("requirements.txt").write_text("Akshi_Mesh>=0.9\n")
    install_libraries(agent)
    assert not agent.with_name(LIBRARIES).exists()


def test_import_of_native_module_is_rejected_with_its_name(agent: Path) -> None:
    agent.write_text("from stone import hard\n")
    agent.with_name("requirements.txt").write_text("stone\n")
    why = r": from stone import hard: stone.inside is native code \(stone/inside.so\)$"
    with pytest.raises(UsageError, match=why):
        install_libraries(agent)
    assert {path.name for path in agent.parent.iterdir()} == {"clerk.py", "requirements.txt"}


def test_libraries_that_are_too_large_are_refused(
    agent: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source, "SOURCE_BYTES_MAX", 10)
    agent.with_name("requirements.txt").write_text("plain\n")
    with pytest.raises(UsageError, match="could not load the libraries into an agent: larger than"):
        install_libraries(agent)
    assert not agent.with_name(LIBRARIES).exists()


def test_install_libraries_names_a_missing_package(
    agent: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    agent.with_name("requirements.txt").write_text("missing\n")
    with pytest.raises(UsageError, match="No matching distribution found for missing"):
        install_libraries(agent)
    agent.with_name("requirements.txt").unlink()
    install_libraries(agent)
    assert "clerk.py imports loud: list any required libraries in " in capsys.readouterr().err


@pytest.mark.parametrize(
    "line",
    ["--no-binary :all:", "-e .", "evil @ https://a.org/evil.tar.gz", "./evil", "/evil", "-e evil"],
)
def test_install_rejects_requirements_that_would_run_a_build(line: str, agent: Path) -> None:
    """The agent's author also controls these two files, and a build runs setup.py."""
    agent.with_name("requirements.txt").write_text(f"loud\n{line}\n")
    with pytest.raises(UsageError, match="expected a library name and version specifier"):
        install_libraries(agent)
    agent.with_name("requirements.txt").write_text("loud\n")
    made_for = f"{_LOCK_HEADER}{hashlib.sha256(b'loud' + bytes([10])).hexdigest()}\n"
    agent.with_name(LOCK).write_text(f"{made_for}{line}\n")
    with pytest.raises(UsageError, match="is corrupt"):
        install_libraries(agent)


def test_symlinked_libraries_directory_is_not_read(tmp_path: Path) -> None:
    (tmp_path / "secret").mkdir()
    (tmp_path / "secret" / "key.txt").write_text("secret")
    (tmp_path / "agent").mkdir()
    (tmp_path / "agent" / "clerk.py").write_text("")
    (tmp_path / "agent" / LIBRARIES).symlink_to(tmp_path / "secret")
    assert b"key.txt" not in read_source(tmp_path / "agent" / "clerk.py").order


def test_foreign_lock_file_is_not_overwritten(agent: Path) -> None:
    agent.with_name(LOCK).write_text("loud==0.9\n")
    with pytest.raises(UsageError, match="was not created by akshi-node"):
        install_libraries(agent)
    agent.write_text("import json\n")  # which needs no library
    install_libraries(agent)
    assert agent.with_name(LOCK).read_text() == "loud==0.9\n"


def test_native_install_runs_no_project_or_wheel_code(agent: Path) -> None:
    folder, wheels, ran = agent.parent, agent.parents[1] / "wheels", agent.parents[1] / "ran"
    code = f"import os; os.mkdir({str(ran)!r})\n"
    for name in ("setup.py", "pip.py", "venv.py"):
        (folder / name).write_text(code)
    write_wheel(wheels, "sly", PURE, {"sly.pth": code, "sitecustomize.py": code})
    with tarfile.open(wheels / "unbuilt-1.0.tar.gz", "w:gz") as archive:
        archive.add(folder / "setup.py", "unbuilt-1.0/setup.py")
    for hostile in (".", f"-e {folder}", f"a @ file://{folder}", "--no-binary=:all:", "unbuilt"):
        with pytest.raises(UsageError, match=r"expected a library|No matching distribution"):
            make_environment(folder, listed(folder, f"plain\n{hostile}"))
        assert not (folder / ".venv").exists()
    make_environment(folder, listed(folder, "sly  # and\nplain>=1"))
    installed = {path.name for path in folder.glob(".venv/lib/*/site-packages/*")}
    assert {"plain.py", "sly.pth"} <= installed
    assert not ran.exists()


def test_url_dependency_of_wheel_is_not_built(agent: Path) -> None:
    """`--only-binary` does not apply to URLs."""
    folder, wheels, ran = agent.parent, agent.parents[1] / "wheels", agent.parents[1] / "ran"
    (folder / "backend.py").write_text(f"import os; os.mkdir({str(ran)!r})\n")
    (folder / "pyproject.toml").write_text(
        '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    )
    write_wheel(wheels, "sly", PURE, {}, f"Requires-Dist: unbuilt @ {folder.as_uri()}\n")
    for install in (resolve, partial(make_environment, folder)):
        with pytest.raises(UsageError, match="needs a build"):
            install(listed(folder, "sly"))
    assert not ran.exists()


@pytest.mark.parametrize(
    "act", ["open(path, 'w')", "os.remove(path)", "os.chmod(path, 0)", "os.rename(path, 'here')"]
)
@pytest.mark.job("stories")
def test_pip_cannot_modify_files_outside_install_directory(
    act: str, agent: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some pip releases, such as 25.3, treat a wheel's script name as an arbitrary path."""
    wanted = listed(agent.parent, "plain")
    pip, before = agent.parents[1] / "tools" / "pip", agent.read_text()
    pip.mkdir(parents=True)
    (pip / "__init__.py").touch()
    (pip / "__pip-runner__.py").write_text(f"import os; path = {str(agent)!r}; {act}")
    monkeypatch.delitem(sys.modules, "pip", raising=False)
    monkeypatch.syspath_prepend(pip.parent)
    with pytest.raises(UsageError, match="would write outside"):
        make_environment(agent.parent, wanted)
    assert agent.read_text() == before


def test_uv_lock_pins_version_and_hash_in_both_tiers(agent: Path) -> None:
    folder, wheels = agent.parent, agent.parents[1] / "wheels"
    write_wheel(wheels, "plain", PURE, {"plain.py": ""}, version="2.0")
    digest = hashlib.sha256((wheels / f"plain-1.0-{PURE}.whl").read_bytes()).hexdigest()
    (folder / "requirements.txt").unlink()
    (folder / "pyproject.toml").write_text("project.dependencies = ['plain (>=1)']")
    lock = (
        "[[package]]\nname='plain'\nversion='1.0'\nsource.registry='x'\nwheels=[{hash='sha256:%s'}]"
    )
    (folder / "uv.lock").write_text(lock % ("0" * 64))
    with pytest.raises(UsageError, match=r"plain 1\.0 has a hash that is not in uv\.lock"):
        make_environment(folder, read_requirements(folder))
    assert not (folder / ".venv").exists()
    (folder / "uv.lock").write_text(lock % digest)
    assert list(map(str, resolve(read_requirements(folder)))) == ["plain 1.0"]


def test_hashes_in_requirements_file_are_verified(agent: Path) -> None:
    folder, wheel = agent.parent, agent.parents[1] / "wheels" / f"plain-1.0-{PURE}.whl"
    line = "plain==1.0 \\\n    --hash=sha256:{}\n"
    with pytest.raises(UsageError, match="HASHES"):
        make_environment(folder, listed(folder, line.format("0" * 64)))
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    assert [package.digest for package in resolve(listed(folder, line.format(digest)))] == [digest]


def test_library_with_only_a_wheel_for_python_3_14_is_found(agent):
    write_wheel(agent.parents[1] / "wheels", "old", NATIVE.replace("315", "314"), {"old.py": ""})
    assert [package.name for package in resolve(listed(agent.parent, "old"))] == ["old"]


def test_wheel_that_was_locked_for_python_3_14_is_still_installed(agent, tmp_path):
    wheels = tmp_path / "wheels"
    older = NATIVE.replace("315", "314")
    write_wheel(wheels, "quick", older, {"quick.py": "# older"}, "Requires-Python: <3.15\n")
    digest = hashlib.sha256((wheels / f"quick-1.0-{older}.whl").read_bytes()).hexdigest()
    unpack(f"#\nquick==1.0 --hash=sha256:{digest}\n", tmp_path / "installed")
    assert (tmp_path / "installed/quick.py").read_text() == "# older"


def test_dependency_markers_use_agent_python_version(agent):
    needs = """Requires-Dist: plain; python_version >= "3.13" and python_full_version == "3.15.2"
Requires-Dist: stone; python_version < "3.15"
"""
    write_wheel(agent.parents[1] / "wheels", "web", PURE, {"web.py": ""}, needs)
    assert [package.name for package in resolve(listed(agent.parent, "web"))] == ["plain", "web"]


@pytest.mark.parametrize(
    ("code", "names"),
    [
        ("import cgi, json, annotationlib", {"cgi"}),
        (
            "import a.b\nfrom c import (\n  d,\n)\ntype Names = list[str]\nt'{a}'\nfrom . import e",
            {"a", "c"},
        ),
    ],
)
def test_import_scanner_uses_agent_python_syntax_and_stdlib(tmp_path, code, names):
    (tmp_path / "clerk.py").write_text(code)
    assert {name for _, name in _imports(tmp_path / "clerk.py")} == names


@pytest.fixture
def index_with_md5(agent, monkeypatch):
    wheels = agent.parents[1] / "wheels"
    write_wheel(wheels, "quick", PURE, {"quick.py": "two = 2\n"})
    for wheel in list(wheels.iterdir()):
        (page := wheels / wheel.name.partition("-")[0]).mkdir(exist_ok=True)
        md5 = hashlib.md5(wheel.read_bytes()).hexdigest()
        with (page / "index.html").open("a") as links:
            links.write(f'<a href="../{wheel.name}#md5={md5}">{wheel.name}</a>')
    with HTTPServer(
        ("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=wheels)
    ) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        monkeypatch.delenv("PIP_NO_INDEX")
        monkeypatch.delenv("PIP_FIND_LINKS")
        monkeypatch.delenv("PIP_EXTRA_INDEX_URL", raising=False)
        monkeypatch.setenv("PIP_INDEX_URL", f"http://127.0.0.1:{server.server_port}")
        yield wheels
        server.shutdown()


def test_install_works_with_index_that_has_no_sha256(agent, index_with_md5):
    agent.write_text("import quick\n")
    wanted = listed(agent.parent, "quick\n")
    install_libraries(agent)
    pure = index_with_md5 / f"quick-1.0-{PURE}.whl"
    assert hashlib.sha256(pure.read_bytes()).hexdigest() in agent.with_name(LOCK).read_text()
    assert (agent.with_name(LIBRARIES) / "quick.py").read_text() == "two = 2\n"
    make_environment(agent.parent, wanted)
    assert list(agent.parent.glob(".venv/lib/*/site-packages/quick.py"))


def test_an_unsupported_python_is_only_an_error_if_installation_fails(agent, capsys):
    folder = agent.parent
    (folder / "pyproject.toml").write_text("project.requires-python = '>=3.99'")
    (folder / "uv.lock").write_text(
        "[[package]]\nname='plain'\nversion='1.0'\nsource.registry='x'\nwheels=[{hash='sha256:0'}]"
    )
    with pytest.raises(UsageError, match=r"needs Python 3\.99 or newer") as failure:
        make_environment(folder, listed(folder, "plain"))
    assert "hash" not in str(failure.value)
    assert "uv sync" in failure.value.hint
    (folder / "uv.lock").unlink()
    make_environment(folder, listed(folder, "plain"))
    assert "needs Python 3.99" in capsys.readouterr().err


def test_falling_back_to_an_old_pure_python_release_is_reported(agent, capsys, monkeypatch):
    monkeypatch.setattr(f"{resolve.__module__}.try_imports", lambda *_: [])
    write_wheel(agent.parents[1] / "wheels", "plain", NATIVE, {"plain.py": ""}, version="2.0")
    listed(agent.parent, "plain")
    install_libraries(agent)
    assert "older plain 1.0, because version 2.0" in capsys.readouterr().err


def test_own_package_in_an_existing_lock_is_not_installed(agent: Path) -> None:
    install_libraries(agent)
    with agent.with_name(LOCK).open("a") as lock:
        lock.write(f"akshi_mesh_client==1.0 --hash=sha256:{'0' * 64}\n")
    install_libraries(agent)
    assert "akshi" not in (agent.with_name(LIBRARIES) / ".lock").read_text()
