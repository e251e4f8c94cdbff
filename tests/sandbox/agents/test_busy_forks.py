"""A busy fork, which copies pages back, shows nothing of one task to the next."""

import json
import subprocess
from pathlib import Path

import pytest

from sandbox.agents import pool
from sandbox.runtimes.wasm.zygote import COMMAND, Zygote
from sandbox.worker.snapshot import DISCARDS_BEFORE_BARRIER
from tests.attacks.jail_helpers import IS_ROOT, NOBODY, ORDINARY, world_executable_python
from tests.forks import ForkedZygote
from tests.sandbox.fakes import FRIEND, STRANGER, spec
from tests.sandbox.runtimes import hoarder

pytestmark = pytest.mark.slow("processes")

AS_ORDINARY = ("/usr/bin/setpriv", f"--reuid={ORDINARY}", f"--regid={ORDINARY}", "--clear-groups")


@pytest.fixture
def user():
    return "current"


@pytest.fixture
def supervised_zygote(user):
    if user == "root" and not IS_ROOT:
        pytest.skip("needs root")
    if user != "ordinary" or not IS_ROOT:
        return ForkedZygote()
    world_executable_python()
    if subprocess.run([*AS_ORDINARY, "test", "-r", __file__], check=False).returncode:
        pytest.skip("only root can read the source")
    return Zygote(command=(*AS_ORDINARY, *COMMAND))


class Hoarding:
    def __init__(self, world):
        self.world = world
        self.count = 0

    async def outcome(self, code="", sender=FRIEND):
        self.count += 1
        secret = "secret-" + "".join(chr(ord("a") + int(digit)) for digit in f"{self.count:03}")
        text = f"{secret} {code}"
        return await self.world.run(text, self.count, sender=sender, originator=sender)

    async def run(self, code="", sender=FRIEND):
        """Run a task that must find no secret of another, and return the PID of its idle fork."""
        outcome = await self.outcome(code, sender)
        assert json.loads(outcome.parts_json)[0]["text"].startswith("[] ")
        worker = self.world.supervisor._runners["hostile"]._pool._warm[-1].worker
        return worker.pid if worker.has_fork else None

    async def make_busy(self, sender=FRIEND):
        """Return the PID of a fork that copies pages back, as its few page faults prove."""
        pid = await self.run(sender=sender)
        faults = []
        for _ in range(DISCARDS_BEFORE_BARRIER + 4):
            before = page_faults(pid)
            assert await self.run(sender=sender) == pid
            faults.append(page_faults(pid) - before)
        assert min(faults[-3:]) < min(faults[:3]) / 4
        return pid


def page_faults(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[7])


@pytest.fixture
async def hoarding(start, tmp_path, monkeypatch):
    monkeypatch.setattr(pool, "FORK_IDLE_S", 3_600)
    (tmp_path / "agent.py").write_text(hoarder.SOURCE)
    facts = {"name": "hostile", "wasm_path": "", "source": str(tmp_path), "memory_mb": 64}
    return Hoarding(await start(spec(**facts)))


@pytest.mark.parametrize("user", ["root", "ordinary"])
async def test_hostile_agent_finds_nothing_of_earlier_tasks_in_busy_forks(hoarding, user):
    forks = {sender: await hoarding.make_busy(sender) for sender in (FRIEND, STRANGER)}
    assert len(set(forks.values())) == 2
    if IS_ROOT:
        uid = NOBODY if user == "root" else ORDINARY
        assert f"Uid:\t{uid}\t" in Path(f"/proc/{forks[FRIEND]}/status").read_text()
    new_pages = ("kept = [secret * size for size in range(300)]", "secret.encode() * 200_000")
    for code in (*new_pages, "gc.collect()", ""):
        for sender, pid in forks.items():
            assert await hoarding.run(code, sender) == pid


async def test_busy_fork_can_grow_its_memory_and_can_trap(hoarding):
    await hoarding.make_busy()
    assert await hoarding.run("assert len(secret * 2_000_000) == 20_000_000") is None
    await hoarding.make_busy()
    assert "trap" in repr(await hoarding.outcome("import posix; posix.abort()"))
    await hoarding.run()
