"""Numerical libraries fit into a jail's limits on a machine with many CPUs."""

import os
import subprocess
import sys

import pytest

from sandbox.agent_spec import NATIVE_MEMORY_MB
from sandbox.ports import AttemptCompleted
from sandbox.runtimes.native.program import COMMAND
from tests.sandbox.runtimes.native_world import Clerk, native, needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]

MANY_CPUS = """
#include <string.h>
#include <unistd.h>
long __sysconf(int name);
long sysconf(int name) {
    return name == _SC_NPROCESSORS_CONF || name == _SC_NPROCESSORS_ONLN ? 128 : __sysconf(name);
}
int sched_getaffinity(int pid, size_t size, void *mask) {
    memset(mask, 0, size);
    memset(mask, 255, size < 16 ? size : 16);
    return 0;
}
"""
AGENT = """
import ctypes, os, resource, numpy
assert (numpy.ones((300, 300)) @ numpy.ones((300, 300)))[0, 0] == 300
limit_mb = resource.getrlimit(resource.RLIMIT_DATA)[1] >> 20
blas = ctypes.CDLL(numpy._core._multiarray_umath.__file__)
print(os.cpu_count(), blas.scipy_openblas_get_num_threads64_(), limit_mb)
"""


@pytest.mark.parametrize(
    ("settings", "threads"),
    [({}, 2), ({"OMP_NUM_THREADS": "3"}, 3), ({"OPENBLAS_NUM_THREADS": "1"}, 1)],
)
async def test_numpy_runs_on_128_cpus(nursery, folder, monkeypatch, settings, threads):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _pid: set(range(128)))
    environment = tuple({"LD_PRELOAD": build_many_cpus(folder), **settings}.items())
    command = (sys.executable, "agent.py")
    clerk = Clerk(nursery, COMMAND)
    await clerk.start(
        native(folder, AGENT, command=command, memory_mb=NATIVE_MEMORY_MB, environment=environment)
    )
    assert await clerk.run() == AttemptCompleted(f'[{{"text":"128 {threads} {NATIVE_MEMORY_MB}"}}]')


def build_many_cpus(folder):
    library = str(folder / "cpus.so")
    command = ["cc", "-std=c23", "-shared", "-fPIC", "-o", library, "-xc", "-"]
    subprocess.run(command, input=MANY_CPUS, text=True, check=True)
    return library
