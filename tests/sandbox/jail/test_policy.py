"""A jailed program can read the system's certificates, but not its private keys."""

import os
from pathlib import Path

import pytest

from sandbox.jail import policy, public_files

# The file that OpenSSL opens, the target of its symlinks, and the private key directory.
LAYOUTS = {
    "debian": (
        "/etc/ssl/certs/ISRG_Root_X1.pem",
        "/usr/share/ca-certificates/mozilla/ISRG_Root_X1.crt",
        "/etc/ssl/private",
    ),
    "fedora": (
        "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
        "/etc/pki/tls/private",
    ),
    "arch": (
        "/etc/ssl/certs/ca-certificates.crt",
        "/etc/ca-certificates/extracted/tls-ca-bundle.pem",
        "/etc/ssl/private",
    ),
}


@pytest.mark.parametrize("system", LAYOUTS)
def test_certificates_are_readable_through_their_links(system, tmp_path, monkeypatch):
    link, bundle, private = (Path(f"{tmp_path.resolve()}{path}") for path in LAYOUTS[system])
    for folder in (link.parent, bundle.parent, private):
        folder.mkdir(parents=True)
    bundle.touch()
    link.symlink_to(os.path.relpath(bundle, link.parent))
    monkeypatch.setattr(policy, "SYSTEM", [f"{tmp_path}{path}" for path in policy.SYSTEM])
    granted = policy.grants(policy.JailPolicy(argv=("program",), network=True))

    def reaching(path):
        return [grant for grant in granted if path.is_relative_to(grant.path)]

    for path in (link, bundle):
        assert reaching(path)
        assert not any(grant.may_write for grant in reaching(path))
    assert not reaching(private)


def test_public_etc_files_exclude_those_that_may_hold_passwords(tmp_path, monkeypatch):
    public = ("services", "maven/m2.conf", "java-17-openjdk/security/java.security")
    with_passwords = (
        *("maven/settings.xml", "pip.conf", "java-17-openjdk/net.properties"),
        "java-17-openjdk/management/jmxremote.password",
    )
    closed = ("protocols", "java-21-openjdk/security/keys.p12")
    for name in (*public, *with_passwords, *closed):
        (tmp_path / name).parent.mkdir(0o755, parents=True, exist_ok=True)
        (tmp_path / name).touch()
        (tmp_path / name).chmod(0o640 if name in closed else 0o644)
    monkeypatch.setattr(public_files, "ETC", tmp_path)
    shown = {os.path.relpath(path, tmp_path) for path in public_files.public_files()}
    assert shown == {"services", "maven/m2.conf", "java-17-openjdk/security"}


def test_link_in_a_writable_folder_is_not_followed_from_outside_it(tmp_path):
    (tmp_path / "writable").mkdir()
    (tmp_path / "private").touch()
    (tmp_path / "writable/planted").symlink_to(tmp_path / "private")
    (tmp_path / "settings").symlink_to("writable/planted")
    allowed = policy.JailPolicy(
        argv=("program",), read=(f"{tmp_path}/settings",), write=(f"{tmp_path}/writable",)
    )
    assert str(tmp_path / "private") not in [grant.path for grant in policy.grants(allowed)]
