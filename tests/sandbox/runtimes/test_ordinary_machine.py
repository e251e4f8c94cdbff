"""Code gives the same result in the jail as outside it, or the node names the difference."""

# ruff: noqa: F811 - fixtures
import json
import os
import re
import shutil
import socket
import sys
import textwrap
import zoneinfo
from pathlib import Path

import pytest
import trio

from sandbox.errors import JailMissing
from sandbox.kernel import machine_cpus
from sandbox.ports import AttemptCompleted, AttemptFailed
from sandbox.runtimes.native.program import COMMAND, NativeJail
from sandbox.runtimes.native.runtime import NativeRuntime
from tests.attacks.jail_helpers import BASE_PYTHON, SYSTEM_PYTHON
from tests.sandbox.fakes import FakeNode
from tests.sandbox.runtimes.native_world import (  # noqa: F401
    Clerk,
    clerk,
    folder,
    native,
    needs_jail,
)
from tests.sandbox.runtimes.runner_world import start_runner

pytestmark = [needs_jail, pytest.mark.slow("extended")]

MORE_SCRATCH = "raise scratch_mb in [agents.limits]"


@pytest.fixture
async def host(nursery):
    return Clerk(nursery, COMMAND)


def text_of(outcome):
    assert isinstance(outcome, AttemptCompleted), outcome
    return json.loads(outcome.parts_json)[0]["text"]


def why_of(outcome):
    assert isinstance(outcome, AttemptFailed), outcome
    return outcome.why


async def inside(host, folder, code, **changes):
    await host.start(native(folder, code, **changes))
    return text_of(await host.run())


async def outside(folder, python=SYSTEM_PYTHON, **env):
    """Run the program that `inside` wrote, without a jail."""
    done = await trio.run_process([python, "agent.py"], cwd=folder, env=env, capture_stdout=True)
    return done.stdout.decode().removesuffix("\n")


@pytest.mark.parametrize("utc", [True, False])
async def test_agent_with_utc_does_not_get_the_machines_time_zone(clerk, folder, utc, monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    code = """
        import os
        print(os.environ.get("TZ"), os.path.lexists("/etc/localtime"))
    """
    expected = "UTC False" if utc else f"Asia/Tokyo {Path('/etc/localtime').exists()}"
    assert await inside(clerk, folder, code, utc=utc) == expected


TOKYO = "/usr/share/zoneinfo/Asia/Tokyo"


@pytest.mark.parametrize("setting", ["Asia/Tokyo", "JST-9", ":{zones}/Office", "Office"])
async def test_local_time_is_that_of_the_node(host, folder, setting, tmp_path, monkeypatch):
    shutil.copy(TOKYO, tmp_path / "Office")
    tmp_path.chmod(0o755)
    env = {"TZ": setting.format(zones=tmp_path)}
    if setting == "Office":
        env["TZDIR"] = str(tmp_path)
    for name, value in env.items():
        monkeypatch.setenv(name, value)
    code = "import datetime; print(datetime.datetime.fromtimestamp(1_800_028_800).astimezone())"
    found = await inside(host, folder, code)
    assert found == await outside(folder, **env) == "2027-01-16 01:00:00+09:00"


async def test_agents_own_tz_takes_precedence(host, folder, monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    code = "import time; print(time.tzname[0])"
    assert await inside(host, folder, code, environment=(("TZ", "Europe/Berlin"),)) == "CET"


ZONES = """
    import datetime, zoneinfo
    def zones():
        summer = datetime.datetime(2027, 7, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))
        return f"{summer} {len(zoneinfo.available_timezones())} {zoneinfo.TZPATH}"
    def answer(task):
        return zones()
    if __name__ == "__main__":
        print(zones())
"""


@pytest.mark.parametrize("utc", [True, False])
async def test_program_has_the_zones_of_its_interpreter(host, folder, utc, monkeypatch):
    monkeypatch.setattr(zoneinfo, "TZPATH", ())  # as if the node ran on another Python
    found = await inside(host, folder, ZONES, command=(BASE_PYTHON, "agent.py"), utc=utc)
    assert found == await outside(folder, BASE_PYTHON)


async def test_runner_has_the_zones_of_the_node(host, folder, tmp_path, monkeypatch):
    tmp_path.chmod(0o755)
    (tmp_path / "Europe").mkdir()
    shutil.copy(TOKYO, tmp_path / "Europe/Berlin")
    monkeypatch.setenv("PYTHONTZPATH", str(tmp_path))
    monkeypatch.setattr(zoneinfo, "TZPATH", (str(tmp_path),))
    await start_runner(host, folder, ZONES)
    expected = await outside(folder, sys.executable, PYTHONTZPATH=str(tmp_path))
    assert text_of(await host.run()) == expected
    assert expected.startswith("2027-07-01 00:00:00+09:00")


async def test_machine_files_describe_the_agents_limits_and_not_the_host(clerk, folder):
    code = """
        import json, os
        folders = "/proc", "/proc/self", "/sys/fs/cgroup"
        paths = [f"{folder}/{name}" for folder in folders for name in os.listdir(folder)]
        assert not any(os.access(path, os.W_OK) for path in paths)
        print(json.dumps({path: open(path).read() for path in paths if os.path.isfile(path)}))
    """
    files = json.loads(await inside(clerk, folder, code, memory_mb=200))
    sizes_kb = dict(re.findall(r"(\S+): +(\d+) kB\n", files.pop("/proc/meminfo")))
    assert sizes_kb["MemTotal"] == sizes_kb["MemAvailable"] == str(200 << 10)
    assert set(sizes_kb.values()) == {"0", str(200 << 10)}
    assert re.fullmatch(r"(max|\d+00000) 100000\n", files.pop("/sys/fs/cgroup/cpu.max"))
    assert files == {"/proc/self/cgroup": "0::/\n", "/sys/fs/cgroup/memory.max": f"{200 << 20}\n"}


async def test_agent_that_cannot_be_jailed_gets_this_machines_remedy(folder):
    found = NativeJail("no-namespaces", "the limit is 0", remedy="sudo raise-the-limit")
    runtime = NativeRuntime(lines=FakeNode(), find_jail=lambda: found)
    image = await runtime.prepare(native(folder, ""))
    with pytest.raises(JailMissing, match="sudo raise-the-limit") as raised:
        await runtime.start(image, None)
    assert "agents dev --tier 2 --plain" in raised.value.hint


async def test_threads_follow_the_nodes_cpu_quota(host, folder, monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _pid: set(range(128)))
    monkeypatch.setattr(machine_cpus, "quota", lambda: 3)
    code = "import os; print(os.environ['OMP_NUM_THREADS'], open('/sys/fs/cgroup/cpu.max').read())"
    assert await inside(host, folder, code, memory_mb=2_048) == "3 300000 100000\n"


async def test_media_types_are_those_of_the_host(host, folder):
    code = """
        import mimetypes
        print([mimetypes.guess_type(f"a.{end}")[0] for end in ("xlsx", "docx", "webp", "xml")])
    """
    assert await inside(host, folder, code) == await outside(folder)


needs_system_nodejs = pytest.mark.skipif(
    not shutil.which("node", path="/usr/local/bin:/usr/bin"), reason="no Node.js"
)


@needs_system_nodejs
async def test_node_js_starts_with_less_memory_than_it_reserves_for_code(host, folder):
    command = ("node", "-p", "6 * 7")
    assert await inside(host, folder, "", command=command, memory_mb=256) == "42"


@needs_system_nodejs
async def test_node_js_script_starts_with_less_memory_than_it_reserves_for_code(host, folder):
    script = folder / "agent.js"
    script.write_text("#!/usr/bin/env node\nconsole.log(6 * 7)\n")
    script.chmod(0o755)
    assert await inside(host, folder, "", command=("./agent.js",), memory_mb=256) == "42"


@needs_system_nodejs
async def test_node_js_cannot_use_its_code_reservation_for_data(host, folder):
    command = ("node", "-p", "try { Buffer.alloc(400 << 20, 1).length } catch (e) { e.name }")
    assert await inside(host, folder, "", command=command, memory_mb=256) == "RangeError"


@needs_system_nodejs
async def test_node_js_may_fill_the_agents_memory_with_its_heap(host, folder):
    """Node.js would otherwise take half of the memory that the machine's files report."""
    script = "console.log(v8.getHeapStatistics().heap_size_limit >= 600 << 20, process.title)"
    settings = {"command": ("node", "-e", script), "memory_mb": 600}
    environment = (("NODE_OPTIONS", "--title=own"),)
    assert await inside(host, folder, "", environment=environment, **settings) == "true own"


@pytest.mark.parametrize("method", ["fork", "spawn"])
async def test_manager_shares_objects_as_it_does_outside(host, folder, method):
    code = f"""
        import multiprocessing
        def put(shared, number):
            shared[number] = len(shared["large"]) * number
        if __name__ == "__main__":
            context = multiprocessing.get_context({method!r})
            with context.Manager() as manager, context.Pool(2) as pool:
                shared = manager.dict(large="x" * 100_000)
                pool.starmap(put, [(shared, number) for number in range(3)])
                print([shared[number] for number in range(3)])
    """
    assert await inside(host, folder, code) == await outside(folder) == "[0, 100000, 200000]"


async def test_managers_port_is_closed_to_other_agents_and_the_host(host, nursery, folder):
    serving = """
        import multiprocessing
        manager = multiprocessing.Manager()
        def answer(task):
            return str(manager.list([manager.address[1]])[0])
    """
    await start_runner(host, folder, serving)
    port = int(text_of(await host.run()))
    (other := folder / "other").mkdir()
    code = f"""
        import errno, socket
        print(errno.errorcode[socket.socket().connect_ex(("127.0.0.1", {port}))])
    """
    assert await inside(Clerk(nursery, COMMAND), other, code) == "ECONNREFUSED"
    with socket.socket() as ours:
        ours.bind(("127.0.0.1", port))  # this fails if the manager listens in our network
    assert text_of(await host.run(number=2)) == str(port)


async def test_spawn_replaces_forkserver_as_the_default(host, folder):
    """A `.pth` file gives any Python the default of Python 3.14."""
    python, packages = await virtual_environment(folder)
    (packages / "default.pth").write_text(
        "import multiprocessing as m; "
        "m.context._default_context._default_context = m.get_context('forkserver')"
    )
    code = """
        import multiprocessing
        if __name__ == "__main__":
            with multiprocessing.Pool(1) as pool:
                print(pool.map(abs, [-1, 2]), multiprocessing.get_start_method())
    """
    assert await inside(host, folder, code, command=(python, "agent.py")) == "[1, 2] spawn"
    assert await outside(folder, python) == "[1, 2] forkserver"


@pytest.mark.parametrize(
    "attempt",
    [
        "multiprocessing.get_context('forkserver').Process().start()",
        "multiprocessing.reduction.DupFd(1)",  # as PyTorch's workers do for each batch
    ],
)
async def test_unix_socket_stays_refused_and_logs_the_remedy_once(host, folder, attempt):
    code = f"""
        import multiprocessing
        for _ in range(2):
            try:
                {attempt}
            except PermissionError:
                print("refused")
    """
    assert await inside(host, folder, code) == "refused\nrefused"
    (line,) = [line for line in host.node.said if "Unix socket" in line]
    assert "spawn" in line
    assert "num_workers=0" in line


async def virtual_environment(folder):
    await trio.run_process([SYSTEM_PYTHON, "-m", "venv", "--without-pip", folder / ".venv"])
    return str(folder / ".venv/bin/python"), next(folder.glob(".venv/lib/*/site-packages"))


async def test_agents_own_sitecustomize_runs_as_it_does_outside(host, folder):
    python, packages = await virtual_environment(folder)
    (own := folder / "own").mkdir()
    # Debian has a `sitecustomize` in the standard library, which this hides.
    (packages / "first.pth").write_text(f"import sys; sys.path.insert(1, {str(own)!r})")
    (own / "sitecustomize.py").write_text("print('ran as', __name__)")
    code = "import sitecustomize; print(sitecustomize.__file__)"
    found = await inside(host, folder, code, command=(python, "agent.py"))
    assert found == await outside(folder, python) == f"ran as sitecustomize\n{own}/sitecustomize.py"


async def test_owners_pythonpath_keeps_the_adapters_and_the_log_stays_empty(host, folder):
    code = "import multiprocessing; print(multiprocessing.Manager().list([1]))"
    assert await inside(host, folder, code, environment=(("PYTHONPATH", "src"),)) == "[1]"
    assert host.node.said == []


async def test_start_imports_none_of_the_adapted_modules(host, folder):
    code = "import sys; print({'socket', 'multiprocessing', 'typing', 're'} & set(sys.modules))"
    assert await inside(host, folder, code) == await outside(folder)


FILL = """
    def fill(path, size_mb):
        with open(path, "wb") as file:
            for _ in range(size_mb):
                file.write(bytes(1 << 20))
        return "written"
"""


async def test_scratch_mb_sizes_both_folders_and_is_not_taken_from_memory_mb(clerk, folder):
    code = f"""{FILL}
    import mmap, shutil, time
    fill("/tmp/large", 100)
    with open("/tmp/large", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        assert mapped.find(b"x") == -1
        time.sleep(0.5)  # the launcher measures every 0.2 s
    print([shutil.disk_usage(path).total >> 20 for path in ("/tmp", "/dev/shm")])
    """
    assert await inside(clerk, folder, code, memory_mb=64, scratch_mb=120) == "[120, 120]"


async def test_scratch_space_is_64_mib_by_default(host, folder):
    code = "import shutil; print(shutil.disk_usage('/tmp').total >> 20)"
    assert await inside(host, folder, code) == "64"


@pytest.mark.parametrize("kind", ["runner", "program", "server"])
@pytest.mark.parametrize(
    ("path", "hint"), [("/tmp/large", MORE_SCRATCH), ("spill", "only /tmp is writable")]
)
async def test_failed_write_has_a_hint(host, folder, kind, path, hint):
    code = textwrap.dedent(FILL) + f"def answer(task): return fill({path!r}, 3)\n"
    if kind == "runner":
        await start_runner(host, folder, code, scratch_mb=2)
    else:
        code += "answer(0)" if kind == "program" else "import akshi_agent as a; a.serve(answer)"
        await host.start(native(folder, code, scratch_mb=2))
    assert why_of(await host.run()).count(hint) == 1


async def test_hint_is_found_in_the_cause_of_a_long_error(host, folder):
    code = f"""{FILL}
    def answer(task):
        try:
            fill("/tmp/large", 65 if task.text == "full" else 0)
        finally:
            raise ValueError("could not pickle " * 200)
    """
    await start_runner(host, folder, code)
    assert why_of(await host.run("full")).endswith(MORE_SCRATCH)
    assert "scratch_mb" not in why_of(await host.run("other", 2))


async def test_warm_budget_counts_the_scratch_space_in_use_once(clerk, folder):
    code = f"""{FILL}
    import mmap
    def answer(task):
        global mapped
        if task.text == "fill":
            fill("/tmp/plain", 30)
            fill("/dev/shm/mapped", 20)
            with open("/dev/shm/mapped", "r+b") as file:
                mapped = mmap.mmap(file.fileno(), 0)
            mapped.find(b"x")
        return "done"
    """
    await start_runner(clerk, folder, code, scratch_mb=1_024)
    sizes_mb = []
    for number, text in enumerate(("idle", "fill"), 1):
        text_of(await clerk.run(text, number))
        (process,) = clerk.runtime.runners.groups
        await process.measure()
        sizes_mb.append(process.size_bytes >> 20)
    assert sizes_mb[0] < 200
    assert 45 <= sizes_mb[1] - sizes_mb[0] <= 55
