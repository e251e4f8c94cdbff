"""Change runtime.toml, from a command or in a node: lock, edit, check, write, reload, undo.

    with changing(path) as edit:
        edit.set((*edit.agent("clerk"), "capabilities", "journal"), True)
    with undone_on_failure(edit):
        store_the_secret()
    with reloading():
        node.call(node_operations.reload)

Changes take turns, also those of different processes, so none loses another. Ask people and
servers before `changing`: the next change waits for the block.
"""

import fcntl
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from akshi_mesh.errors import CommandFailed, OperatorError

if TYPE_CHECKING:  # tomlkit is slow to import, and most runs change nothing
    from akshi_mesh.config.edit import ConfigEdit
    from akshi_mesh.config.model import Config
    from akshi_mesh.process.home import Home
    from akshi_mesh.transport.broker_url import BrokerUrl

# A change takes milliseconds. Whoever may read the file may also lock it, so after this time a
# change goes on without the lock; `ConfigEdit.write` still refuses a file that has changed.
LOCK_WAIT_S_MAX: Final = 1.0
POLL_S: Final = 0.01


def config_file(config: "Config", home: "Home") -> Path:
    """Return the file from which `config` was read, or where the home would have it."""
    return Path(config.source or home.config_path)


@contextmanager
def changing(path: Path) -> Iterator["ConfigEdit"]:
    """Yield the file as it is now, and write the block's changes unless it raises.

    Raises:
        UsageError: the result is not valid, or cannot be written. The file is as it was.
    """
    from akshi_mesh.config.edit import ConfigEdit

    with _locked(path):
        edit = ConfigEdit(path)
        yield edit
        if edit.is_changed:
            edit.write()


def commit(edit: "ConfigEdit") -> None:
    """Write an `edit` whose making took long, as with a trial.

    Raises:
        UsageError: as `changing`, or the file has changed meanwhile.
    """
    with _locked(edit.path):
        edit.write()


def undo(edit: "ConfigEdit") -> None:
    """Take back the written `edit`, unless a later change stands on it."""
    with _locked(edit.path):
        edit.undo()


@contextmanager
def undone_on_failure(edit: "ConfigEdit") -> Iterator[None]:
    """Call `undo` if the block raises."""
    try:
        yield
    except BaseException:
        undo(edit)
        raise


@contextmanager
def reloading(failure: type[OperatorError] = CommandFailed) -> Iterator[None]:
    """Raise `failure` if the running node refuses the written file within the block."""
    try:
        yield
    except OperatorError as refusal:
        why = f"runtime.toml is written, but the node has not taken it: {refusal}"
        raise failure(why, hint=refusal.hint or "akshi-node reload") from refusal


async def set_in_node(
    path: Path, reload: Callable[[], Awaitable[object]], section: str, values: Mapping[str, object]
) -> None:
    """Set keys of a section, or remove those that are None, and let the running node take them.

    Raises:
        OperatorError: the result is not valid, or the node refuses it. The file is as it was.
    """
    import trio

    def write() -> "ConfigEdit":
        with changing(path) as edit:
            for key, value in values.items():
                if value is not None:
                    edit.set((section, key), value)
                elif edit.get((section, key)) is not None:
                    edit.remove((section, key))
        return edit

    with undone_on_failure(await trio.to_thread.run_sync(write)):
        await reload()


def write_brokers(
    path: Path, *, add: "Iterable[BrokerUrl]", drop: "Iterable[BrokerUrl]" = ()
) -> None:
    """Change `[mesh] brokers`; the lines that stay keep their comments. Raises UsageError."""
    with changing(path) as edit:
        written = edit.check().mesh.brokers
        unwanted = set(drop) - set(add)
        if unwanted.intersection(written):
            edit.set(("mesh", "brokers"), [str(url) for url in written if url not in unwanted])
        for url in dict.fromkeys(add):
            if url not in written:
                edit.append(("mesh", "brokers"), str(url))


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Lock the file itself: a lock file beside it would change the folder of a native agent."""
    until_s = time.monotonic() + LOCK_WAIT_S_MAX
    while time.monotonic() < until_s:
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:  # it is new, or `ConfigEdit` will say what is wrong
            break
        try:
            if _holds(descriptor, path):
                yield
                return
        finally:
            os.close(descriptor)
        time.sleep(POLL_S)
    yield


def _holds(descriptor: int, path: Path) -> bool:
    """Take the lock, and return True unless another has it or has replaced the file."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except BlockingIOError:
        return False
    except OSError:  # this file system has no locks
        return True
