"""A template that has escaped from wasm, and its forks, are as confined as a worker."""

import os
import signal
import sys
from pathlib import Path

import pytest
import trio

from sandbox.errors import WorkerLost
from sandbox.hostcall import FROM_WORKER, GuestReturned, Ready, Run
from sandbox.kernel import libc
from sandbox.runtimes import scan
from sandbox.runtimes.base import StartFailed
from sandbox.runtimes.memfile import Memfile
from sandbox.runtimes.wasm.runtime import worker_bytes
from sandbox.runtimes.wasm.zygote import Zygote
from sandbox.worker.control import Purpose
from tests.promises.world import children
from tests.sandbox.jail import hostile
from tests.sandbox.jail.hostile_helpers import HOSTILE, LIMITS, USERS, order, status_of

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(scan.scan().level != "jail", reason=f"no jail here: {scan.scan().why}"),
]


@pytest.fixture(params=USERS)
async def zygote(request, nursery):
    zygote = Zygote(command=(sys.executable, "-I", str(HOSTILE), *request.param))
    await nursery.start(zygote.run)
    yield zygote
    nursery.cancel_scope.cancel()


async def template_of(zygote, attack="become a template"):
    with Memfile(b"unused") as nothing:
        template = await zygote.fork(
            Purpose.PYTHON_TEMPLATE,
            [nothing.descriptor] * 2,
            memory_bytes=worker_bytes(LIMITS),
            accepted=FROM_WORKER,
        )
    await template.send(Run(LIMITS, ""))
    assert await template.receive() == GuestReturned(True, "importing", 0)
    await order(template, attack)
    if attack == "become a template":
        assert await template.receive() == Ready(jailed=True)
    return template


async def fork_of(zygote, template):
    return await zygote.fork(
        Purpose.FORK, (), memory_bytes=0, accepted=FROM_WORKER, template=template
    )


async def running_fork_of(zygote, template):
    fork = await fork_of(zygote, template)
    await fork.send(Run(LIMITS, ""))
    assert await fork.receive() == GuestReturned(True, "running", 0)
    return fork


async def assert_violation(worker, attack):
    with pytest.raises(WorkerLost):
        raise AssertionError(f"{attack}: {await worker.receive()}")
    assert (await worker.wait()).violation, attack


def parent_of(worker):
    return int(dict(line.split(":", 1) for line in status_of(worker).splitlines())["PPid"])


async def test_every_attack_kills_only_the_fork(zygote):
    async with await template_of(zygote) as template:
        for attack in hostile.ATTACKS | hostile.CALLS_OF_TEMPLATES:
            async with await running_fork_of(zygote, template) as fork:
                await order(fork, attack)
                await assert_violation(fork, attack)


async def test_fork_has_no_means_of_changing_the_snapshot(zygote):
    async with (
        await template_of(zygote) as template,
        await running_fork_of(zygote, template) as fork,
    ):
        await order(fork, "change the snapshot")
        assert await fork.receive() == GuestReturned(True, "EBADF EFAULT", 0)


async def test_every_attack_kills_a_template(zygote):
    # A template may add filters, and signaling another process fails without killing it.
    for attack in hostile.ATTACKS.keys() - {"another filter", "tgkill another"}:
        async with await template_of(zygote, attack) as template:
            await assert_violation(template, attack)


@pytest.mark.parametrize("attack", ["fork as a template", "announce a fork", "tgkill another"])
async def test_template_cannot_fork_or_signal_on_its_own(zygote, attack):
    async with await template_of(zygote, attack) as template:
        assert await template.receive() == GuestReturned(True, "lived on: -1", 0)
        assert children(parent_of(template)) == [template.pid]


async def test_a_fork_has_one_channel_and_the_limits_of_a_worker(zygote):
    async with (
        await template_of(zygote) as template,
        await running_fork_of(zygote, template) as fork,
    ):
        limits = Path(f"/proc/{fork.pid}/limits").read_text().splitlines()
        for name in ("Max processes", "Max open files"):
            assert next(line for line in limits if line.startswith(name)).split()[-3:-1] == [
                "0",
                "0",
            ]
        await order(fork, "other channels")
        assert await fork.receive() == GuestReturned(True, "others: []", 0)


async def test_abort_in_fork_is_not_a_jail_violation(zygote):
    async with (
        await template_of(zygote) as template,
        await running_fork_of(zygote, template) as fork,
    ):
        await order(fork, "abort")
        how = await fork.wait()
        assert how.signal is not None
        assert not how.violation


async def test_hidden_fork_dies_with_its_template_and_leaves_no_zombie(zygote):
    async with await template_of(zygote, "hide a fork") as template:
        parent = parent_of(template)
        with pytest.raises(StartFailed):
            await fork_of(zygote, template)
        assert len(children(parent)) == 2
        template.kill()
        await template.wait()
        assert children(parent) == []


async def test_forks_outlive_their_template_but_not_the_zygote(zygote):
    async with (
        await template_of(zygote) as template,
        await running_fork_of(zygote, template) as fork,
    ):
        template.kill()
        await template.wait()
        with pytest.raises(StartFailed):
            await fork_of(zygote, template)
        assert "Z (zombie)" not in status_of(fork)
        watched = libc.pidfd_open(fork.pid)
        fork.kill = lambda: None  # only the kernel may end it
        await order(fork, "stay")
        os.kill(parent_of(fork), signal.SIGKILL)
        with trio.fail_after(60):
            await trio.lowlevel.wait_readable(watched)
        os.close(watched)
