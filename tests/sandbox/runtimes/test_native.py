"""Native programs as agents: unchanged scripts that answer tasks from their jail."""

import json
import math
import os
import re
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from sandbox.agents.agent import Condition
from sandbox.errors import InvalidAgent
from sandbox.ports import AttemptCompleted, AttemptFailed
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.native.image import ENVIRONMENT
from sandbox.runtimes.native.loopback import a2a
from sandbox.runtimes.native.loopback.endpoints import Endpoints
from sandbox.runtimes.native.loopback.names import NameServer
from sandbox.runtimes.native.program import COMMAND, NativeJail, probe, thread_counts
from sandbox.runtimes.native.runtime import NativeRuntime
from sync.tasks.messages import DEPTH_MAX
from tests.attacks.jail_helpers import AS_USER, IS_ROOT, SYSTEM_PYTHON
from tests.sandbox.fakes import spec
from tests.sandbox.runtimes.native_scripts import ASK, WEATHER
from tests.sandbox.runtimes.native_world import FOUND, Clerk, Weather, native, needs_jail

pytestmark = pytest.mark.slow("processes")


@needs_jail
async def test_an_unchanged_program_answers_a_task(clerk: Clerk, folder: Path) -> None:
    """The task is on stdin, the result on stdout, and the log on stderr."""
    await clerk.start(
        native(
            folder,
            """
            import sys
            print("reading", file=sys.stderr)
            print(sys.stdin.read().upper())
            """,
        )
    )
    assert await clerk.run("good morning") == AttemptCompleted('[{"text":"GOOD MORNING"}]')
    assert await clerk.run("again", 2) == AttemptCompleted('[{"text":"AGAIN"}]')
    assert clerk.node.said == ["info: reading", "info: reading"]


@needs_jail
async def test_requests_of_a_program_go_through_the_gate(clerk: Clerk, folder: Path) -> None:
    """This holds for any host, over http and https. The program's own credentials are dropped."""
    code = f"""{ASK}
    print(ask("https://api.example.org/weather?in=Bergen", Authorization="Bearer mine"))
    print(ask("https://api.example.org/admin"))
    print(ask("http://tracker.example.net/", b"data"))
    """
    await clerk.start(native(folder, code, endpoints=(WEATHER,)))
    done = await clerk.run()
    assert isinstance(done, AttemptCompleted)
    listed, path, unlisted = json.loads(done.parts_json)[0]["text"].splitlines()
    assert listed.startswith("GET https://api.example.org/weather?in=Bergen {'User-agent'") or (
        listed.startswith("GET https://api.example.org/weather?in=Bergen {'user-agent'")
    )
    assert "mine" not in listed
    assert path.startswith("403 ")
    assert "GET https://api.example.org is not in [agents.endpoints] allowed of agent clerk" in path
    assert "POST http://tracker.example.net is not in [agents.endpoints]" in unlisted
    audited = [
        (record.event, record.detail) for record in clerk.node.state.audit if record.function
    ]
    assert [event for event, _ in audited] == ["allowed", "done", "refused", "refused"]


@needs_jail
async def test_lost_dns_query_is_retried(
    nursery: trio.Nursery, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    code = """
    import os, socket
    os.environ["RES_OPTIONS"] = "timeout:2"
    print(socket.gethostbyname("api.example.org")[:4])
    """

    def lose_one(_server: NameServer, _query: bytes) -> None:
        monkeypatch.undo()

    monkeypatch.setattr(NameServer, "answer", lose_one)
    clerk = Clerk(nursery, COMMAND)
    await clerk.start(native(folder, code))
    assert await clerk.run() == AttemptCompleted('[{"text":"127."}]')


@needs_jail
async def test_request_without_http_fetch_capability_gets_403_with_reason(
    clerk: Clerk, folder: Path
) -> None:
    code = f"""{ASK}
    print(ask("https://api.example.org/weather"))
    """
    await clerk.start(native(folder, code, endpoints=(WEATHER,), capabilities=frozenset()))
    done = await clerk.run()
    assert isinstance(done, AttemptCompleted)
    assert "403 " in done.parts_json
    assert "agent clerk has no capability http_fetch" in done.parts_json


@needs_jail
async def test_program_using_cpu_between_tasks_is_killed(
    clerk: Clerk, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sandbox.runtimes.native.process.IDLE_S", 0.0)
    code = """
    import threading
    from akshi_agent import serve
    def spin():
        while True:
            pass
    def answer(task):
        threading.Thread(target=spin).start()
        return str(threading.active_count())
    serve(answer)
    """
    await clerk.start(native(folder, code))
    first = await clerk.run("a", 1)
    with trio.fail_after(60):
        await clerk.runtime.wait_killed()
    later = [await clerk.run("b", number) for number in (2, 3)]
    assert all(isinstance(done, AttemptCompleted) for done in (first, *later)), later


async def test_serving_program_is_reused_for_the_next_task(clerk: Clerk, folder: Path) -> None:
    """Its libraries are loaded once. Each task has its own calls; what it prints is its log."""
    code = f"""{ASK}
    import os
    from akshi_agent import serve
    print("loaded")
    async def answer(task):
        if task.text == "fail":
            raise ValueError("no idea")
        if task.text == "end":
            os._exit(3)
        said = ask("https://api.example.org/weather").partition(" ")[0]
        return {{"pid": os.getpid(), "text": task.text, "said": said}}
    serve(answer)
    """
    await clerk.start(native(folder, code, endpoints=(WEATHER,)))
    assert await clerk.run("fail") == AttemptFailed("guest-error", "ValueError: no idea")
    pids = set()
    for number, text in enumerate(("a", "b"), 2):
        done = await clerk.run(text, number)
        assert isinstance(done, AttemptCompleted), done
        said = json.loads(done.parts_json)[0]["data"]
        assert (said["text"], said["said"]) == (text, "GET")
        pids.add(said["pid"])
    assert len(pids) == 1
    assert clerk.node.said.count("info: loaded") == 1
    failed = await clerk.run("end", 4)
    assert isinstance(failed, AttemptFailed)
    assert "exit code 3" in failed.why
    assert isinstance(await clerk.run("c", 5), AttemptCompleted)
    assert clerk.node.said.count("info: loaded") == 2


STOCK_SERVER = """
    import uvicorn
    from a2a.helpers.proto_helpers import new_text_message
    from a2a.server.agent_execution import AgentExecutor
    from a2a.server.request_handlers import DefaultRequestHandler
    from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
    from a2a.server.tasks import InMemoryTaskStore
    from a2a.types import AgentCapabilities, AgentCard, AgentInterface
    from starlette.applications import Starlette

    class Upper(AgentExecutor):
        async def execute(self, context, event_queue):
            if context.get_user_input() == "fail":
                raise ValueError("no idea")
            message = new_text_message(context.get_user_input().upper())
            message.parts.add(text="Hmm.", metadata={"adk_thought": True})
            await event_queue.enqueue_event(message)

        async def cancel(self, context, event_queue):
            pass

    url = "http://localhost:9999/a2a"
    card = AgentCard(
        name="upper", description="d", version="1", capabilities=AgentCapabilities(),
        default_input_modes=["text"], default_output_modes=["text"],
        supported_interfaces=[
            AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")
        ],
    )
    handler = DefaultRequestHandler(Upper(), InMemoryTaskStore(), card)
    routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/a2a")]
    print("loaded")
    uvicorn.run(Starlette(routes=routes), host="127.0.0.1", port=9999)
    """


@needs_jail
async def test_an_unchanged_a2a_server_gets_tasks(nursery: trio.Nursery, folder: Path) -> None:
    """The server uses the official SDK, and listens only on its own loopback interface."""
    clerk = Clerk(nursery, COMMAND)
    command = (sys.executable, "agent.py")
    agent = native(
        folder, STOCK_SERVER, command=command, a2a_port=9999, memory_mb=512, hide_thoughts=True
    )
    await clerk.start(agent)
    assert await clerk.run("good morning") == AttemptCompleted('[{"text":"GOOD MORNING"}]')
    assert isinstance(await clerk.run("fail", 2), AttemptFailed)
    assert await clerk.run("again", 3) == AttemptCompleted('[{"text":"AGAIN"}]')
    assert clerk.node.said.count("info: loaded") == 1
    with pytest.raises(OSError, match="failed"):
        await trio.open_tcp_stream("127.0.0.1", 9999)


@needs_jail
async def test_unmodified_openai_client_is_served_by_the_node(
    nursery: trio.Nursery, folder: Path
) -> None:
    """The official client uses its usual address, a model unknown to the node, and no key."""
    code = """
    import openai, sys
    client = openai.OpenAI(base_url="https://api.openai.com/v1")
    said = [{"role": "user", "content": sys.stdin.read()}]
    print(client.chat.completions.create(model="gpt-9", messages=said).choices[0].message.content)
    print(client.responses.create(model="gpt-9", input=said).output_text)
    for chunk in client.chat.completions.create(model="gpt-9", messages=said, stream=True):
        print(end=chunk.choices[0].delta.content or "")
    try:
        client.files.list()
    except openai.BadRequestError as refused:
        print("", refused.message, sep="\\n")
    """
    clerk = Clerk(nursery, COMMAND)
    await clerk.start(native(folder, code, command=(sys.executable, "agent.py"), memory_mb=512))
    done = await clerk.run("hello")
    assert isinstance(done, AttemptCompleted), done
    *answers, refused = json.loads(done.parts_json)[0]["text"].splitlines()
    assert answers == ["user: hello"] * 3
    assert "accepts only POST" in refused
    audited = [record for record in clerk.node.state.audit if record.function == "inference.prompt"]
    assert [record.event for record in audited] == ["allowed", "done"] * 3


@needs_jail
async def test_program_finds_no_credential_in_environment_or_files(
    clerk: Clerk, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OPENAI_API_KEY", "a secret of the node")
    (folder / ".env").write_text("OPENAI_API_KEY=a secret of the owner")
    (folder / "backend").mkdir()
    (folder / "backend" / "keys").write_text("another")
    (folder / "backend" / ".env").symlink_to(folder / "backend" / "keys")
    await clerk.start(
        native(
            folder,
            """
            import os
            print(sorted(os.environ), os.environ["OPENAI_API_KEY"])
            print(repr(open(".env").read() + open("backend/.env").read()), os.path.exists("/root"))
            """,
        )
    )
    computed = ("PATH", "NODE_OPTIONS", *thread_counts(0))
    names = sorted(
        ["PYTHONHASHSEED", *computed, *ENVIRONMENT, *Endpoints(spec(), tuple).environment]
    )
    assert await clerk.run() == AttemptCompleted(f'[{{"text":"{names} none-needed\\n\'\' False"}}]')


@needs_jail
async def test_virtualenv_cannot_expose_additional_files_to_the_program(
    clerk: Clerk, folder: Path
) -> None:
    """The program's author also controls its virtual environment."""
    keys, notes, own = folder / "keys", folder / "notes", folder / "clerk" / ".venv"
    for place in (keys, notes, own / "bin"):
        place.mkdir(parents=True)
    (keys / "id").write_text("a key of the owner")
    (notes / "diary").write_text("a secret of the owner")
    (own / "pyvenv.cfg").write_text(f"home = {keys}\n")
    (own / "lib").symlink_to("../../notes")
    (own / "bin" / "python3").symlink_to("id")
    (own / "bin" / "id").write_text(
        f"#!{SYSTEM_PYTHON}\nimport os\nprint(*map(os.path.exists, {[f'{keys}/id', str(notes)]}))"
    )
    (own / "bin" / "id").chmod(0o755)
    await clerk.start(native(folder / "clerk", ""))
    assert await clerk.run() == AttemptCompleted('[{"text":"False False"}]')


@needs_jail
async def test_an_unusual_exit_code_is_a_failure_of_the_task(clerk: Clerk, folder: Path) -> None:
    """It must not count as a worker failure, because several of those stop the agent."""
    await clerk.start(native(folder, "raise SystemExit(-1)"))
    why = "the program ended with exit code 255"
    assert await clerk.run() == AttemptFailed("guest-error", why)


@needs_jail
async def test_failure_reports_exit_code_and_stderr(clerk: Clerk, folder: Path) -> None:
    await clerk.start(native(folder, 'raise SystemExit("no idea")'))
    failed = await clerk.run()
    assert failed == AttemptFailed("guest-error", "the program ended with exit code 1: no idea")


@needs_jail
@pytest.mark.parametrize("ending", ["answer(None)", "serve(answer)"])
async def test_a_killed_program_runs_again_and_repeats_no_request(
    nursery: trio.Nursery, folder: Path, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    code = f"""{ASK}
    from akshi_agent import serve
    def answer(task):
        print(said := ask("https://api.example.org/order", b"tea")[:4])
        return said
    {ending}
    """
    clerk, fetch, orders = Clerk(nursery, COMMAND), Weather.fetch, []

    async def kill_the_program(weather, order):
        orders.append(order.body)
        (process,) = clerk.runtime._processes.running
        os.kill(process.pid, signal.SIGKILL)
        await process.ended.wait()
        return await fetch(weather, order)

    monkeypatch.setattr(Weather, "fetch", kill_the_program)
    shop = EndpointRule.parse("POST api.example.org/order")
    await clerk.start(native(folder, code, endpoints=(shop,), restart_backoff_s=0.01))
    assert await clerk.run() == AttemptCompleted('[{"text":"POST"}]')
    assert orders == [b"tea"]


@needs_jail
async def test_a_program_that_is_always_killed_fails(nursery: trio.Nursery, folder: Path) -> None:
    clerk = Clerk(nursery, COMMAND)
    code = "import os; os.kill(os.getpid(), 9)"
    await clerk.start(native(folder, code, restart_backoff_s=0.01))
    failed = await clerk.run()
    assert isinstance(failed, AttemptFailed)
    assert "lost 3 times" in failed.why


@needs_jail
async def test_a_task_runs_again_if_its_launcher_is_killed_at_the_start(
    nursery: trio.Nursery, folder: Path, tmp_path: Path
) -> None:
    die_once = 'test -e "$0" && exec "$@"; : >"$0"; kill -9 $$'
    clerk = Clerk(nursery, ("/bin/sh", "-c", die_once, str(tmp_path / "died"), *COMMAND))
    await clerk.start(native(folder, "print(input())", restart_backoff_s=0.01))
    assert await clerk.run() == AttemptCompleted('[{"text":"hi"}]')
    assert (tmp_path / "died").exists()


@needs_jail
@pytest.mark.parametrize("code", [0, 1])
async def test_a_launcher_that_exits_at_the_start_fails_the_task_with_its_error(
    nursery: trio.Nursery, folder: Path, code: int
) -> None:
    clerk = Clerk(nursery, ("/bin/sh", "-c", f"echo no such module >&2; exit {code}"))
    await clerk.start(native(folder, "print(input())"))
    failed = await clerk.run()
    assert isinstance(failed, AttemptFailed)
    assert "no such module" in failed.why


@needs_jail
async def test_a_forbidden_system_call_stops_the_agent(clerk: Clerk, folder: Path) -> None:
    await clerk.start(
        native(folder, "import ctypes; ctypes.CDLL(None).mount(b'x', b'/', b'tmpfs', 0, None)")
    )
    failed = await clerk.run()
    assert isinstance(failed, AttemptFailed)
    assert failed.code == "violation"
    assert clerk.supervisor.status()[0].condition is Condition.STOPPED


@needs_jail
async def test_timeout_kills_all_processes_of_the_program(clerk: Clerk, folder: Path) -> None:
    code = """
        import os, signal, time
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        os.fork()
        os.setsid() if os.getpid() != os.getsid(0) else None
        time.sleep(600)
        """
    await clerk.start(native(folder, code, wall_clock_s=3.0))
    failed = await clerk.run()
    assert isinstance(failed, AttemptFailed)
    assert failed.code == "timeout"
    assert not _running_in(folder)


@needs_jail
async def test_memory_limit_covers_all_processes_together(clerk: Clerk, folder: Path) -> None:
    """Each process stays below the limit; together they do not."""
    code = """
        import os, time
        for _ in range(6):
            if os.fork() == 0:
                kept = b"x" * (60 << 20)
                time.sleep(600)
        time.sleep(600)
        """
    await clerk.start(native(folder, code, memory_mb=128))
    failed = await clerk.run()
    why = "the program's processes used more than 128 MiB (memory_mb)"
    assert failed == AttemptFailed("guest-error", why)
    assert not _running_in(folder)


HOARD = """
import contextlib, ctypes, mmap, os, socket, sys, threading, time
assert os.getppid() == 1 and not os.path.exists("/proc/self/status"), "only in the jail"
kept = []
def fill(descriptor):
    os.set_blocking(descriptor, False)
    with contextlib.suppress(BlockingIOError):
        for _ in range(8):
            os.write(descriptor, bytes(1 << 16))
def socket_pairs():
    for _ in range(200):
        ours, theirs = socket.socketpair()
        fill(ours.fileno())
        kept.append(theirs)
def connections_that_no_process_has():
    for _ in range(3):
        kept.append(socket.create_server(("127.0.0.1", 0)))
        for _ in range(100):
            with socket.create_connection(kept[-1].getsockname()) as ours:
                fill(ours.fileno())
def pipes():
    os.fork(), os.fork()
    for _ in range(200):
        fill(ours := os.pipe()[1])
        os.close(ours)
def hidden_pipes():
    ctypes.CDLL(None).prctl(4, 0)  # PR_SET_DUMPABLE
    pipes()
def page_tables():
    kept.append(mmap.mmap(-1, 24 << 30, mmap.MAP_PRIVATE, mmap.PROT_READ))
    kept[0][:: 2 << 20]
def without_a_first_thread():
    def later():
        while not os.path.exists(f"/tmp/{os.getpid()}"):
            time.sleep(0.01)
        kept.append(b"x" * (16 << 20))
        time.sleep(600)
    if os.fork() == 0:
        os.fork(), os.fork()
        threading.Thread(target=later).start()
        os.mkdir(f"/tmp/{os.getpid()}")
        ctypes.CDLL(None).pthread_exit(0)
if way := sys.stdin.read().strip():
    globals()[way]()
time.sleep(30 if way else 0.3)
"""


@needs_jail
async def test_kernel_memory_counts_against_the_memory_limit(
    nursery: trio.Nursery, folder: Path
) -> None:
    """Each method allocates only 40 to 150 MiB, even if no limit applies."""
    clerk = Clerk(nursery, AS_USER if IS_ROOT else COMMAND)
    await clerk.start(native(folder, HOARD, memory_mb=48))
    assert isinstance(await clerk.run(" "), AttemptCompleted)
    over = AttemptFailed("guest-error", "the program's processes used more than 48 MiB (memory_mb)")
    for number, way in enumerate(re.findall(r"^def (\w+)\(\)", HOARD, re.MULTILINE), 2):
        assert await clerk.run(way, number) == over, way


@needs_jail
async def test_program_cannot_enlarge_its_buffers(clerk: Clerk, folder: Path) -> None:
    code = """
        import ctypes, fcntl, os
        from socket import *
        def refused(call, *arguments):
            try:
                return call(*arguments) == -1
            except OSError:
                return True
        one, (_, pipe), libc = socketpair()[0], os.pipe(), ctypes.CDLL(None)
        for option in (SO_SNDBUF, SO_RCVBUF):
            before = one.getsockopt(SOL_SOCKET, option)
            one.setsockopt(SOL_SOCKET, option, 1 << 22)
            assert one.getsockopt(SOL_SOCKET, option) == before, "socket"
        (tcp := socket()).setsockopt(SOL_TCP, TCP_USER_TIMEOUT, 1 << 30)
        assert tcp.getsockopt(SOL_TCP, TCP_USER_TIMEOUT) == 0, "outlives"
        file = os.open("agent.py", os.O_RDONLY)
        assert refused(fcntl.fcntl, pipe, fcntl.F_SETPIPE_SZ, 1 << 20), "pipe"
        assert refused(os.splice, file, pipe, 1), "splice"
        assert refused(os.sendfile, one.fileno(), file, 0, 1), "sendfile"
        assert refused(libc.vmsplice, pipe, None, 0, 0), "vmsplice"
        assert refused(libc.inotify_init1, 0), "inotify"
        assert refused(libc.syscall, 436, 99, 99, 2), "descriptors of its own"
        stack = ctypes.byref(ctypes.create_string_buffer(1 << 16), 1 << 15)
        assert refused(libc.clone, libc.getpid, stack, 0x10900, None), "a thread with such"
        assert refused(socket, AF_INET, SOCK_STREAM, 262), "mptcp"
        assert os.statvfs("/tmp").f_files == 16_384, "empty files"
        """
    await clerk.start(native(folder, code))
    assert await clerk.run() == AttemptCompleted('[{"text":""}]')


@needs_jail
async def test_unaccountable_shared_memory_is_refused(clerk: Clerk, folder: Path) -> None:
    """Shared memory stays allocated after it is unmapped, so per-process accounting misses it."""
    code = """
        import ctypes, mmap, os
        def memfd():  # some builds of Python have no function for it
            if ctypes.CDLL(None, use_errno=True).memfd_create(b"x", 0) < 0:
                raise OSError(ctypes.get_errno(), "memfd_create")
        for attempt in (
            lambda: mmap.mmap(-1, 4096),
            memfd,
            lambda: os.open("/dev/zero", os.O_RDWR),
        ):
            try:
                attempt()
                print("got it")
            except OSError as refused:
                print(type(refused).__name__)
        print(len(mmap.mmap(-1, 4096, flags=mmap.MAP_PRIVATE)))
        """
    await clerk.start(native(folder, code))
    refused = r"PermissionError\nPermissionError\nFileNotFoundError\n4096"
    assert await clerk.run() == AttemptCompleted(f'[{{"text":"{refused}"}}]')


@needs_jail
async def test_common_stdlib_modules_work_in_the_jail(clerk: Clerk, folder: Path) -> None:
    code = """
        import getpass, multiprocessing, os, pathlib, shutil, sys, tempfile
        with tempfile.TemporaryDirectory() as place:
            file = pathlib.Path(place, "a")
            file.write_text("x")
            file.chmod(0o700)
            shutil.copy2(file, pathlib.Path(place, "b"))
        try:
            os.chmod(tempfile.mkdtemp(), 0o4755)
        except PermissionError:
            print("no setuid")
        with multiprocessing.Pool(2) as pool:
            print(getpass.getuser(), pool.map(abs, [-1, 2]))
        """
    await clerk.start(native(folder, code))
    assert await clerk.run() == AttemptCompleted('[{"text":"no setuid\\nagent [1, 2]"}]')


@needs_jail
async def test_files_changed_after_approval_do_not_run(clerk: Clerk, folder: Path) -> None:
    """Only the approved code runs, even if a file changes while the node is running."""
    await clerk.start(native(folder, "print(1)"))
    assert await clerk.run() == AttemptCompleted('[{"text":"1"}]')
    (folder / "agent.py").write_text("print(2)")
    failed = await clerk.run("hi", 2)
    why = "the agent's files have changed; akshi-node agents reload clerk"
    assert failed == AttemptFailed("worker-fault", why)


@needs_jail
async def test_new_hard_link_is_not_a_change_until_it_is_written_to(
    clerk: Clerk, folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await clerk.start(native(folder, "print(1)"))
    assert await clerk.run() == AttemptCompleted('[{"text":"1"}]')
    reads = []
    read_cid = ProgramFolder.cid

    def cid(place: ProgramFolder, command: tuple[str, ...]) -> str:
        if not reads:  # the installer is still at work
            (tmp_path / "later").hardlink_to(folder / "agent.py")
        reads.append(place)
        return read_cid(place, command)

    monkeypatch.setattr(ProgramFolder, "cid", cid)
    link = tmp_path / "link"
    link.hardlink_to(folder / "agent.py")
    assert await clerk.run("hi", 2) == AttemptCompleted('[{"text":"1"}]')
    count = len(reads)
    assert await clerk.run("hi", 3) == AttemptCompleted('[{"text":"1"}]')
    assert len(reads) == count
    before = link.stat()
    link.write_text("print(2)")
    os.utime(link, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert "have changed" in str(await clerk.run("hi", 4))


async def test_program_does_not_start_without_namespaces(
    nursery: trio.Nursery, folder: Path
) -> None:
    """If the host is missing part of the jail, that is reported and the jail is not weakened."""
    clerk = Clerk(nursery, COMMAND)
    less = NativeJail("no-namespaces", "no namespaces here")
    clerk.runtime = NativeRuntime(lines=clerk.node, find_jail=lambda: less)
    await clerk.start(native(folder, "print(1)"))
    failed = await clerk.run()
    assert isinstance(failed, AttemptFailed)
    assert failed.code == "agent-stopped"
    assert "no namespaces here" in failed.why


@needs_jail
async def test_failed_jail_probe_is_retried(nursery: trio.Nursery, folder: Path) -> None:
    clerk = Clerk(nursery, COMMAND)
    found = iter([probe(["/bin/false"])])
    clerk.runtime = NativeRuntime(lines=clerk.node, find_jail=lambda: next(found, FOUND))
    await clerk.start(native(folder, "print(1)", restart_backoff_s=0.1))
    assert await clerk.run() == AttemptCompleted('[{"text":"1"}]')


def test_folder_cid_changes_with_any_file_or_the_command(folder: Path) -> None:
    command, place = ("python3", "agent.py"), ProgramFolder(folder)
    (folder / "agent.py").write_text("1")
    (folder / "lib").mkdir()
    before, stamp = place.cid(command), place.stamp()
    assert (place.cid(command), place.stamp()) == (before, stamp)
    seen = {before}
    changes: list[Callable[[], object]] = [
        lambda: (folder / "agent.py").write_text("2"),
        lambda: (folder / "agent.py").chmod(0o755),
        lambda: (folder / "lib" / "a.pyc").write_bytes(b"1"),
        lambda: (folder / "link").symlink_to("agent.py"),
        lambda: (folder / "agent.py").rename(folder / "lib" / "agent.py"),
    ]
    for change in changes:
        change()
        assert place.stamp() != stamp
        stamp = place.stamp()
        seen.add(place.cid(command))
    assert len(seen) == 1 + len(changes)
    assert place.cid(("python3", "-O", "agent.py")) not in seen
    os.mkfifo(folder / "pipe")
    with pytest.raises(InvalidAgent, match="not a regular file, directory or symlink"):
        place.cid(command)


def test_a_program_is_found_in_the_virtual_environment_first(folder: Path) -> None:
    place = ProgramFolder(folder)
    if Path(SYSTEM_PYTHON).exists():
        assert place.program("python3").endswith("bin/python3")
    own = folder / ".venv" / "bin"
    own.mkdir(parents=True)
    (own / "python3").write_text("")
    (own / "python3").chmod(0o755)
    assert place.program("python3") == str(own / "python3")
    for missing in ("./none", "none"):
        with pytest.raises(InvalidAgent, match=r"no .*program"):
            place.program(missing)


def _running_in(folder: Path) -> list[int]:
    """Return the processes whose working directory is `folder`, whoever their parent is."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                is_here = (entry / "cwd").readlink().name == folder.name
            except OSError:
                continue
            if is_here:
                found.append(int(entry.name))
    return found


@needs_jail
@pytest.mark.parametrize(
    ("then", "end_s", "why"),
    [
        ("sys.exit('out of tea')", math.inf, "the program ended with exit code 1: out of tea"),
        ("server.accept()", 0.0, "its A2A server closed the connection"),
    ],
)
async def test_a2a_server_disconnect_gives_a_readable_error(
    clerk: Clerk, folder: Path, monkeypatch: pytest.MonkeyPatch, then: str, end_s: float, why: str
) -> None:
    monkeypatch.setattr(a2a, "END_S", end_s)
    code = f"""
    import socket, sys
    server = socket.create_server(("127.0.0.1", 9999))
    server.accept()[0].close()
    {then}
    """
    await clerk.start(native(folder, code, a2a_port=9999))
    done = await clerk.run("hello")
    assert isinstance(done, AttemptFailed)
    assert why in done.why


@needs_jail
async def test_program_cannot_lease_a_file_of_its_user(clerk: Clerk, folder: Path) -> None:
    code = """
        import fcntl, os
        file = os.open("/tmp/mine", os.O_RDONLY | os.O_CREAT)
        try:
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        except OSError as refusal:
            print(refusal.strerror)
        """
    await clerk.start(native(folder, code))
    assert await clerk.run() == AttemptCompleted('[{"text":"Operation not permitted"}]')


@needs_jail
async def test_program_receives_data_nested_to_the_maximum_depth(
    clerk: Clerk, folder: Path
) -> None:
    data = "[" * DEPTH_MAX + "]" * DEPTH_MAX
    message = f'{{"messageId":"m","role":"ROLE_USER","parts":[{{"data":{data}}}]}}'
    await clerk.start(native(folder, "print(input().count('['))"))
    assert await clerk.run(message_json=message) == AttemptCompleted(f'[{{"text":"{DEPTH_MAX}"}}]')
