"""Toolchains outside the jail's PATH are found, and the credentials next to them stay hidden."""

import os
from pathlib import Path

import pytest

from akshi_mesh.process import installer_settings, toolchains
from akshi_mesh.process.toolchains import find_toolchains, toolchain_environment

RUSTUP = (".cargo/bin/cargo", ".cargo/bin/rustup", ".cargo/credentials.toml", ".rustup/settings")


@pytest.fixture
def home(monkeypatch, tmp_path):
    for name in ("CARGO_HOME", "RUSTUP_HOME", "JAVA_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setattr(installer_settings, "SYSTEM_INSTALLS", ())
    return tmp_path


def install(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch(0o755)


def test_rustup_is_found_without_path_and_precedes_system_packages(home):
    install(home, *RUSTUP)
    (rust,), notes = find_toolchains(home)
    assert not notes
    assert rust.read == [f"{home}/.cargo/bin", f"{home}/.rustup"]
    assert toolchain_environment([rust], Path("/usr/bin/node")) == {
        "PATH": f"{home}/.cargo/bin:/usr/local/bin:/usr/bin:/bin",
        "RUSTUP_HOME": f"{home}/.rustup",
    }


def test_maven_and_the_jdk_are_exposed_without_their_passwords(home, monkeypatch):
    root = home / ".sdkman/candidates/maven/3.9"
    install(root, "bin/mvn", "bin/m2.conf", "conf/logging/simple", "conf/settings.xml")
    root.with_name("current").symlink_to(root)
    install(home / "jdk", "bin/javac", "release", "conf/management/jmxremote.password")
    monkeypatch.setenv("JAVA_HOME", str(home / "jdk"))
    (maven, jdk), _ = find_toolchains(home)
    assert maven.read == [f"{root}/bin", f"{root}/conf/logging"]
    assert jdk.read == [f"{home}/jdk/bin", f"{home}/jdk/release"]
    assert jdk.environment == {"JAVA_HOME": f"{home}/jdk"}


def test_a_wrapper_script_does_not_expose_its_directory(home):
    install(home, "bin/cargo", "bin/rustup", ".rustup/settings", "bin/mvn", "bin/javac")
    found, notes = find_toolchains(home)
    assert found == []
    assert ["did not recognize" in note for note in notes] == [True] * 3


def test_a_directory_that_the_jail_would_refuse_is_reported(home, monkeypatch):
    install(home, *RUSTUP, "bin/go")
    os.mkfifo(home / ".rustup/pipe")
    monkeypatch.setattr(toolchains, "go_root", lambda _directory: home)
    found, (rust, go) = find_toolchains(home)
    assert found == []
    assert "outside the jail" in rust
    assert "whole home directory" in go


def test_a_rustup_home_that_contains_cargos_credentials_is_not_exposed(home, monkeypatch):
    install(home / "rust", "bin/cargo", "bin/rustup", "credentials.toml")
    for name in ("CARGO_HOME", "RUSTUP_HOME"):
        monkeypatch.setenv(name, str(home / "rust"))
    found, (note,) = find_toolchains(home)
    assert found == []
    assert "contains CARGO_HOME" in note


def test_go_exposes_only_its_root(home, monkeypatch):
    install(home, "bin/go", "sdk/go/bin/go")
    monkeypatch.setattr(toolchains, "go_root", lambda _directory: home / "sdk/go")
    (go,), _ = find_toolchains(home)
    assert go.read == [f"{home}/sdk/go"]
