"""The secret store on disk: permissions, integrity and key sources."""

import errno
import os
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from akshi_mesh.api.errors import BadRequest, Damaged, Denied, NotFound, Unavailable
from akshi_mesh.features.secrets import vault as module
from akshi_mesh.features.secrets.vault import (
    BOX_FILE,
    CREDENTIAL,
    RETIRED_MS,
    KeyKind,
    SecretStoreLocked,
    Vault,
    VaultLock,
    system_keyring,
)
from akshi_mesh.process.home import SECRETS_KEY_FILE, Home
from identity.errors import KeyFileError
from sandbox.errors import MalformedInput
from sandbox.rules.secrets import SecretBinding
from tests.akshi_mesh.features.secrets.world import OTHER, VALUE, FakeKeyring, keys_of, new_home
from tests.raising import raises_exactly


def files_of(home: Home) -> list[str]:
    return [path.name for path in home.security.iterdir()]


BOUND = (SecretBinding.parse("token", "https://api.example.com"),)


def test_opening_missing_store_creates_no_files(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    vault = Vault.open(keys_of(home))
    assert dict(vault.entries) == {}
    assert vault.kind is None
    assert files_of(home) == []


def test_secret_survives_a_restart(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    Vault.open(keys_of(home)).put("token", BOUND, VALUE, now_ms=5)
    entry = Vault.open(keys_of(home)).entry("token")
    assert (entry.value, entry.bindings, entry.set_ms) == (VALUE, BOUND, 5)


def test_the_files_are_private_whatever_the_umask(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    before = os.umask(0)
    try:
        Vault.open(keys_of(home)).put("token", BOUND, VALUE, now_ms=5)
    finally:
        os.umask(before)
    modes = {path.name: path.stat().st_mode & 0o777 for path in home.security.iterdir()}
    assert modes == {BOX_FILE: 0o600, "secrets.key": 0o600}
    for path in home.security.iterdir():
        assert VALUE.encode() not in path.read_bytes()


@pytest.mark.parametrize("file", [BOX_FILE, "secrets.key"])
def test_a_file_that_others_can_read_is_refused(tmp_path: Path, file: str) -> None:
    home = new_home(tmp_path)
    Vault.open(keys_of(home)).put("token", BOUND, VALUE, now_ms=5)
    (home.security / file).chmod(0o640)
    with raises_exactly(KeyFileError):
        Vault.open(keys_of(home))


def test_symlink_and_fifo_are_rejected_as_store_file(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    vault = Vault.open(keys_of(home))
    vault.put("token", BOUND, VALUE, now_ms=5)
    path = home.security / BOX_FILE
    path.rename(tmp_path / "elsewhere")
    path.symlink_to(tmp_path / "elsewhere")
    with raises_exactly(KeyFileError):
        Vault.open(keys_of(home))
    path.unlink()
    os.mkfifo(path, 0o600)
    with raises_exactly(KeyFileError):
        Vault.open(keys_of(home))


def test_invalid_store_is_reported_with_its_path(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    path = home.security / BOX_FILE
    for content in (b"no box", b"x" * (module.BOX_BYTES_MAX + 1)):
        path.write_bytes(content)
        path.chmod(0o600)
        with pytest.raises(Damaged, match=BOX_FILE):
            Vault.open(keys_of(home))


def test_store_without_valid_key_file_is_locked(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    Vault.open(keys_of(home)).put("token", BOUND, VALUE, now_ms=5)
    key = (home.security / "secrets.key").read_bytes()
    (home.security / "secrets.key").unlink()
    vault = Vault.open(keys_of(home, passphrase=lambda: "guess"))
    assert "secrets.key" in vault.locked
    assert vault.entry("token").value is None
    with pytest.raises(SecretStoreLocked):
        vault.put("token", BOUND, OTHER, now_ms=6)
    with pytest.raises(SecretStoreLocked):
        vault.drop("token")
    vault.forget_retired(10**15)
    assert not (home.security / "secrets.key").exists()
    (home.security / "secrets.key").write_bytes(key[::-1])
    (home.security / "secrets.key").chmod(0o600)
    assert "does not contain a 32-byte key" in Vault.open(keys_of(home)).locked
    (home.security / "secrets.key").write_bytes((bytes(32)).hex().encode())
    assert "could not decrypt" in Vault.open(keys_of(home)).locked
    (home.security / "secrets.key").write_bytes(key)
    assert Vault.open(keys_of(home)).entry("token").value == VALUE


def test_keyring_is_preferred_and_not_replaced(tmp_path: Path) -> None:
    home, ring = new_home(tmp_path), FakeKeyring()
    vault = Vault.open(keys_of(home, ring=ring))
    vault.put("token", BOUND, VALUE, now_ms=5)
    assert vault.kind is KeyKind.KEYRING
    assert files_of(home) == [BOX_FILE]
    assert Vault.open(keys_of(home, ring=ring)).entry("token").value == VALUE
    assert "keyring" in Vault.open(keys_of(home)).locked
    assert "keyring" in Vault.open(keys_of(home, ring=FakeKeyring())).locked


def test_systemd_credential_takes_precedence_over_key_file(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    directory = tmp_path / "credentials"
    directory.mkdir()
    credential = directory / "akshi-secrets-key"
    environ = {"CREDENTIALS_DIRECTORY": str(directory)}
    for content in (os.urandom(32), os.urandom(32).hex().encode() + b"\n"):
        credential.write_bytes(content)
        credential.chmod(0o400)
        (home.security / BOX_FILE).unlink(missing_ok=True)
        vault = Vault.open(keys_of(home, environ=environ))
        vault.put("token", BOUND, VALUE, now_ms=5)
        assert vault.kind is KeyKind.SYSTEMD
        assert Vault.open(keys_of(home, environ=environ)).entry("token").value == VALUE
        assert "systemd" in Vault.open(keys_of(home)).locked
        credential.chmod(0o644)
        assert "others can read it" in Vault.open(keys_of(home, environ=environ)).locked
    assert not (home.security / "secrets.key").exists()


@pytest.mark.job("long")
def test_vault_needs_a_passphrase_if_the_node_key_is_sealed(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    typed = ["open sesame"]
    keys = keys_of(home, passphrase=lambda: typed[0], wants_passphrase=True)
    vault = Vault.open(keys)
    vault.put("token", BOUND, VALUE, now_ms=5)
    assert vault.kind is KeyKind.PASSPHRASE
    assert files_of(home) == [BOX_FILE]
    assert Vault.open(keys).entry("token").value == VALUE
    typed[0] = "wrong"
    assert (
        "could not decrypt the secrets with the key from the passphrase" in Vault.open(keys).locked
    )
    assert Vault.open(keys_of(home)).locked
    typed[0] = ""
    with pytest.raises(BadRequest, match="empty"):
        Vault.open(keys)


def test_key_kind_can_be_chosen_only_once(tmp_path: Path) -> None:
    home, ring = new_home(tmp_path), FakeKeyring()
    vault = Vault.open(keys_of(home, ring=ring))
    vault.put("token", BOUND, VALUE, now_ms=5, kind=KeyKind.FILE)
    assert vault.kind is KeyKind.FILE
    vault.put("token", BOUND, OTHER, now_ms=5, kind=KeyKind.FILE)
    with pytest.raises(BadRequest, match="already uses a file key"):
        vault.put("token", BOUND, OTHER, now_ms=5, kind=KeyKind.KEYRING)
    with pytest.raises(SecretStoreLocked):
        Vault.open(keys_of(new_home(tmp_path / "b"))).put(
            "token", BOUND, VALUE, now_ms=5, kind=KeyKind.SYSTEMD
        )


def test_old_values_are_deleted_after_a_day(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    vault = Vault.open(keys_of(home))
    vault.put("token", BOUND, VALUE, now_ms=0)
    vault.put("token", BOUND, OTHER, now_ms=10)
    vault.put("token", BOUND, OTHER, now_ms=11)
    assert [old.value for old in vault.entry("token").retired] == [VALUE]
    vault.put("token", BOUND, OTHER, now_ms=9 + RETIRED_MS)
    assert [old.value for old in vault.entry("token").retired] == [VALUE]
    vault.forget_retired(10 + RETIRED_MS - 1)
    assert [o.value for o in Vault.open(keys_of(home)).entry("token").retired] == [VALUE]
    vault.forget_retired(10 + RETIRED_MS)
    assert Vault.open(keys_of(home)).entry("token").retired == ()


def test_put_deletes_expired_old_values(tmp_path: Path) -> None:
    vault = Vault.open(keys_of(new_home(tmp_path)))
    vault.put("token", BOUND, VALUE, now_ms=0)
    vault.put("token", BOUND, OTHER, now_ms=10)
    vault.put("token", BOUND, OTHER, now_ms=10 + RETIRED_MS)
    assert vault.entry("token").retired == ()


def test_restored_old_value_is_current_again(tmp_path: Path) -> None:
    vault = Vault.open(keys_of(new_home(tmp_path)))
    for value in (VALUE, OTHER, VALUE):
        vault.put("token", BOUND, value, now_ms=0)
    assert [old.value for old in vault.entry("token").retired] == [OTHER]


def test_number_of_old_values_is_limited(tmp_path: Path) -> None:
    vault = Vault.open(keys_of(new_home(tmp_path)))
    for number in range(module.RETIRED_MAX + 3):
        vault.put("token", BOUND, f"a-long-value-number-{number}", now_ms=number)
    retired = [old.value for old in vault.entry("token").retired]
    assert retired == [f"a-long-value-number-{n}" for n in range(2, module.RETIRED_MAX + 2)]


def test_store_limits_names_and_bindings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "NAMES_MAX", 2)
    vault = Vault.open(keys_of(new_home(tmp_path)))
    for name in ("a", "b"):
        vault.put(name, (SecretBinding.parse(name, "a.example"),), VALUE, now_ms=0)
    vault.put("a", (SecretBinding.parse("a", "a.example"),), OTHER, now_ms=0)
    with pytest.raises(Denied):
        vault.put("c", (SecretBinding.parse("c", "a.example"),), VALUE, now_ms=0)
    for count in (0, module.BINDINGS_MAX + 1):
        with pytest.raises(Denied):
            vault.put("a", BOUND * count, VALUE, now_ms=0)


def test_refused_change_writes_nothing(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    vault = Vault.open(keys_of(home))
    vault.put("token", BOUND, VALUE, now_ms=0)
    before = (home.security / BOX_FILE).read_bytes()
    with pytest.raises(MalformedInput):
        vault.put("token", BOUND, "short", now_ms=1)
    with pytest.raises(NotFound):
        vault.drop("other")
    assert (home.security / BOX_FILE).read_bytes() == before
    vault.drop("token")
    assert dict(Vault.open(keys_of(home)).entries) == {}


def test_failed_write_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home = new_home(tmp_path)
    vault = Vault.open(keys_of(home))
    vault.put("token", BOUND, VALUE, now_ms=0)

    def full(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("akshi_mesh.features.secrets.vault.write_private", full)
    for change in (
        lambda: vault.put("token", BOUND, OTHER, now_ms=1),
        lambda: vault.drop("token"),
    ):
        with pytest.raises(Unavailable, match="no space left"):
            change()
    assert vault.entry("token").value == Vault.open(keys_of(home)).entry("token").value == VALUE


FILE = VaultLock(KeyKind.FILE)


def ring(module: str, priority: float, **more: object) -> Any:
    return type("Keyring", (), {"__module__": module, "priority": priority, **more})()


WORKING = {
    "get_password": lambda self, service, name: self.kept[service, name],
    "set_password": lambda self, service, name, word: self.kept.__setitem__((service, name), word),
    "kept": {},
}


def installed(monkeypatch: pytest.MonkeyPatch, found: Any) -> None:
    """Install a mock `keyring` package that returns `found`, or raises it."""
    package, errors = ModuleType("keyring"), ModuleType("keyring.errors")

    class KeyringError(Exception):
        pass

    def get_keyring() -> Any:
        if found is KeyringError or isinstance(found, Exception):
            raise found
        return found

    package.get_keyring = get_keyring  # type: ignore[attr-defined]
    package.errors = errors  # type: ignore[attr-defined]
    errors.KeyringError = KeyringError  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "keyring", package)
    monkeypatch.setitem(sys.modules, "keyring.errors", errors)


def test_system_keyring_is_none_without_keyring_package(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "keyring", None)
    assert system_keyring() is None


def test_secure_system_keyring_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    for found in (
        ring("keyring.backends.SecretService", 5, **WORKING),
        ring("keyring.backends.chainer", 10, backends=[ring("keyring.kwallet", 4.9)], **WORKING),
    ):
        installed(monkeypatch, found)
        taken = system_keyring()
        assert taken is not None
        taken.set_password("a", "b", "c")
        assert taken.get_password("a", "b") == "c"


@pytest.mark.parametrize(
    "found",
    [
        ring("keyring.backends.fail", 0),
        ring("keyring.backends.null", 1),
        ring("keyrings.alt.file", 1),
        ring("keyring.backends.SecretService", 0.5),
        ring("keyring.backends.chainer", 10, backends=[ring("keyrings.alt.file", 1)]),
        RuntimeError("no bus"),
    ],
)
def test_unsafe_keyrings_are_not_used(monkeypatch: pytest.MonkeyPatch, found: Any) -> None:
    installed(monkeypatch, found)
    assert system_keyring() is None


def test_locked_keyring_locks_store_without_echoing_values(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def refuse(self: object, *words: str) -> None:
        raise sys.modules["keyring.errors"].KeyringError(f"locked: {words}")

    installed(monkeypatch, ring("real", 5, get_password=refuse, set_password=refuse))
    locked = system_keyring()
    assert locked is not None
    with pytest.raises(SecretStoreLocked, match="access the keyring: KeyringError"):
        keys_of(new_home(tmp_path), ring=locked).find(VaultLock(KeyKind.KEYRING))
    with pytest.raises(SecretStoreLocked) as refused:
        locked.set_password("a", "b", "planted")
    assert "planted" not in str(refused.value)
    assert refused.value.__suppress_context__


def test_key_file_is_created_once_and_reused(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    keys = keys_of(home)
    lock, key = keys.make(None)
    assert lock == FILE
    assert len(key) == 32
    assert keys.make(KeyKind.FILE) == (lock, key)
    assert keys.find(lock) == key
    other = new_home(tmp_path / "other")
    assert keys_of(other).make(None)[1] != key


def test_keyring_key_is_specific_to_home(tmp_path: Path) -> None:
    kept = FakeKeyring()
    keys = keys_of(new_home(tmp_path), ring=kept)
    lock, key = keys.make(None)
    assert keys.make(None) == (lock, key)
    assert keys.find(lock) == key
    assert keys_of(new_home(tmp_path / "other"), ring=kept).make(None)[1] != key


@pytest.mark.parametrize("content", [b"", b"x", b"\xff" * 44, b"ab" * 31, b"A" * 43, bytes(2_000)])
def test_invalid_key_file_locks_store(tmp_path: Path, content: bytes) -> None:
    home = new_home(tmp_path)
    path = home.security / SECRETS_KEY_FILE
    path.write_bytes(content)
    path.chmod(0o600)
    with pytest.raises((SecretStoreLocked, ValueError)):
        keys_of(home).find(FILE)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_a_credential_of_another_user_is_refused(tmp_path: Path) -> None:
    home = new_home(tmp_path)
    directory = tmp_path / "credentials"
    directory.mkdir()
    path = directory / CREDENTIAL
    path.write_bytes(bytes(32))
    path.chmod(0o400)
    os.chown(path, 65_534, 65_534)
    with pytest.raises(SecretStoreLocked, match="others"):
        keys_of(home, environ={"CREDENTIALS_DIRECTORY": str(directory)}).make(None)
    with pytest.raises(SecretStoreLocked, match="no credential"):
        keys_of(home, environ={"CREDENTIALS_DIRECTORY": "relative"}).find(
            VaultLock(KeyKind.SYSTEMD)
        )


def test_the_keyring_hint_installs_the_library_into_the_nodes_python(tmp_path):
    with pytest.raises(SecretStoreLocked) as locked:
        keys_of(new_home(tmp_path)).find(VaultLock(KeyKind.KEYRING))
    assert sys.executable in locked.value.hint
    assert locked.value.hint.endswith(" -m pip install 'keyring>=25,<26'")
