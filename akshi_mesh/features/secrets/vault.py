"""The encrypted secret store of one home. It is read once, and changed on disk before in memory.

`security/secrets.box` must be a regular file that we own, with mode 0600 in a 0700 directory. It is
replaced atomically. The key stays in memory for the life of the process, because every change
re-encrypts all entries.

The file has one encrypted entry per secret:

    {1: format, 2: {1: key kind, 2: salt | null}, 3: check, 4: [[name, [binding…], ms, sealed]…]}

`sealed` is a 24-byte nonce followed by XChaCha20-Poly1305 over [value, [[old value, until ms]…]],
with [label, name, bindings, set ms] as associated data. Renaming an entry or changing its bindings
therefore makes decryption fail. `check` authenticates only the key's description, which
distinguishes a wrong key from a tampered entry. Names and bindings are readable without the key.

Format 3 is written. Formats 1 and 2 have the same layout, and allowed fewer passwords.

There is no protection against rollback to an older copy of the whole file.
"""

import base64
import binascii
import os
import secrets
import shlex
import stat
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final, Protocol, Self

import nacl.bindings as sodium
from nacl.exceptions import CryptoError
from nacl.pwhash import argon2id

from akshi_mesh.api.errors import BadRequest, Damaged, Denied, NotFound, Unavailable
from akshi_mesh.process.home import SECRETS_KEY_FILE, Home
from akshi_mesh.process.passphrase import FILE_VARIABLE
from identity import cbor
from identity.cbor import NULLABLE, Between, Length, Record
from identity.errors import FileExists, FileMissing, Malformed
from identity.file_format import check_format, format_of
from identity.files import read_private, write_private
from sandbox.errors import MalformedInput
from sandbox.rules.secrets import SecretBinding, StoredBinding, check_value, is_scanned_for
from sync.clock import DAY_MS

KEY_BYTES: Final = 32
SALT_BYTES: Final = 16
NONCE_BYTES: Final = 24
NAMES_MAX: Final = 64  # every response is scanned for every value
BINDINGS_MAX: Final = 16  # per secret
RETIRED_MAX: Final = 8  # old values per secret; more rotations in one day drop the oldest
BOX_BYTES_MAX: Final = 4 << 20  # 64 secrets with 9 values of 4 KiB each, plus headroom
_VERSION_MAX: Final = 3
_LABEL: Final = "akshi secrets box 1"
_CHECK: Final = "akshi secrets box 1 check"
Draw = Callable[[int], bytes]
CREDENTIAL: Final = "akshi-secrets-key"
SERVICE: Final = "akshi-mesh secrets"
CREDENTIAL_BYTES_MAX: Final = 1_024
# Keyring backends that store nothing, or store secrets in a readable file.
_INSECURE_BACKENDS: Final = ("keyring.backends.fail", "keyring.backends.null", "keyrings.alt")
BOX_FILE: Final = "secrets.box"
LIST: Final = "akshi-node secrets list"
RETIRED_MS: Final = DAY_MS  # how long a server might still echo an old value


class KeyKind(StrEnum):
    """Where the vault's key is stored, in order of preference for a new vault."""

    KEYRING = "keyring"
    SYSTEMD = "systemd"
    FILE = "file"
    PASSPHRASE = "passphrase"  # noqa: S105 - a kind of key


@dataclass(frozen=True, slots=True)
class VaultLock(Record):
    """How to obtain the vault's key: its kind and, for a passphrase, the salt."""

    kind: Annotated[KeyKind, 1]
    salt: Annotated[bytes | None, 2, NULLABLE, Length(SALT_BYTES)] = None

    def check(self) -> None:
        if (self.salt is not None) != (self.kind is KeyKind.PASSPHRASE):
            raise ValueError("the vault's key must have a salt if, and only if, it is a passphrase")


@dataclass(frozen=True, slots=True)
class Retired(Record):
    """A previous value of a secret, which is still redacted until `until_ms`."""

    value: str = field(repr=False)
    until_ms: int


@dataclass(frozen=True, slots=True)
class SecretEntry:
    """One secret. `value` is None while the vault is locked. The repr omits all values."""

    name: str
    bindings: tuple[SecretBinding, ...]
    set_ms: int
    value: str | None = field(repr=False)
    retired: tuple[Retired, ...] = field(default=(), repr=False)


@dataclass(frozen=True, slots=True)
class _Values(Record):
    """The encrypted part of a secret's entry in the vault."""

    value: str = field(repr=False)
    retired: tuple[Retired, ...]


@dataclass(frozen=True, slots=True)
class _SealedEntry(Record):
    """One secret as it is stored in the vault file."""

    name: str
    bindings: Annotated[tuple[StoredBinding, ...], Length(1, BINDINGS_MAX)]
    set_ms: int
    sealed: bytes

    @property
    def associated_data(self) -> cbor.Value:
        return [_LABEL, self.name, [binding.to_value() for binding in self.bindings], self.set_ms]


@dataclass(frozen=True, slots=True)
class _Box(Record):
    """The contents of `secrets.box`."""

    BYTES_MAX: ClassVar = BOX_BYTES_MAX
    # A binding has 17 keys and values, and one more for each method.
    VALUES_MAX: ClassVar = NAMES_MAX * BINDINGS_MAX * 32

    version: Annotated[int, 1, Between(1, _VERSION_MAX)]
    lock: Annotated[VaultLock, 2]
    key_check: Annotated[bytes, 3]
    entries: Annotated[tuple[_SealedEntry, ...], 4, Length(0, NAMES_MAX)]


class SecretStoreLocked(Denied):
    """The vault's key is unavailable or incorrect.

    `Vault.open` catches this and leaves the vault locked: names can be listed, but not used.
    """


def dump(entries: Iterable[SecretEntry], lock: VaultLock, key: bytes, *, draw: Draw) -> bytes:
    """Encrypt `entries` with `key`, and return the contents of the file."""
    sealed = tuple(_seal_entry(entry, key, draw) for entry in entries)
    key_check = _seal(None, [_CHECK, lock.to_value()], key, draw)
    return _Box(_VERSION_MAX, lock, key_check, sealed).encode()


def read_lock(data: bytes) -> VaultLock:
    """Parse the vault file contents `data`, and return how to obtain its encryption key.

    Raises:
        NewerFormat: the file was written by a later release.
        Malformed: `data` is not a vault.
    """
    return _read_box(data).lock


def load(data: bytes, key: bytes | None) -> Mapping[str, SecretEntry]:
    """Return the entries in the vault file contents `data`. Without `key`, they have no values.

    Raises:
        Malformed: `data` is not a vault, or an entry was tampered with.
        SecretStoreLocked: the vault was encrypted with a different key.
    """
    box = _read_box(data)
    if key is not None:
        try:
            _open(box.key_check, [_CHECK, box.lock.to_value()], key)
        except CryptoError as failure:
            why = f"could not decrypt the secrets with the key from the {box.lock.kind}"
            raise SecretStoreLocked(why, hint=LIST) from failure
    entries: dict[str, SecretEntry] = {}
    for sealed in box.entries:
        entry = _open_entry(sealed, key)
        if entry.name in entries:
            raise Malformed("secrets", f"secret {entry.name!r} appears twice")
        entries[entry.name] = entry
    return entries


def with_key_file(data: bytes, keys: KeySource) -> tuple[bytes, bytes] | None:
    """Convert a vault to use a key file, so that it works on another machine.

    The result is the contents of the vault file and of the key file.

    Return None if the key is already a file in the home, or is a passphrase.

    Raises:
        SecretStoreLocked: the key is unavailable.
    """
    lock = read_lock(data)
    if lock.kind not in (KeyKind.KEYRING, KeyKind.SYSTEMD):
        return None
    key = keys.find(lock)
    entries = load(data, key).values()
    box = dump(entries, VaultLock(KeyKind.FILE), key, draw=secrets.token_bytes)
    return box, _text(key).encode() + b"\n"


def _read_box(data: bytes) -> _Box:
    check_format("security/secrets.box", format_of(data), newest=_VERSION_MAX)
    try:
        return _Box.decode(data)
    except Malformed as malformed:
        raise Malformed("secrets", f"not a valid secrets file: {malformed.why}") from malformed


def _seal_entry(entry: SecretEntry, key: bytes, draw: Draw) -> _SealedEntry:
    assert entry.value is not None, "a locked entry cannot be re-encrypted"
    bindings = tuple(map(StoredBinding.of, entry.bindings))
    stored = _SealedEntry(entry.name, bindings, entry.set_ms, sealed=b"")
    values = _Values(entry.value, entry.retired).to_value()
    return replace(stored, sealed=_seal(values, stored.associated_data, key, draw))


def _open_entry(stored: _SealedEntry, key: bytes | None) -> SecretEntry:
    name = stored.name
    try:
        bindings = tuple(binding.binding(name) for binding in stored.bindings)
        if key is None:
            return SecretEntry(name, bindings, stored.set_ms, None)
        values = _Values.from_value(_open(stored.sealed, stored.associated_data, key))
        check_value(name, values.value, bindings)
    except CryptoError as failure:
        raise Malformed(
            "secrets", f"the entry of {name!r} was changed or moved, so it cannot be decrypted"
        ) from failure
    except MalformedInput as malformed:
        raise Malformed("secrets", str(malformed)) from malformed
    return SecretEntry(name, bindings, stored.set_ms, values.value, values.retired)


def _seal(content: cbor.Value, bound: cbor.Value, key: bytes, draw: Draw) -> bytes:
    nonce = draw(NONCE_BYTES)
    sealed: bytes = sodium.crypto_aead_xchacha20poly1305_ietf_encrypt(
        cbor.dumps(content), cbor.dumps(bound), nonce, key
    )
    return nonce + sealed


def _open(sealed: bytes, bound: cbor.Value, key: bytes) -> cbor.Value:
    """Decrypt the result of `_seal`, or raise CryptoError."""
    nonce = sealed[:NONCE_BYTES]
    box = sealed[NONCE_BYTES:]
    if len(box) < sodium.crypto_aead_xchacha20poly1305_ietf_ABYTES:
        raise CryptoError("the ciphertext is too short")
    return cbor.loads(
        sodium.crypto_aead_xchacha20poly1305_ietf_decrypt(box, cbor.dumps(bound), nonce, key)
    )


class Keyring(Protocol):
    """The part of the system keyring API that the vault uses."""

    def get_password(self, service: str, username: str) -> str | None: ...

    def set_password(self, service: str, username: str, password: str) -> None: ...


@dataclass(frozen=True, slots=True)
class KeySource:
    """Creates the vault's key, and retrieves it at every start.

    A new vault uses the first available source, and records which:

        keyring      the system keyring, if the `keyring` library finds a secure backend
        systemd      `$CREDENTIALS_DIRECTORY/akshi-secrets-key`, from LoadCredentialEncrypted=
        file         security/secrets.key, with mode 0600
        passphrase   stretched with Argon2id, which takes 0.4 s and 256 MiB

    Without the first two, a home whose node key has a passphrase also gets one here. Any other home
    gets a key file, which protects copies of the vault but not a stolen home. There is no fallback
    later: if the original source is unavailable, the vault stays locked.

    Attributes:
        passphrase: prompts for the passphrase; None if prompting is not possible.
        new_passphrase: prompts for a new vault's passphrase; None if prompting is not possible.
        wants_passphrase: returns whether the node key is protected by a passphrase. If so, a new
            vault uses one too, because a plain key file would bypass that protection.
        keyring: returns the system keyring, or None.
    """

    home: Home
    environ: Mapping[str, str]
    passphrase: Callable[[], str] | None
    new_passphrase: Callable[[], str] | None
    wants_passphrase: Callable[[], bool]
    keyring: Callable[[], Keyring | None]

    def silent(self) -> Self:
        """Return a source that never prompts for a passphrase, for a running node."""
        if self.environ.get(FILE_VARIABLE):  # both functions then read that file
            return self
        return replace(self, passphrase=None, new_passphrase=None)

    def make(self, kind: KeyKind | None) -> tuple[VaultLock, bytes]:
        """Create the key for a new vault, using `kind` or else the first available source.

        Raises:
            SecretStoreLocked: that kind of key is unavailable.
        """
        if kind is None:
            kind = self._first()
        if kind is KeyKind.PASSPHRASE:
            salt = secrets.token_bytes(SALT_BYTES)
            return VaultLock(kind, salt), _stretched(self.new_passphrase, salt)
        lock = VaultLock(kind)
        if kind is KeyKind.KEYRING:
            ring = self._ring()
            if ring.get_password(SERVICE, self._account) is None:
                ring.set_password(SERVICE, self._account, _text(secrets.token_bytes(KEY_BYTES)))
        elif kind is KeyKind.FILE:
            key = _text(secrets.token_bytes(KEY_BYTES)).encode() + b"\n"
            with suppress(FileExists):  # left by a deleted vault, and safe to reuse
                write_private(self._key_file, key, replace=False)
        return lock, self.find(lock)

    def find(self, lock: VaultLock) -> bytes:
        """Return the key of an existing vault.

        Raises:
            SecretStoreLocked: the key is unavailable.
        """
        match lock.kind:
            case KeyKind.KEYRING:
                return _key(self._ring().get_password(SERVICE, self._account), "the keyring")
            case KeyKind.SYSTEMD:
                return self._credential()
            case KeyKind.FILE:
                return self._from_file()
            case KeyKind.PASSPHRASE:
                assert lock.salt is not None, "a box sealed with a passphrase has a salt"
                return _stretched(self.passphrase, lock.salt)

    @property
    def _account(self) -> str:
        return str(self.home.path)

    @property
    def _key_file(self) -> Path:
        return self.home.security / SECRETS_KEY_FILE

    def _first(self) -> KeyKind:
        if self.keyring() is not None:
            return KeyKind.KEYRING
        if self._credential_path() is not None:
            return KeyKind.SYSTEMD
        if self.wants_passphrase() and not self._key_file.exists():
            return KeyKind.PASSPHRASE
        return KeyKind.FILE

    def _ring(self) -> Keyring:
        ring = self.keyring()
        if ring is None:
            # Name the library, not our extra: anyone could register our name on an index.
            install = f"{shlex.quote(sys.executable)} -m pip install 'keyring>=25,<26'"
            raise SecretStoreLocked(
                "the keyring for the vault's key is not available",
                hint=f"unlock the keyring or, if its library is missing: {install}",
            )
        return ring

    def _credential_path(self) -> Path | None:
        directory = self.environ.get("CREDENTIALS_DIRECTORY", "")
        path = Path(directory) / CREDENTIAL
        return path if directory.startswith("/") and os.path.lexists(path) else None

    def _credential(self) -> bytes:
        path = self._credential_path()
        if path is None:
            raise SecretStoreLocked(
                f"could not get the vault's key: systemd provided no credential {CREDENTIAL}",
                hint=(
                    f"add LoadCredentialEncrypted={CREDENTIAL} to the unit, and start the node "
                    "with systemd"
                ),
            )
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK)
        except OSError as failure:
            why = (failure.strerror or "unreadable").lower()
            raise SecretStoreLocked(f"{path}: {why}", hint="systemctl cat akshi-node") from failure
        try:
            found = os.fstat(descriptor)
            # systemd may leave the file owned by root and grant access through an ACL, which
            # appears as group permissions.
            if found.st_uid not in {0, os.geteuid()} or found.st_mode & stat.S_IRWXO:
                raise SecretStoreLocked(
                    f"refusing to use the vault's key in {path}: others can read it",
                    hint="systemctl cat akshi-node",
                )
            data = os.read(descriptor, CREDENTIAL_BYTES_MAX + 1)
        finally:
            os.close(descriptor)
        return data if len(data) == KEY_BYTES else _key(data.decode("latin-1"), str(path))

    def _from_file(self) -> bytes:
        try:
            data = read_private(self._key_file, bytes_max=CREDENTIAL_BYTES_MAX)
        except FileMissing as failure:
            raise SecretStoreLocked(
                f"the vault's key file is missing: {self._key_file}",
                hint=f"restore {SECRETS_KEY_FILE} from a backup",
            ) from failure
        return _key(data.decode("latin-1"), str(self._key_file))


class SystemKeyring:
    """Wraps the system keyring, converting its errors to `SecretStoreLocked`."""

    def __init__(self, found: Any, errors: type[Exception]) -> None:
        self._found = found
        self._errors = errors

    def get_password(self, service: str, username: str) -> str | None:
        try:
            kept: str | None = self._found.get_password(service, username)
        except self._errors as failure:
            raise _keyring_refused(failure) from failure
        return kept

    def set_password(self, service: str, username: str, password: str) -> None:
        try:
            self._found.set_password(service, username, password)
        except self._errors as failure:
            # Drop the cause, since its message may contain the secret.
            raise _keyring_refused(failure) from None


def system_keyring() -> Keyring | None:
    """Return the system keyring, or None without the library or a secure backend."""
    try:
        import keyring
        from keyring.errors import KeyringError
    except ImportError:
        return None
    try:
        found: Any = keyring.get_keyring()
        backends = getattr(found, "backends", [found])  # a chained backend wraps several
        if any(
            type(b).__module__.startswith(_INSECURE_BACKENDS) or b.priority < 1 for b in backends
        ):
            return None
    except KeyringError, RuntimeError:  # the backend cannot run on this machine
        return None
    return SystemKeyring(found, KeyringError)


def _keyring_refused(failure: Exception) -> SecretStoreLocked:
    return SecretStoreLocked(
        f"could not access the keyring: {type(failure).__name__}", hint="unlock the keyring"
    )


def _text(key: bytes) -> str:
    return base64.b64encode(key).decode("ascii")


def _key(text: str | None, where: str) -> bytes:
    """Decode a key from base64 or hex.

    Raises:
        SecretStoreLocked: `text` is not a valid key.
    """
    written = (text or "").strip()
    for read in (bytes.fromhex, lambda t: base64.b64decode(t, validate=True)):
        try:
            key: bytes = read(written)
        except ValueError, binascii.Error:
            continue
        if len(key) == KEY_BYTES:
            return key
    raise SecretStoreLocked(
        f"{where} does not contain a {KEY_BYTES}-byte key in base64 or hex",
        hint="restore the original key",
    )


def _stretched(passphrase: Callable[[], str] | None, salt: bytes) -> bytes:
    if passphrase is None:
        raise SecretStoreLocked(
            "the first secret sets the vault's passphrase, which a running node cannot ask for",
            hint="run `akshi-node stop`, store this secret again, and start the node; "
            "later secrets need no restart",
        )
    typed = passphrase()
    if not typed:
        raise BadRequest("the passphrase is empty")
    stretched: bytes = argon2id.kdf(
        KEY_BYTES,
        typed.encode("utf-8", "surrogateescape"),
        salt,
        opslimit=argon2id.OPSLIMIT_MODERATE,
        memlimit=argon2id.MEMLIMIT_MODERATE,
    )
    return stretched


class Vault:
    """A node's encrypted secret store.

    If the vault could not be decrypted, `locked` holds the reason. Otherwise it is empty.
    """

    def __init__(self, path: Path, keys: KeySource) -> None:
        self._path = path
        self._keys = keys
        self._lock: VaultLock | None = None
        self._key: bytes | None = None
        self._made: dict[KeyKind | None, tuple[VaultLock, bytes]] = {}
        self._making = threading.Lock()
        self._entries: dict[str, SecretEntry] = {}
        self.locked = ""
        self.locked_hint = ""

    @classmethod
    def open(cls, keys: KeySource) -> Self:
        """Open the vault, which may not exist yet. The caller must hold the home's lock.

        If the key is unavailable, the vault is returned locked.

        Raises:
            KeyFileError: other users can read the file.
            Damaged: the file is not a vault, or an entry was tampered with.
        """
        vault = cls(keys.home.security / BOX_FILE, keys)
        try:
            data = read_private(vault._path, bytes_max=BOX_BYTES_MAX)
        except FileMissing:
            return vault
        except Malformed as malformed:
            raise _damaged(vault._path, malformed) from malformed
        try:
            vault._unlock(data)
        except Malformed as malformed:
            raise _damaged(vault._path, malformed) from malformed
        return vault

    def reopened(self) -> Self:
        """Open the same vault again. Call it in a thread, because a keyring may prompt."""
        return self.open(self._keys)

    def silence(self) -> None:
        """Never ask for a passphrase from now on."""
        self._keys = self._keys.silent()

    @property
    def kind(self) -> KeyKind | None:
        """Where the key is stored, or None if the vault does not exist yet."""
        return None if self._lock is None else self._lock.kind

    @property
    def entries(self) -> Mapping[str, SecretEntry]:
        return self._entries

    def entry(self, name: str) -> SecretEntry:
        """Return the entry of `name`, or raise NotFound."""
        if name not in self._entries:
            raise NotFound(f"no secret {name[:64]!r}", hint=LIST)
        return self._entries[name]

    def make_key(self, kind: KeyKind | None) -> None:
        """Create the key for the first `put`. Call it in a thread, because a keyring may prompt.

        Raises:
            SecretStoreLocked: that kind of key is unavailable.
        """
        with self._making:
            if self._key is None and not self.locked and kind not in self._made:
                self._made[kind] = self._keys.make(kind)

    def put(
        self,
        name: str,
        bindings: tuple[SecretBinding, ...],
        value: str,
        *,
        now_ms: int,
        kind: KeyKind | None = None,
    ) -> None:
        """Store `value` as `name` on disk, and retire the old value.

        `bindings` replaces any existing bindings. `kind` selects the key source for a new vault.

        Raises:
            MalformedInput: the value is invalid.
            SecretStoreLocked, Denied, BadRequest, Unavailable, KeyFileError: nothing has changed.
        """
        check_value(name, value, bindings)
        self._require_key(kind)
        if not 0 < len(bindings) <= BINDINGS_MAX:
            raise Denied(f"expected 1 to {BINDINGS_MAX} endpoints for a secret", hint=LIST)
        if name not in self._entries and len(self._entries) >= NAMES_MAX:
            raise Denied(f"the vault already has the maximum of {NAMES_MAX} secrets", hint=LIST)
        retired = self._retired_of(name, value, now_ms)
        self._write({**self._entries, name: SecretEntry(name, bindings, now_ms, value, retired)})

    def drop(self, name: str) -> SecretEntry:
        """Delete `name` with all its values from the disk, and return the deleted entry."""
        entry = self.entry(name)
        self._require_key(None)
        self._write({other: kept for other, kept in self._entries.items() if other != name})
        return entry

    def forget_retired(self, now_ms: int) -> None:
        """Delete expired old values, rewriting the file only if there are any."""
        kept = {
            name: replace(
                entry, retired=tuple(old for old in entry.retired if old.until_ms > now_ms)
            )
            for name, entry in self._entries.items()
        }
        if kept != self._entries and self._key is not None:
            self._write(kept)

    def _retired_of(self, name: str, value: str, now_ms: int) -> tuple[Retired, ...]:
        entry = self._entries.get(name)
        if entry is None or entry.value is None:
            return ()
        retired = [old for old in entry.retired if old.until_ms > now_ms and old.value != value]
        if entry.value != value and is_scanned_for(entry.value):
            retired.append(Retired(entry.value, now_ms + RETIRED_MS))
        return tuple(retired[-RETIRED_MAX:])

    def _unlock(self, data: bytes) -> None:
        self._lock = read_lock(data)
        self._entries = dict(load(data, None))
        try:
            key = self._keys.find(self._lock)
            self._entries = dict(load(data, key))
        except SecretStoreLocked as locked:
            self.locked = str(locked)
            self.locked_hint = locked.hint
        else:
            self._key = key

    def _require_key(self, kind: KeyKind | None) -> None:
        if self.locked:
            raise SecretStoreLocked(self.locked, hint=self.locked_hint)
        if self._key is None:
            self._lock, self._key = self._made.get(kind) or self._keys.make(kind)
            self._made.clear()
        elif kind is not None and self._lock is not None and kind is not self._lock.kind:
            raise BadRequest(f"the vault already uses a {self._lock.kind} key; omit --key")

    def _write(self, entries: dict[str, SecretEntry]) -> None:
        assert self._lock is not None, "a key was made"
        assert self._key is not None, "a key was made"
        data = dump(entries.values(), self._lock, self._key, draw=secrets.token_bytes)
        try:
            write_private(self._path, data)
        except OSError as failure:
            why = (failure.strerror or "unwritable").lower()
            raise Unavailable(f"{self._path}: {why}", hint="akshi-node doctor") from failure
        self._entries = entries


def _damaged(path: Path, malformed: Malformed) -> Damaged:
    return Damaged(
        f"{path}: {malformed.why}",
        hint="restore a copy of the file, or delete it and store every secret again",
    )
