"""Edit runtime.toml safely from a command or a node: lock, validate, write, reload and undo.

    with changing(path) as edit:
        edit.set((*edit.agent("clerk"), "capabilities", "journal"), True)
    with undone_on_failure(edit):
        store_the_secret()
    with reloading():
        node.call(node_operations.reload)

Edits are serialized across processes, so that none is lost. Prompt the user and contact servers
before entering `changing`, because it holds the lock.
"""

import fcntl
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from akshi_mesh.errors import CommandFailed, OperatorError

if TYPE_CHECKING:  # tomlkit is slow to import, and most runs change nothing
    from akshi_mesh.config.edit import ConfigEdit
    from akshi_mesh.config.model import Config
    from akshi_mesh.config.stale_rules import StaleRule
    from akshi_mesh.process.home import Home
    from akshi_mesh.transport.broker_url import BrokerUrl

# An edit takes milliseconds. Anyone who can read the file can also lock it, so after this timeout
# the edit proceeds without the lock. `ConfigEdit.write` still detects concurrent changes.
LOCK_WAIT_S_MAX: Final = 1.0
POLL_S: Final = 0.01


def config_file(config: Config, home: Home) -> Path:
    """Return the file that `config` was read from, or the home's default runtime.toml path."""
    return Path(config.source or home.config_path)


@contextmanager
def changing(path: Path) -> Iterator[ConfigEdit]:
    """Lock the file and yield an editor for it. Changes are saved unless the block raises.

    Raises:
        UsageError: The result is invalid or cannot be written. The file is unchanged.
    """
    from akshi_mesh.config.edit import ConfigEdit

    with _locked(path):
        edit = ConfigEdit(path)
        yield edit
        if edit.is_changed:
            edit.write()


def delete_stale_rules(path: Path, stale: Sequence[StaleRule]) -> list[str]:
    """Delete the standing rules whose permissions were removed from the file by hand. Blocks.

    Return a note for the owner on each rule. A file that cannot be written keeps its rules, because
    that must not hold up the revocation.
    """
    from akshi_mesh.config.stale_rules import drop_rules

    if not stale:
        return []
    dropped = []
    outcome = "was deleted along with its permission"
    try:
        with changing(path) as edit:
            dropped = drop_rules(edit, stale)
    except OperatorError as failure:
        outcome = f"has lost its permission, and should be deleted by hand: {failure}"
    return [f"the rule {rule.text!r} of {rule.agent} {outcome}" for rule in dropped]


def commit(edit: ConfigEdit) -> None:
    """Save an edit that was prepared without the lock, for example during a slow test run.

    Raises:
        UsageError: The result is invalid or cannot be written, or the file has changed since.
    """
    with _locked(edit.path):
        edit.write()


def undo(edit: ConfigEdit) -> None:
    """Revert a saved edit, unless the file has changed again since."""
    with _locked(edit.path):
        edit.undo()


@contextmanager
def undone_on_failure(edit: ConfigEdit) -> Iterator[None]:
    """Revert the saved configuration `edit` if the `with` block raises."""
    try:
        yield
    except BaseException:
        undo(edit)
        raise


@contextmanager
def reloading(failure: type[OperatorError] = CommandFailed) -> Iterator[None]:
    """Wrap a configuration reload, re-raising an `OperatorError` as the exception type `failure`.

    The new message explains that runtime.toml was saved but not applied.
    """
    try:
        yield
    except OperatorError as refusal:
        why = f"saved runtime.toml, but the node did not apply it: {refusal}"
        raise failure(why, hint=refusal.hint or "akshi-node reload") from refusal


async def set_in_node(
    path: Path, reload: Callable[[], Awaitable[object]], section: str, values: Mapping[str, object]
) -> None:
    """Set keys in a runtime.toml section and reload the node. A value of None removes its key.

    Raises:
        OperatorError: The result is invalid, or the node rejected it. The file is unchanged.
    """
    import trio

    def write() -> ConfigEdit:
        with changing(path) as edit:
            for key, value in values.items():
                if value is None:
                    edit.remove((section, key))
                else:
                    edit.set((section, key), value)
        return edit

    with undone_on_failure(await trio.to_thread.run_sync(write)):
        await reload()


def write_brokers(path: Path, *, add: Iterable[BrokerUrl], drop: Iterable[BrokerUrl] = ()) -> None:
    """Add and remove URLs in `[mesh] brokers`. Raises UsageError."""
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
    """Lock the configuration file during the block, if that is possible within LOCK_WAIT_S_MAX.

    No separate lock file is created, because it could alter a native agent's source directory.
    """
    until_s = time.monotonic() + LOCK_WAIT_S_MAX
    while time.monotonic() < until_s:
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:  # the file does not exist yet, or `ConfigEdit` will report the error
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
    """Try to lock the file. Return False if another process holds the lock or replaced the file."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except BlockingIOError:
        return False
    except OSError:  # this file system has no locks
        return True
