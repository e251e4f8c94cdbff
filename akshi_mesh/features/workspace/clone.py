"""Clone the owner's repository for a conversation.

This is the only time that git runs in a workspace outside the jail. Afterward the agent controls
the clone's hooks and configuration, so git could execute the agent's code.
"""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from sandbox.errors import FaultCode, PortRefused
from sandbox.runtimes.native.in_jail.acp.akshi_git import BASE

# Keep build artifacts out of patches, even if the repository does not ignore them.
_EXCLUDED: Final = "__pycache__/\n.pytest_cache/\n.venv/\nnode_modules/\n"
# Replaces the user's git configuration. The owner chose the repository, so it is safe regardless of
# which user owns it. The reflog is disabled because it would reveal the repository's path.
_SETTINGS: Final = "[safe]\ndirectory = *\n[core]\nlogAllRefUpdates = false\n"
# This git command succeeds in a repository that was cloned with --filter.
_IS_PARTIAL: Final = ("config", "--get-regexp", r"^remote\..*\.promisor$|\.partialclone$")


async def clone(repository: str, target: Path) -> None:
    """Clone the current branch of `repository` into `target`, without a remote.

    Raises:
        PortRefused: git failed.
        OSError: writing to disk failed.
    """
    settings = target.with_name("gitconfig")
    settings.write_text(_SETTINGS)

    async def git(*argv: str, why: str = "") -> None:
        if error := await _why_failed(argv, settings):
            why = why or error.replace(str(target), "the clone").replace(
                repository, "the workspace"
            )
            raise PortRefused(
                FaultCode.UNAVAILABLE, f"could not clone the agent's repository: {why}"
            )

    # A local clone would hard-link all of the owner's objects for the agent to read and modify.
    options = ("--quiet", "--no-local", "--single-branch", "--template=")
    try:
        await git("clone", *options, "--", repository, str(target))
    except PortRefused:
        if await _why_failed(("-C", repository, *_IS_PARTIAL), settings):
            raise
        # A partial clone is missing old files, but usually has the current ones.
        why = "it is a partial clone that is missing files of its last commit; use a full clone"
        await git("clone", *options, "--depth=1", "--", repository, str(target), why=why)
    await git("-C", str(target), "update-ref", BASE, "HEAD", why="it has no commit yet")
    await git("-C", str(target), "remote", "remove", "origin")
    (target / ".git/info").mkdir(exist_ok=True)
    (target / ".git/info/exclude").write_text(_EXCLUDED)
    settings.unlink()


async def _why_failed(argv: tuple[str, ...], settings: Path) -> str:
    """Run git, and return its error message, or an empty string on success."""
    environment = {
        "PATH": os.environ.get("PATH", os.defpath),
        "GIT_CONFIG_GLOBAL": str(settings),
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_ALLOW_PROTOCOL": "file",
        "GIT_NO_LAZY_FETCH": "1",  # a partial clone would fetch into the owner's repository
    }
    try:
        done = await trio.run_process(
            ["git", *argv],
            env=environment,
            cwd="/",
            stdout=subprocess.DEVNULL,
            capture_stderr=True,
            check=False,
            umask=0o022,
            start_new_session=True,
            deliver_cancel=_kill_all,
        )
    except FileNotFoundError:
        return "git is not installed on the agent's machine"
    error = " ".join(done.stderr.decode(errors="replace").split())
    return "" if done.returncode == 0 else error[:300] or "git failed without an error message"


async def _kill_all(process: trio.Process) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
