"""A node's security directory, and helpers for writing files safely.

    $AKSHI_HOME_DIR/security/          0700
        node_key.pem                   0600, never overwritten
        revocation.cbor                0600, to be copied to offline storage
        trust.json                     0600

Writes are atomic and durable: write a temporary file, fsync it, rename it, and fsync the directory.
Private files that other users can access are rejected.

Every command loads this module, but few need a key or the trust store, so those imports are
deferred.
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
from typing import TYPE_CHECKING, BinaryIO, Final

from identity.errors import (
    FileExists,
    FileMissing,
    KeyFileError,
    Malformed,
    MalformedKey,
    PassphraseNeeded,
)
from identity.urgent_writes import room

if TYPE_CHECKING:
    from identity.keys import SigningKey
    from identity.trust import TrustStore

SECURITY: Final = "security"
NODE_KEY: Final = "node_key.pem"
REVOCATION: Final = "revocation.cbor"
TRUST: Final = "trust.json"
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def create_node_key(
    home: Path, passphrase: str | None = None, *, network: str | None = None
) -> SigningKey:
    """Create the node's key and its revocation certificate.

    Raises:
        FileExists: A key already exists. It is the node's identity and is never overwritten.
        KeyFileError: Other users can access the directory.
        MalformedKey: The passphrase is empty.
    """
    from identity import keys
    from identity.attestation import seal_revocation
    from identity.envelope import NETWORK, NONCE_BYTES

    directory = home / SECURITY
    make_private_directory(directory)
    _check_directory(directory)
    key = keys.SigningKey.from_seed(secrets.token_bytes(keys.SEED_BYTES))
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
        network=NETWORK if network is None else network,
        nonce=secrets.token_bytes(NONCE_BYTES),
        issued_ms=time.time_ns() // 1_000_000,
    )
    write_private(directory / REVOCATION, revocation)
    return key


def load_node_key(home: Path, passphrase: str | None = None) -> SigningKey:
    """Load the node's key. Decrypting an encrypted key takes 0.4 s and 256 MiB.

    Raises:
        FileMissing: The home has not been initialized.
        KeyFileError: The file is unsafe, or the passphrase is wrong.
        Malformed: The file does not contain a supported key.
        PassphraseNeeded: The key is encrypted and `passphrase` is None.
    """
    from identity import keys

    path = home / SECURITY / NODE_KEY
    data = read_private(path, bytes_max=keys.FILE_BYTES_MAX)
    try:
        return keys.SigningKey.from_seed(keys.read_pem(data, passphrase, path=str(path)))
    except MalformedKey as failure:
        raise Malformed(str(path), str(failure)) from failure


def is_key_sealed(home: Path) -> bool:
    """Return whether the node's key is encrypted with a passphrase."""
    try:
        load_node_key(home)
    except PassphraseNeeded:
        return True
    return False


def load_key_asking(home: Path, passphrase: Callable[[], str]) -> SigningKey:
    """Like `load_node_key`, but call `passphrase()` if the key turns out to be encrypted."""
    try:
        return load_node_key(home)
    except PassphraseNeeded:
        return load_node_key(home, passphrase())


def load_revocation(home: Path) -> bytes:
    """Load the signed revocation certificate for this node's key."""
    from identity.envelope import ENVELOPE_BYTES_MAX

    return read_private(home / SECURITY / REVOCATION, bytes_max=ENVELOPE_BYTES_MAX)


def load_trust(home: Path) -> TrustStore:
    """Load the trust store, or return an empty one if the file does not exist.

    Raises:
        KeyFileError: The file is unsafe.
        NewerFormat: A later release wrote the file.
        Malformed: The file's content is invalid.
    """
    from identity.trust import JSON_LENGTH_MAX, TrustStore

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
        hint = f"fix the file, or start with an empty trust store: {move_away(path)}"
        raise Malformed("trust", f"{path}: {why}", hint=hint) from failure


def save_trust(home: Path, store: TrustStore) -> None:
    """Write the trust store durably, so that a power loss cannot restore removed trust."""
    write_private(home / SECURITY / TRUST, store.to_json().encode())


def write_private(path: Path, data: bytes, *, replace: bool = True) -> None:
    """Write `data` to `path` with mode 0600, atomically and durably.

    Raises:
        FileExists: `path` exists and `replace` is false.
        KeyFileError: Other users can access the directory.
        FileMissing: The directory does not exist.
        OSError: The write failed. Any existing file is left intact.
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
    """Atomically replace `path` with `data`. See `replacing` for the options."""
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
    """Yield a temporary file that atomically replaces `path` if the block succeeds.

    After a crash or power loss, `path` is either the old file or the complete new one. A symlink at
    `path` is replaced, not followed. The yielded file's `name` is its temporary path.

    Args:
        path: The destination.
        mode: The new file's permissions, before the umask is applied.
        like_old: Preserve an existing file's permissions and, when running as root, its owner.
        must_be_new: Raise FileExistsError instead of replacing an existing file.
        is_durable: Whether to fsync. Without it, a power loss can leave an empty file.

    Raises:
        OSError: The write failed. Any existing file is left intact.
    """
    temporary = path.with_name(f".{path.name[:48]}.{secrets.token_hex(8)}")
    try:
        with room(), open(temporary, "xb", opener=partial(os.open, mode=mode)) as file:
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
            path.hardlink_to(temporary)  # unlike a rename, a link never replaces a file
        else:
            temporary.replace(path)
    except OSError as failure:
        # Report the destination, since the temporary name means nothing to the user.
        if failure.filename in (temporary, str(temporary)):
            failure.filename = str(path)
            failure.filename2 = None
        raise
    finally:
        with suppress(FileNotFoundError, NotADirectoryError):
            temporary.unlink()
    if is_durable:
        with suppress(PermissionError):  # a directory can be writable but not readable
            flush_path(path.parent)


def flush_to_disk(descriptor: int, *, only_data: bool = False) -> None:
    """Flush a file to stable storage, so that it survives a power loss. Raises OSError."""
    if sys.platform == "darwin":  # its fsync leaves the data in the drive's cache
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as failure:  # unsupported on some file systems, such as network mounts
            if failure.errno not in {errno.ENOTSUP, errno.EINVAL, errno.ENOTTY}:
                raise
    (getattr(os, "fdatasync", os.fsync) if only_data else os.fsync)(descriptor)


def flush_path(path: Path) -> None:
    """Flush a file, or the list of names in a directory, to stable storage. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        flush_to_disk(descriptor)
    finally:
        os.close(descriptor)


def create_anew(path: Path, mode: int = 0o666) -> BinaryIO:
    """Delete `path` if it exists, and create a new file there for writing.

    Use this for predictable temporary names outside the home, where another user or a cloned
    project may have planted a symlink or file.

    Raises:
        OSError: The existing file could not be deleted, or was recreated in the meantime.
    """
    path.unlink(missing_ok=True)
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode), "wb")


def write_own(path: Path, data: bytes) -> None:
    """Write to a user-specified path, refusing links and files that belong to another user.

    Raises:
        OSError: The write failed, or the existing file is unsafe.
    """
    flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    if path.is_symlink():
        raise PermissionError(errno.EPERM, "the path is a link; choose another name")
    with os.fdopen(os.open(path, flags, 0o666), "wb") as file:
        found = os.fstat(file.fileno())
        if found.st_uid != os.geteuid() or found.st_nlink > 1 or not stat.S_ISREG(found.st_mode):
            raise PermissionError(
                errno.EPERM,
                "the path is hard-linked, or is not a regular file that you own; choose "
                "another name",
            )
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
        except OSError:  # it may already exist; only a failure on the final directory matters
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
        raise KeyFileError(str(path), f"belongs to user {found.st_uid}, not to the current user")
    if found.st_mode & _OTHERS:
        why = f"mode {stat.S_IMODE(found.st_mode):04o} gives other users access"
        raise KeyFileError(str(path), why, hint=f"chmod {remedy} {shlex.quote(str(path))}")
