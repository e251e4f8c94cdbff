"""The security directory of a node: its key, its revocation and its trust store.

    $AKSHI_HOME_DIR/security/          0700
        node_key.pem                   0600, never overwritten
        revocation.cbor                0600, to be copied to another machine
        trust.json                     0600

A file is written under a temporary name, fsynced and renamed, and its directory is fsynced. So
after a power cut there is either the old file or the new one. Files that other users can read are
refused.
"""

import errno
import os
import secrets
import shlex
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from identity import keys
from identity.attestation import seal_revocation
from identity.envelope import ENVELOPE_BYTES_MAX, NETWORK, NONCE_BYTES
from identity.errors import (
    FileExists,
    FileMissing,
    KeyFileError,
    Malformed,
    MalformedKey,
    PassphraseNeeded,
)
from identity.keys import SEED_BYTES, SigningKey
from identity.trust import JSON_LENGTH_MAX, TrustStore
from identity.urgent_writes import room

SECURITY: Final = "security"
NODE_KEY: Final = "node_key.pem"
REVOCATION: Final = "revocation.cbor"
TRUST: Final = "trust.json"
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def create_node_key(
    home: Path, passphrase: str | None = None, *, network: str = NETWORK
) -> SigningKey:
    """Create the node's key and its revocation.

    Raises:
        FileExists: there is a key already. It is the node's identity and is never overwritten.
        KeyFileError: the directory is readable by others.
        MalformedKey: an empty passphrase.
    """
    directory = home / SECURITY
    make_private_directory(directory)
    _check_directory(directory)
    key = SigningKey.from_seed(secrets.token_bytes(SEED_BYTES))
    if passphrase is None:
        pem = keys.plain_pem(key.seed)
    else:
        pem = keys.sealed_pem(
            key.seed,
            passphrase,
            salt=secrets.token_bytes(keys.SALT_BYTES),
            nonce=secrets.token_bytes(keys.BOX_NONCE_BYTES),
        )
    # Write the key first, and never replace one: if two processes race here, one fails before it
    # writes a revocation for a key that does not exist.
    write_private(directory / NODE_KEY, pem, replace=False)
    revocation = seal_revocation(
        key,
        network=network,
        nonce=secrets.token_bytes(NONCE_BYTES),
        issued_ms=time.time_ns() // 1_000_000,
    )
    write_private(directory / REVOCATION, revocation)
    return key


def load_node_key(home: Path, passphrase: str | None = None) -> SigningKey:
    """Return the node's key.

    Raises:
        FileMissing: no `init` here yet.
        KeyFileError: readable by others, a link, or somebody else's; or a wrong passphrase.
        Malformed: not a key in a form that we read.
        PassphraseNeeded: the key is encrypted and `passphrase` is None.

    Cost: 0.4 s and 256 MiB if the key is encrypted, else nothing.
    """
    path = home / SECURITY / NODE_KEY
    data = read_private(path, bytes_max=keys.FILE_BYTES_MAX)
    try:
        return SigningKey.from_seed(keys.read_pem(data, passphrase, path=str(path)))
    except MalformedKey as failure:
        raise Malformed(str(path), str(failure)) from failure


def load_key_asking(home: Path, passphrase: Callable[[], str]) -> SigningKey:
    """Return the node's key; call `passphrase` if it is encrypted. Raises as `load_node_key`."""
    try:
        return load_node_key(home)
    except PassphraseNeeded:
        return load_node_key(home, passphrase())


def load_revocation(home: Path) -> bytes:
    """Return the revocation of the node's own key, to open or to copy."""
    return read_private(home / SECURITY / REVOCATION, bytes_max=ENVELOPE_BYTES_MAX)


def load_trust(home: Path) -> TrustStore:
    """Return the trust store; if there is no file, the store is empty.

    Raises:
        KeyFileError: as `load_node_key`.
        NewerFormat: a later release wrote it.
        Malformed: the file is not what `save_trust` writes.
    """
    path = home / SECURITY / TRUST
    try:
        data = read_private(path, bytes_max=JSON_LENGTH_MAX)
    except FileMissing:
        return TrustStore()
    try:
        # Accept the byte order mark that some editors write.
        return TrustStore.from_json(data.decode("utf-8-sig"))
    except (UnicodeDecodeError, Malformed) as failure:
        why = failure.why if isinstance(failure, Malformed) else "not utf-8"
        hint = f"correct it, or start with nobody trusted: {move_away(path)}"
        raise Malformed("trust", f"{path}: {why}", hint=hint) from failure


def save_trust(home: Path, store: TrustStore) -> None:
    """Write the trust store durably: a power cut afterwards cannot bring back removed trust."""
    write_private(home / SECURITY / TRUST, store.to_json().encode())


def write_private(path: Path, data: bytes, *, replace: bool = True) -> None:
    """Write `data` to `path` with mode 0600, atomically and durably.

    Raises:
        FileExists: something is there and `replace` is false.
        KeyFileError: the directory is readable by others.
        FileMissing: there is no such directory.
        OSError: the disk is full, read-only, or broken; what was at `path` is still there.
    """
    _check_directory(path.parent)
    try:
        with replacing(path, must_be_new=not replace) as file:
            file.write(data)
    except FileExistsError as failure:
        raise FileExists(str(path)) from failure


def replace_file(
    path: Path, data: bytes, *, mode: int = 0o600, like_old: bool = False, is_durable: bool = True
) -> None:
    """Write `data` to `path` in one step, as `replacing` does."""
    with replacing(path, mode=mode, like_old=like_old, is_durable=is_durable) as file:
        file.write(data)


@contextmanager
def replacing(
    path: Path,
    *,
    mode: int = 0o600,
    like_old: bool = False,
    must_be_new: bool = False,
    is_durable: bool = True,
) -> Iterator[BinaryIO]:
    """Yield a new file, which takes the place of `path` if the block ends without an error.

    After a crash or a power cut, `path` is the old file or the whole new one. A link at `path` is
    replaced, not followed. The `name` of the new file is its temporary path.

    Args:
        path: where the file belongs.
        mode: the permissions of the file, less the umask.
        like_old: keep the permissions of a file that is there; under root, also its owner.
        must_be_new: raise FileExistsError instead of replacing anything.
        is_durable: wait for the disk; without this, a power cut can leave an empty file.

    Raises:
        OSError: the disk is full, read-only, or broken; what was at `path` is still there.
    """
    beside = path.with_name(f".{path.name[:48]}.{secrets.token_hex(8)}")
    try:
        with room(), open(beside, "xb", opener=partial(os.open, mode=mode)) as file:
            if like_old and path.exists():
                old = path.stat()
                if os.geteuid() == 0:
                    os.fchown(file.fileno(), old.st_uid, old.st_gid)
                os.fchmod(file.fileno(), stat.S_IMODE(old.st_mode))
            yield file
            if is_durable:
                file.flush()
                flush_to_disk(file.fileno())
        if must_be_new:
            path.hardlink_to(beside)  # unlike a rename, a link never replaces a file
        else:
            beside.replace(path)
    except OSError as failure:
        if failure.filename in (beside, str(beside)):  # nobody knows the temporary name
            failure.filename = str(path)
            failure.filename2 = None
        raise
    finally:
        with suppress(FileNotFoundError, NotADirectoryError):
            beside.unlink()
    if is_durable:
        with suppress(PermissionError):  # a folder may allow writing, but not reading
            _fsync_directory(path.parent)


def flush_to_disk(descriptor: int, *, only_data: bool = False) -> None:
    """Return when what was written to a file survives a loss of power. Raises OSError."""
    if sys.platform == "darwin":  # its fsync leaves the data in the drive's cache
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as failure:  # some file systems, such as those of a network, lack it
            if failure.errno not in {errno.ENOTSUP, errno.EINVAL, errno.ENOTTY}:
                raise
    (getattr(os, "fdatasync", os.fsync) if only_data else os.fsync)(descriptor)


def create_anew(path: Path, mode: int = 0o666) -> BinaryIO:
    """Remove what is at `path`, and open a new file there for writing.

    Use this for a temporary file with a known name outside of the home: another user or a cloned
    project may have put a link or a file of its own there.

    Raises:
        OSError: what is there cannot be removed, or was put there again.
    """
    path.unlink(missing_ok=True)
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode), "wb")


def write_own(path: Path, data: bytes) -> None:
    """Write a file that a person has named, but not through a link or into another user's file.

    Raises:
        OSError: it cannot be written, or somebody else has prepared it.
    """
    flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    if path.is_symlink():
        raise PermissionError(errno.EPERM, "it is a link; choose another name")
    with os.fdopen(os.open(path, flags, 0o666), "wb") as file:
        found = os.fstat(file.fileno())
        if found.st_uid != os.geteuid() or found.st_nlink > 1 or not stat.S_ISREG(found.st_mode):
            raise PermissionError(errno.EPERM, "it is not a file of your own; choose another name")
        file.truncate()
        file.write(data)


def read_private(path: Path, *, bytes_max: int) -> bytes:
    """Return the content of a file that only this user can read.

    Raises:
        FileMissing, KeyFileError; Malformed if longer than `bytes_max`.
    """
    _check_directory(path.parent)
    try:
        # Without O_NONBLOCK, opening a FIFO would wait for a writer. The check below refuses it.
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK)
    except FileNotFoundError as failure:
        raise FileMissing(str(path)) from failure
    except OSError as failure:
        raise KeyFileError(str(path), f"cannot be opened: {failure.strerror}".lower()) from failure
    try:
        found = os.fstat(descriptor)
        if not stat.S_ISREG(found.st_mode):
            raise KeyFileError(str(path), "not a regular file", hint=move_away(path))
        _check_owner_and_mode(path, found, remedy="0600")
        with os.fdopen(descriptor, "rb", closefd=False) as file:
            data = file.read(bytes_max + 1)
    finally:
        os.close(descriptor)
    if len(data) > bytes_max:
        raise Malformed(str(path), f"longer than {bytes_max} bytes")
    return data


def make_private_directory(directory: Path) -> list[Path]:
    """Create `directory` and its missing parents with mode 0700, whatever the umask is.

    Returns:
        The new directories, the outermost first. If two processes race, only one of them
        returns each directory.

    Raises:
        OSError: the directory cannot be created, or a file has its name.
    """
    made: list[Path] = []
    for path in (*reversed(directory.parents), directory):
        try:
            path.mkdir(mode=0o700)
            made.append(path)
        except OSError:  # it exists, or it cannot be created: the last directory decides
            if path == directory and not path.is_dir():
                for empty in reversed(made):
                    empty.rmdir()
                raise
    return made


def move_away(path: Path) -> str:
    """Return a shell command that moves `path` out of the way without deleting anything."""
    return f"mv {shlex.quote(str(path))} {shlex.quote(f'{path}.aside')}"


def _check_directory(directory: Path) -> None:
    try:
        found = directory.lstat()
    except FileNotFoundError as failure:
        raise FileMissing(str(directory)) from failure
    if not stat.S_ISDIR(found.st_mode):
        raise KeyFileError(str(directory), "not a directory")
    _check_owner_and_mode(directory, found, remedy="0700")


def _check_owner_and_mode(path: Path, found: os.stat_result, *, remedy: str) -> None:
    if found.st_uid != os.geteuid():
        raise KeyFileError(str(path), f"belongs to user {found.st_uid}, not to us")
    if found.st_mode & _OTHERS:
        why = f"mode {stat.S_IMODE(found.st_mode):04o} lets others in"
        raise KeyFileError(str(path), why, hint=f"chmod {remedy} {shlex.quote(str(path))}")


def _fsync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        flush_to_disk(descriptor)
    finally:
        os.close(descriptor)
