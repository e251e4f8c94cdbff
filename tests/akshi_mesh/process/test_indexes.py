"""Discovery of the package indexes and download hosts that the owner's installers use."""

import os
import socket
import sys
from pathlib import Path

import pytest
import trio

from akshi_mesh.process import indexes, installer_settings
from akshi_mesh.process.indexes import find_indexes
from tests import nodejs
from tests.akshi_mesh.http.world import answer
from tests.inaccessible import inaccessible
from tests.sandbox.runtimes.package_index import package_index

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(installer_settings, "SYSTEM_INSTALLS", ())
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("CARGO_HOME", "JAVA_HOME"):
        monkeypatch.delenv(name, raising=False)
    for name in [*os.environ]:
        if name.lower().startswith(("pip_", "uv_", "npm_")) or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("UV_NO_CONFIG", "1")


@nodejs.needs_nodejs
async def test_indexes_and_download_hosts_are_found_without_credentials(
    monkeypatch, tmp_path
) -> None:
    # The directory of Node.js may also contain other installers, whose indexes would be probed.
    (tmp_path / "node").symlink_to(nodejs.NODE)
    (tmp_path / "npm").symlink_to(nodejs.NPM)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{tmp_path}")
    async with package_index() as index:
        with_login = index.url.replace("://", "://owner:hunter2@")
        monkeypatch.setenv("PIP_INDEX_URL", f"{with_login}/simple")
        monkeypatch.setenv("PIP_EXTRA_INDEX_URL", f"file:///srv/wheels {index.url}/empty")
        monkeypatch.setenv("NPM_CONFIG_REGISTRY", f"{index.url}/npm")
        found = await trio.to_thread.run_sync(find_indexes)
    places = (f"{index.url}/simple", index.files_url, f"{index.url}/empty", f"{index.url}/npm")
    assert [str(rule) for rule in found.rules] == [f"private index {place}" for place in places]
    assert found.environment["UV_DEFAULT_INDEX"] == f"{index.url}/simple/"
    assert found.environment["PIP_EXTRA_INDEX_URL"] == f"{index.url}/empty/"
    assert found.environment["NPM_CONFIG_REGISTRY"] == f"{index.url}/npm/"
    assert f"GET {index.files_url}" in found.scopes
    login, left_out, empty = found.notes
    assert "the credentials for" in login
    assert "file:///srv/wheels" in left_out
    assert "could not find the download host" in empty
    assert "hunter2" not in repr(found)


async def test_uv_index_is_used_when_pip_is_missing(monkeypatch, tmp_path: Path) -> None:
    (tmp_path / "uv").symlink_to(Path(sys.executable).with_name("uv"))
    (tmp_path / "python3").symlink_to(Path(sys.executable).resolve())
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "gone"))
    async with package_index() as index:
        monkeypatch.setenv("UV_DEFAULT_INDEX", f"{index.url}/simple")
        found = await trio.to_thread.run_sync(find_indexes)
    assert found.environment["PIP_INDEX_URL"] == f"{index.url}/simple/"
    assert found.notes == ["found no npm index on this machine, so the agent gets none"]


@pytest.fixture
def owner(monkeypatch, tmp_path: Path) -> Path:
    """A home whose only installers are a `cargo`, an `mvn`, and a `go` that prints its settings."""
    (tools := tmp_path / "bin").mkdir()
    for name in ("cargo", "mvn", "go"):
        (tools / name).write_text('#!/bin/sh\necho "$GOPROXY"; echo "$GOSUMDB"; echo\n')
        (tools / name).chmod(0o755)
    (tmp_path / ".cargo").mkdir()
    (tmp_path / ".m2").mkdir()
    monkeypatch.setattr(sys, "executable", str(tmp_path / "gone"))
    monkeypatch.setenv("PATH", str(tools))
    monkeypatch.setenv("GOPROXY", "https://proxy.golang.org,direct")
    monkeypatch.setenv("GOSUMDB", "sum.golang.org")
    return tmp_path


@pytest.mark.parametrize(
    ("address", "prefix"), [("1.2.3.4", "index "), ("10.0.0.8", "private index ")]
)
def test_public_indexes_are_resolved_but_not_probed(owner, monkeypatch, address, prefix) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: [(0, 0, 0, "", (address, 0))])
    monkeypatch.delattr(indexes, "_fetch")
    found = find_indexes()
    assert [str(rule).removeprefix(prefix) for rule in found.rules] == [
        *("index.crates.io", "static.crates.io/crates", "repo.maven.apache.org/maven2"),
        *("proxy.golang.org", "storage.googleapis.com/proxy-golang-org-prod", "sum.golang.org"),
    ]
    assert found.environment == {"GOPROXY": "https://proxy.golang.org"}


async def test_mirrors_of_cargo_go_and_maven_are_found(owner: Path, monkeypatch) -> None:
    async with package_index() as index:
        index.served["/cargo/config.json"] = answer(b'{"dl": "%s/c"}' % index.files_url.encode())
        (owner / ".cargo/config.toml").write_text(
            '\ufeff[source.crates-io]\nreplace-with = "ours"\n'
            f'[registries.ours]\nindex = "sparse+{index.url}/cargo/"\n'
        )
        (owner / ".m2/settings.xml").write_text(
            '<settings xmlns="http://maven.apache.org/SETTINGS/1.2.0"><mirrors>'
            f"<mirror><mirrorOf>*,!central</mirrorOf><url>{index.url}/other</url></mirror>"
            f"<mirror><mirrorOf>*</mirrorOf><url> {index.url}/maven </url></mirror>"
            "</mirrors></settings>"
        )
        monkeypatch.setenv("GOPROXY", f"{index.url.replace('://', '://me:hunter2@')}/go|direct")
        monkeypatch.setenv("GOSUMDB", "off")
        found = await trio.to_thread.run_sync(find_indexes)
    places = (f"{index.url}/cargo", index.files_url, f"{index.url}/maven", f"{index.url}/go")
    assert [str(rule) for rule in found.rules] == [f"private index {place}" for place in places]
    assert found.environment == {
        "AKSHI_CARGO_MIRROR": f"{index.url}/cargo/",
        "AKSHI_MAVEN_MIRROR": f"{index.url}/maven/",
        "GOPROXY": f"{index.url}/go",
        "GOSUMDB": "off",
    }
    assert "hunter2" not in repr(found)


@pytest.mark.parametrize(
    "config",
    [
        "[source",
        "source = 1",
        '[source.crates-io]\nreplace-with = "v"\n[source.v]\ndirectory = "v"',
    ],
)
def test_unusable_installer_settings_do_not_fall_back_to_public_index(
    owner: Path, monkeypatch, config
) -> None:
    (owner / ".cargo/config.toml").write_text(config)
    (owner / ".m2/settings.xml").write_text("<settings>")
    monkeypatch.setenv("GOPROXY", "direct")
    found = find_indexes()
    assert found.rules == []
    for installer, note in zip(("cargo", "mvn", "go"), found.notes[2:], strict=True):
        assert note.startswith(f"the agent gets no index for {installer}: ")


@pytest.mark.parametrize(
    ("folder", "read"),
    [(".cargo", installer_settings.of_cargo), (".m2", installer_settings.of_maven)],
)
def test_inaccessible_settings_do_not_fall_back_to_public_index(owner, monkeypatch, folder, read):
    monkeypatch.setattr(installer_settings, "find_installer", lambda name: f"/opt/bin/{name}")
    with inaccessible(owner / folder), pytest.raises(installer_settings.UnusableSettings):
        read()
