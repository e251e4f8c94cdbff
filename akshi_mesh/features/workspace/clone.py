"""Clone the owner's repository for a conversation.

This is the only git that runs outside the jail, and it ends before the agent sees the clone. Later,
the clone's hooks and settings are the agent's, and would run its programs.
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

# What tool chains leave behind is in no patch, even if the repository does not ignore it.
_EXCLUDED: Final = "__pycache__/\n.pytest_cache/\n.venv/\nnode_modules/\n"
# In place of the user's settings. The owner has named the repository, whichever user it belongs to.
# The log of references would have its path.
_SETTINGS: Final = "[safe]\ndirectory = *\n[core]\nlogAllRefUpdates = false\n"
# This git command succeeds in a repository that was cloned with --filter.
_IS_PARTIAL: Final = ("config", "--get-regexp", r"^remote\..*\.promisor$|\.partialclone$")


async def clone(repository: str, target: Path) -> None:
    """Make `target` a clone with the current branch of `repository`, and without a remote.

    Raises:
        PortRefused: git has failed.
        OSError: the disk cannot be written.
    """
    settings = target.with_name("gitconfig")
    settings.write_text(_SETTINGS)

    async def git(*argv: str, why: str = "") -> None:
        if said := await _why_failed(argv, settings):
            why = why or said.replace(str(target), "the clone").replace(repository, "the workspace")
            raise PortRefused(
                FaultCode.UNAVAILABLE, f"the agent's repository was not cloned: {why}"
            )

    # Not local: with hard links, the agent could change the owner's objects, and read all of them.
    options = ("--quiet", "--no-local", "--single-branch", "--template=")
    try:
        await git("clone", *options, "--", repository, str(target))
    except PortRefused:
        if await _why_failed(("-C", repository, *_IS_PARTIAL), settings):
            raise
        # A partial clone lacks old files, and has those of its last commit.
        why = "it is a partial clone that lacks files of its last commit; make it a whole clone"
        await git("clone", *options, "--depth=1", "--", repository, str(target), why=why)
    await git("-C", str(target), "update-ref", BASE, "HEAD", why="it has no commit yet")
    await git("-C", str(target), "remote", "remove", "origin")
    (target / ".git/info").mkdir(exist_ok=True)
    (target / ".git/info/exclude").write_text(_EXCLUDED)
    settings.unlink()


async def _why_failed(argv: tuple[str, ...], settings: Path) -> str:
    """Run git, and return the reason for its failure, or an empty text."""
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
    said = " ".join(done.stderr.decode(errors="replace").split())
    return "" if done.returncode == 0 else said[:300] or "git has failed"


async def _kill_all(process: trio.Process) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
