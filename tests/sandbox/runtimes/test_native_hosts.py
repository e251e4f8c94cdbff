"""Tier 2 as root and as the user `nobody`, on hosts with and without user namespaces."""

from functools import partial
from pathlib import Path

import pytest
import trio

from sandbox.ports import AttemptCompleted, AttemptFailed, Outcome
from sandbox.runtimes.native.program import COMMAND, probe
from sandbox.runtimes.native.runtime import NativeRuntime
from tests.attacks.jail_helpers import IS_ROOT, NOBODY, launcher_as
from tests.sandbox.runtimes.native_world import Clerk, native, needs_jail
from tests.sandbox.runtimes.user_namespaces import NO_USERS

pytestmark = [
    pytest.mark.slow("processes"),
    needs_jail,
    pytest.mark.skipif(not IS_ROOT, reason="only root can be other users"),
]

LIMITS = """
import os, pwd, socket, threading
assert os.getppid() == 1 and not os.path.exists("/proc/self/status"), "no jail"
assert 0 not in (*os.getresuid(), *os.getresgid(), *os.getgroups()), "root"
assert socket.gethostbyname("example.org").startswith("127."), "another network"
threading.stack_size(1 << 18)
try:
    for count in range(100):
        threading.Thread(target=threading.Event().wait, daemon=True).start()
except RuntimeError:
    print(pwd.getpwuid(os.getuid()).pw_name, count, os.getuid() == 65_534)
"""


async def run(nursery: trio.Nursery, folder: Path, command: tuple[str, ...]) -> Outcome:
    clerk = Clerk(nursery, command)
    find_jail = partial(probe, command)
    clerk.runtime = NativeRuntime(lines=clerk.node, command=command, find_jail=find_jail)
    await clerk.start(native(folder, LIMITS))
    return await clerk.run()


async def test_user_nobody_gets_the_whole_jail(nursery: trio.Nursery, folder: Path) -> None:
    done = await run(nursery, folder, launcher_as(NOBODY))
    assert done == AttemptCompleted('[{"text":"agent 61 True"}]')  # and three processes


async def test_root_needs_no_user_namespace(nursery: trio.Nursery, folder: Path) -> None:
    done = await run(nursery, folder, (*COMMAND[:-1], "-c", NO_USERS))
    assert done == AttemptCompleted('[{"text":"agent 61 False"}]')


async def test_missing_namespaces_are_reported_to_user_nobody(
    nursery: trio.Nursery, folder: Path
) -> None:
    failed = await run(nursery, folder, (*launcher_as(NOBODY)[:-1], "-c", NO_USERS))
    assert isinstance(failed, AttemptFailed)
    assert failed.code == "agent-stopped"
    assert "namespaces here" in failed.why


async def test_root_is_told_to_open_a_private_folder(nursery: trio.Nursery, folder: Path) -> None:
    folder.chmod(0o700)
    failed = await run(nursery, folder, COMMAND)
    assert isinstance(failed, AttemptFailed)
    assert f"chmod -R o+rX {folder}" in failed.why
