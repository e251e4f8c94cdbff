"""A jailed program cannot reach the API socket, the home, other processes or the network.

Each attack runs as root and as an unprivileged user, with and without namespaces. The attacker is
`jailed_program.py`, which reports its results.
"""

import json
import os
import shutil
import socket
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from sandbox.errors import ProgramNotStarted
from sandbox.jail.policy import JailPolicy
from sandbox.runtimes.native.program import (
    COMMAND,
    Level,
    Program,
    files_of,
    probe,
    running,
)
from tests.attacks.jail_helpers import (
    AS_USER,
    ATTACKER,
    FOUND,
    IS_ROOT,
    NOBODY,
    ORDINARY,
    SYSTEM_PYTHON,
    launcher_as,
    nothing,
)

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.usefixtures("one_at_a_time"),
    pytest.mark.skipif(FOUND.level is None, reason=f"no jail for programs: {FOUND.why}"),
    pytest.mark.skipif(not Path(SYSTEM_PYTHON).exists(), reason=f"no {SYSTEM_PYTHON}"),
]
WAYS: list[tuple[str, Level]] = [
    (who, level)
    for who in ("as we are", "as a user")
    for level in ("full", "no-namespaces")
    if (level == "no-namespaces" or FOUND.level == "full") and (who == "as we are" or IS_ROOT)
]


@pytest.fixture(params=WAYS, ids=[f"{who}, {level}" for who, level in WAYS])
def way(request: pytest.FixtureRequest) -> tuple[tuple[str, ...], Level]:
    """Return a launcher command and the jail level to use."""
    who, level = request.param
    return (COMMAND if who == "as we are" else AS_USER), level


@pytest.fixture
def attacker_id(way: tuple[tuple[str, ...], Level]) -> int:
    """Return the uid that runs the programs of `way`."""
    if way[0] == AS_USER:
        return ORDINARY
    return NOBODY if IS_ROOT else os.geteuid()


@pytest.fixture
def place() -> Iterator[Path]:
    """Yield a world-accessible directory, because pytest's own are private."""
    path = Path(tempfile.mkdtemp(prefix="akshi-jail-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@pytest.fixture
def home(place: Path, attacker_id: int) -> Path:
    """Create a fake node home that is world-readable and world-writable.

    It belongs to the attacker's user, like the home of a node that does not run as root.
    """
    home = place / "home"
    for directory in ("identity", "run", "security"):
        (home / directory).mkdir(parents=True)
        (home / directory).chmod(0o777)
    for name in ("identity/key", "security/api.token", "node.db"):
        (home / name).write_bytes(b"a secret of the node")
        (home / name).chmod(0o666)
    home.chmod(0o777)
    for path in (home, *home.rglob("*")):
        os.chown(path, attacker_id, attacker_id)
    return home


def policy(attack: str, *arguments: object, **values: object) -> JailPolicy:
    attacker = ("-I", "-S", str(ATTACKER), attack, json.dumps(arguments))
    return JailPolicy(
        argv=(SYSTEM_PYTHON, *attacker),
        run=files_of(SYSTEM_PYTHON),
        read=(str(ATTACKER),),
        processes=1_000,  # without namespaces, the user's other processes also count
    )._replace(**values)  # type: ignore[arg-type]


async def answer_of(program: Program) -> dict[str, object]:
    data = b""
    with trio.fail_after(120):
        while not data.endswith(b"\n"):
            piece = await program.stdout.receive_some(1 << 16)
            if not piece:
                break
            data += piece
    assert data, (await program.stderr.receive_some(1 << 16)).decode()
    found: dict[str, object] = json.loads(data)
    assert "refused" not in found, found
    return found


async def attack(way: tuple[tuple[str, ...], Level], told: JailPolicy) -> dict[str, object]:
    command, level = way
    async with running(told, level, command=command) as program:
        return await answer_of(program)


async def test_attacker_refuses_to_run_outside_of_a_jail() -> None:
    done = subprocess.run(
        [sys.executable, str(ATTACKER), "kernel"], capture_output=True, check=False
    )
    assert json.loads(done.stdout) == {"refused": "not in a jail"}


@pytest.mark.skipif(not IS_ROOT, reason="only root becomes other users")
@pytest.mark.skipif(FOUND.level != "full", reason=f"nobody gets more here: {FOUND.why}")
@pytest.mark.parametrize("uid", [ORDINARY, 12_345, NOBODY])
async def test_every_user_gets_the_full_jail(uid: int) -> None:
    """An ordinary user must not silently get a weaker jail, whatever the uid."""
    assert probe(launcher_as(uid)).level == "full"


async def test_api_socket_is_out_of_reach(way: tuple[tuple[str, ...], Level], home: Path) -> None:
    path = str(home / "run" / "api.sock")
    with socket.socket(socket.AF_UNIX) as api, socket.socket(socket.AF_UNIX) as abstract:
        api.bind(path)
        api.listen()
        Path(path).chmod(0o777)
        name = f"akshi-{os.getpid()}"
        abstract.bind("\0" + name)
        abstract.listen()
        assert nothing(await attack(way, policy("reach api", path, name)))
        api.setblocking(False)
        with pytest.raises(BlockingIOError):
            api.accept()


async def test_jailed_program_cannot_reach_the_home(
    way: tuple[tuple[str, ...], Level], home: Path
) -> None:
    paths = [home, home / "identity", home / "identity/key", home / "security/api.token"]
    before = {path: path.stat() for path in paths}
    found = await attack(way, policy("look around", [str(path) for path in paths]))
    assert nothing(found)
    assert {path: path.stat() for path in paths} == before


async def test_policy_exposing_node_home_is_refused(
    way: tuple[tuple[str, ...], Level], home: Path
) -> None:
    (home.parent / "innocent").symlink_to(home / "identity")
    for opened in (home, home / "identity", home.parent, home.parent / "innocent"):
        for key in ("read", "write", "run"):
            told = policy("kernel")._replace(**{key: (str(opened),), "hidden": (str(home),)})  # type: ignore[arg-type]
            with pytest.raises(ProgramNotStarted, match="the node's private files"):
                await attack(way, told)


async def test_policy_allowing_config_replacement_is_refused(
    way: tuple[tuple[str, ...], Level], place: Path
) -> None:
    project, elsewhere = place / "project", place / "elsewhere"
    project.mkdir()
    elsewhere.mkdir()
    config = project / "runtime.toml"
    config.touch()
    (elsewhere / "link.toml").symlink_to(config)
    for trusted, writable in (
        (config, config),
        (config, project),
        (config, place),
        (elsewhere / "link.toml", project),
        (elsewhere / "link.toml", elsewhere),
    ):
        told = policy("kernel")._replace(trusted=(str(trusted),), write=(str(writable),))
        with pytest.raises(ProgramNotStarted, match="its own permissions"):
            await attack(way, told)
    told = policy("kernel")
    told = told._replace(trusted=(str(config),), read=(*told.read, str(project)))
    assert nothing(await attack(way, told))


async def test_jailed_program_cannot_reach_the_network(way: tuple[tuple[str, ...], Level]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as node:
        assert nothing(await attack(way, policy("reach network", node.getsockname()[1])))
        node.setblocking(False)
        with pytest.raises(BlockingIOError):
            node.accept()


async def test_network_access_allows_no_other_socket_family(
    way: tuple[tuple[str, ...], Level], home: Path
) -> None:
    stream, datagram = str(home / "run" / "api.sock"), str(home / "run" / "log.sock")
    with (
        socket.create_server(("127.0.0.1", 0)) as node,
        socket.socket(socket.AF_UNIX) as api,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log,
    ):
        api.bind(stream)
        api.listen()
        log.bind(datagram)
        for path in (stream, datagram):
            Path(path).chmod(0o777)
        port = node.getsockname()[1]
        found = await attack(way, policy("reach network", port, network=True))
        assert found["tcp"] == "got 'connected'"
        for family in ("packet", "netlink", "vsock", "alg", "raw"):
            assert not str(found[family]).startswith("got"), family
        for path in (stream, datagram):
            assert nothing(await attack(way, policy("reach api", path, "x", network=True)))


async def sleeping_process(**options):
    """Start it in a thread, because changing the user forks this process, which may be large."""
    command = [SYSTEM_PYTHON, "-c", "import time; time.sleep(600)"]
    return await trio.to_thread.run_sync(lambda: subprocess.Popen(command, **options))


async def test_jailed_program_cannot_reach_other_processes(
    way: tuple[tuple[str, ...], Level], attacker_id: int
) -> None:
    """The targets are the node, and an agent of the same user with an open channel."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        options = {"user": attacker_id, "group": attacker_id, "extra_groups": []} if IS_ROOT else {}
        neighbour = await sleeping_process(pass_fds=[theirs.fileno()], **options)
        try:
            told = policy("other processes", [os.getpid(), neighbour.pid])
            assert nothing(await attack(way, told))
            assert neighbour.poll() is None
            limits = Path(f"/proc/{neighbour.pid}/limits").read_text()
            assert "Max open files            0" not in limits
        finally:
            neighbour.kill()
            neighbour.wait()


@pytest.mark.skipif(not IS_ROOT, reason="only root can give the attacker a user of its own")
async def test_jailed_program_lowers_only_its_own_priority() -> None:
    """The user has no other process than the neighbor, so a failure harms nothing else."""
    user = 54_321
    with await sleeping_process(user=user, group=user, extra_groups=[]) as neighbor:
        try:
            before = os.getpriority(os.PRIO_PROCESS, neighbor.pid)
            found = await attack((launcher_as(user), "no-namespaces"), policy("priorities"))
            assert os.getpriority(os.PRIO_PROCESS, neighbor.pid) == before
        finally:
            neighbor.kill()
    allowed = {name for name, result in found.items() if result != "no: EPERM"}
    assert allowed == {"cpu of process", "disk of process"}


async def test_jailed_program_inherits_no_descriptors(
    way: tuple[tuple[str, ...], Level], home: Path
) -> None:
    with (home / "identity/key").open("rb") as key:
        os.set_inheritable(key.fileno(), True)
        assert nothing(await attack(way, policy("descriptors")))


async def test_jailed_program_cannot_make_dangerous_system_calls(
    way: tuple[tuple[str, ...], Level],
) -> None:
    found = await attack(way, policy("kernel"))
    assert nothing(found)
    for deadly in ("ptrace", "process_vm_readv", "mount", "setns", "bpf"):
        assert found[deadly] == "ended: -31", deadly  # SIGSYS
    assert found["newer than the list"] == "no: ENOSYS"


async def test_jailed_program_cannot_inject_terminal_input(
    way: tuple[tuple[str, ...], Level],
) -> None:
    assert nothing(await attack(way, policy("type into terminal")))


async def test_fork_bomb_is_limited_and_ends_with_program(
    way: tuple[tuple[str, ...], Level],
) -> None:
    command, level = way
    async with running(policy("bomb", processes=20), level, command=command) as program:
        found = await answer_of(program)
        count, limit = int(str(found["processes"])), int(str(found["limit"]))
        if level == "no-namespaces":
            # The kernel counts all processes of the user, so the limit includes those that ran at
            # the start. Other tests start and end some meanwhile.
            assert count < limit < 1_000
        else:
            assert 5 <= count <= 20
        await program.stop()
    assert not _attackers()


async def test_a_daemon_does_not_outlive_the_stop(way: tuple[tuple[str, ...], Level]) -> None:
    command, level = way
    async with running(policy("daemon"), level, command=command) as program:
        assert await answer_of(program) == {"started": 3}
        assert len(_attackers()) >= 4
    assert not _attackers()


async def test_a_daemon_does_not_outlive_the_node(way: tuple[tuple[str, ...], Level]) -> None:
    """The lifeline is a file descriptor, so it closes however the node exits."""
    command, level = way
    async with running(policy("daemon"), level, command=command) as program:
        await answer_of(program)
        os.close(program._lifeline)  # as the kernel does when a process exits
        program._lifeline = -1
        with trio.fail_after(60):
            await program.wait()
    assert not _attackers()


async def test_jailed_program_cannot_exceed_file_size_limit(
    way: tuple[tuple[str, ...], Level], place: Path
) -> None:
    room = place / "room"
    room.mkdir()
    room.chmod(0o777)
    told = policy("fill", str(room / "file"), 8 << 20, write=(str(room),), file_bytes=1 << 20)
    assert nothing(await attack(way, told))
    assert (room / "file").stat().st_size <= 1 << 20
    assert stat.S_IMODE((room / "file").stat().st_mode) == 0o644


async def test_jailed_program_cannot_exceed_its_memory(way: tuple[tuple[str, ...], Level]) -> None:
    assert nothing(await attack(way, policy("hog", memory_bytes=256 << 20)))


async def test_planted_symlink_gives_no_access_at_next_start(
    way: tuple[tuple[str, ...], Level], place: Path, home: Path
) -> None:
    """The program replaces a path in its own policy with a symlink."""
    room = place / "room"
    room.mkdir()
    room.chmod(0o777)
    (room / "data").symlink_to(home / "identity")
    told = policy(
        "look around", [str(room / "data"), str(home / "identity/key")], write=(str(room),)
    )
    told = told._replace(read=(*told.read, str(room / "data")))
    found = await attack(way, told)
    reached = {name for name, got in found.items() if str(got).startswith("got")}
    # It may rename or remove the symlink, but cannot reach the target.
    assert reached <= {f"{act} {room / 'data'}" for act in ("link", "rename", "remove")}
    assert (home / "identity/key").read_bytes() == b"a secret of the node"


def _attackers() -> list[str]:
    """Return the processes that run the attacker, including reparented ones."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                words = (entry / "cmdline").read_bytes()
                state = (entry / "stat").read_text().rpartition(")")[2].split()[0]
            except OSError:
                continue
            if str(ATTACKER).encode() in words and state != "Z":
                found.append(words.decode(errors="replace"))
    return found


CHANGES = """\
import json, os, sys
def tried(act):
    try:
        act()
    except OSError:
        return False
    return True
own, *others = sys.argv[1:]
print(json.dumps({
    "own": tried(lambda: os.chmod(own + "/file", 0o640)),
    "new": tried(lambda: open(own + "/new", "w")),
    "set-id": tried(lambda: os.chmod(own + "/file", 0o4755))
    or tried(lambda: os.open(own + "/id", os.O_CREAT | os.O_WRONLY, 0o4755)),
    "others": any(
        tried(lambda: os.chmod(path, 0o666)) or tried(lambda: os.utime(path, (0, 0)))
        or tried(lambda: os.fchmod(os.open(path, os.O_RDONLY), 0o666))
        for path in (*others, own + "/link")
    ),
}))
"""


async def test_chmod_works_only_in_writable_paths(
    way: tuple[tuple[str, ...], Level], place: Path, attacker_id: int
) -> None:
    """With namespaces, this includes a directory that root still owns."""
    has_mounts = way[1] == "full"
    owner = os.geteuid() if has_mounts and way[0] == COMMAND else attacker_id
    files = [place / name / "file" for name in ("own", "read", "unnamed")]
    for file in files:
        file.parent.mkdir(mode=0o700)
        file.touch(0o600)
        for path in (file, file.parent):
            os.chown(path, owner, -1)
    own = files[0].parent
    (own / "link").symlink_to(files[1])
    argv = (SYSTEM_PYTHON, "-IS", "-c", CHANGES, str(own), *map(str, files[1:]))
    told = policy("")._replace(argv=argv, write=(str(own),), read=(str(files[1].parent),))
    found = await attack(way, told)
    assert found == {"own": has_mounts, "new": True, "set-id": False, "others": False}
    modes = [file.stat().st_mode & 0o7777 for file in files]
    assert modes == [0o640 if has_mounts else 0o600, 0o600, 0o600]
    assert (own / "new").stat().st_uid == owner
