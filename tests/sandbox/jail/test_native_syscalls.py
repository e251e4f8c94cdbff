"""The seccomp filter for native programs, run in the BPF interpreter of `test_seccomp`."""

import fcntl
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.jail import calls
from sandbox.jail.calls import ENOSYS, EPERM, denylist
from sandbox.kernel.seccomp import AARCH64, ALLOW, KILL_PROCESS, X86_64, Program, Table

tables = pytest.mark.parametrize("table", [X86_64, AARCH64], ids=["x86_64", "aarch64"])
networks = pytest.mark.parametrize("network", [False, True], ids=["alone", "network"])
u64 = st.integers(0, 2**64 - 1)
HIGH = 0xDEAD_BEEF << 32  # the kernel ignores these high bits of an int argument


def run(program: Program, *, audit: int, number: int, arguments: tuple[int, ...] = ()) -> int:
    words = [*arguments, *[0] * (6 - len(arguments))]
    data = struct.pack("=IIQ6Q", number, audit, 0, *words)
    accumulator, at = 0, 0
    while True:
        code, if_true, if_false, k = program[at]
        at += 1
        match code:
            case 0x20:
                (accumulator,) = struct.unpack_from("=I", data, k)
            case 0x54:
                accumulator &= k
            case 0x06:
                return k
            case 0x15:
                at += if_true if accumulator == k else if_false
            case 0x35:
                at += if_true if accumulator >= k else if_false
            case 0x45:
                at += if_true if accumulator & k else if_false
            case unknown:
                raise AssertionError(f"no such instruction: {unknown:#x}")


def asked(
    table: Table,
    call: tuple[int, int],
    *arguments: int,
    network: bool = False,
    is_agent: bool = False,
) -> int:
    number = call[0 if table is X86_64 else 1]
    program = denylist(table, network=network, is_agent=is_agent)
    return run(program, audit=table.audit, number=number, arguments=arguments)


def test_filter_jump_offsets_and_constants_are_in_range() -> None:
    for table in (X86_64, AARCH64):
        for network, is_agent in ((False, False), (True, False), (True, True)):
            for _, if_true, if_false, k in denylist(table, network=network, is_agent=is_agent):
                assert 0 <= if_true < 256
                assert 0 <= if_false < 256
                assert 0 <= k < 1 << 32


def test_no_call_is_listed_twice() -> None:
    for which in (0, 1):
        numbers = [
            pair[which]
            for pair in [
                *calls._KILLED.values(),
                *calls._REFUSED.values(),
                *calls._NETWORK.values(),
                *calls._TAKING_PID.values(),
                *(pair for pair, _ in calls._TAKING_KIND_AND_ID.values()),
                *(calls._SOCKET, calls._SOCKETPAIR, calls._SENDTO),
                *(calls._CLONE, calls._CLONE3, calls._PRCTL, calls._IOCTL),
                *(calls._MMAP, calls._FCNTL, calls._SETSOCKOPT, calls._CLOSE_RANGE),
                *(calls._UNCOUNTED | calls._ZERO_COPY).values(),
                *(pair for pair, _ in calls._MODES.values()),
                *calls._TIMES.values(),
            ]
            if pair[which] is not None
        ]
        assert len(numbers) == len(set(numbers))


@pytest.mark.job("long")
@tables
@networks
@given(arguments=st.lists(u64, min_size=6, max_size=6))
def test_listed_system_call_is_refused_with_any_arguments(
    table: Table, network: bool, arguments: list[int]
) -> None:
    for listed, answer in ((calls._KILLED, KILL_PROCESS), (calls._REFUSED, EPERM)):
        for name, pair in listed.items():
            if pair[0 if table is X86_64 else 1] is not None:
                got = asked(table, pair, *arguments, network=network)  # type: ignore[arg-type]
                assert got == answer, name


@tables
@networks
@given(number=st.integers(calls.NEWEST + 1, 0x3FFF_FFFF))
def test_unknown_newer_calls_fail_with_enosys(table: Table, network: bool, number: int) -> None:
    program = denylist(table, network=network)
    assert run(program, audit=table.audit, number=number) == ENOSYS


@tables
@networks
def test_foreign_architecture_kills_the_process(table: Table, network: bool) -> None:
    program = denylist(table, network=network)
    assert run(program, audit=0x4000_0003, number=0) == KILL_PROCESS


def test_x32_system_call_kills_the_process() -> None:
    for number in (0x4000_0000, 0x4000_0029, 0xFFFF_FFFF):
        got = run(denylist(X86_64, network=True), audit=X86_64.audit, number=number)
        assert got == KILL_PROCESS


@tables
def test_filter_allows_only_internet_sockets_and_only_with_a_network(table: Table) -> None:
    for family in range(64):
        assert asked(table, calls._SOCKET, family) == EPERM
        wanted = ALLOW if family in (2, 10) else EPERM
        assert asked(table, calls._SOCKET, family | HIGH, network=True) == wanted
    for pair in calls._NETWORK.values():
        assert asked(table, pair) == EPERM  # type: ignore[arg-type]
        assert asked(table, pair, network=True) == ALLOW  # type: ignore[arg-type]


@tables
def test_route_access_allows_no_other_netlink_protocol(table: Table) -> None:
    program = denylist(table, network=True, sees_routes=True)
    number = calls._SOCKET[0 if table is X86_64 else 1]
    allowed = {
        (family, protocol)
        for family in range(64)
        for protocol in range(32)
        if run(program, audit=table.audit, number=number, arguments=(family, 3, protocol)) == ALLOW
    }
    assert {found for found in allowed if found[0] not in (2, 10)} == {(16, 0)}


@tables
@networks
def test_socketpair_is_unix_only(table: Table, network: bool) -> None:
    for family in range(8):
        for kind in range(16):
            for flags in (0, 0o4000, 0o2000000):
                got = asked(table, calls._SOCKETPAIR, family, kind | flags, network=network)
                assert got == (ALLOW if (family, kind) == (1, 1) else EPERM)


@tables
def test_sendto_with_an_address_is_refused(table: Table) -> None:
    for address in (1, 1 << 32, 1 << 63):
        assert asked(table, calls._SENDTO, 3, 0, 0, 0, address) == EPERM
    assert asked(table, calls._SENDTO, 3, 99, 99, 99, 0) == ALLOW


@tables
@networks
def test_clone_allows_threads_but_no_namespaces(table: Table, network: bool) -> None:
    assert asked(table, calls._CLONE, 0x003D_0F00, network=network) == ALLOW
    assert asked(table, calls._CLONE3, network=network) == ENOSYS
    for flag in (0x2_0000, *(1 << bit for bit in range(25, 31))):
        assert asked(table, calls._CLONE, flag | 17, network=network) == EPERM


@tables
@networks
def test_changing_limits_or_priority_of_other_processes_is_refused(
    table: Table, network: bool
) -> None:
    for pid, wanted in ((0, ALLOW), (1, EPERM), (4711, EPERM), (HIGH, ALLOW)):
        for pair in calls._TAKING_PID.values():
            assert asked(table, pair, pid, network=network) == wanted
        for pair, process in calls._TAKING_KIND_AND_ID.values():
            assert asked(table, pair, process | HIGH, pid, network=network) == wanted


@tables
@pytest.mark.parametrize("is_agent", [False, True])
def test_changing_the_priority_of_a_group_or_a_user_is_refused(
    table: Table, is_agent: bool
) -> None:
    for pair, process in calls._TAKING_KIND_AND_ID.values():
        allowed = [
            kind for kind in range(5) if asked(table, pair, kind, 0, is_agent=is_agent) == ALLOW
        ]
        assert allowed == [process]


@tables
@networks
def test_dangerous_ioctls_and_prctls_are_refused(table: Table, network: bool) -> None:
    for command in (0x5412, 0x541C, 0x5423):
        assert asked(table, calls._IOCTL, 0, command | HIGH, network=network) == EPERM
    assert asked(table, calls._IOCTL, 0, 0x5401, network=network) == ALLOW
    for option in (1, 22, 35, 0x59616D61):
        assert asked(table, calls._PRCTL, option | HIGH, network=network) == EPERM
    assert asked(table, calls._PRCTL, 15, network=network) == ALLOW  # PR_SET_NAME


@tables
def test_ordinary_calls_are_allowed(table: Table) -> None:
    for name in ("read", "write", "mmap", "mprotect", "futex", "rt_sigaction", "exit_group"):
        number = table.numbers[name]
        assert run(denylist(table, network=False), audit=table.audit, number=number) == ALLOW


@tables
def test_only_agents_may_change_file_modes_and_times(table: Table) -> None:
    """Agents only write to their own file systems, but setuid and setgid are still refused."""
    times = [(pair, 0) for pair in calls._TIMES.values()]
    for pair, argument in [*calls._MODES.values(), *times]:
        if pair[0 if table is X86_64 else 1] is None:
            continue
        words = (0,) * argument
        assert asked(table, pair, *words, 0o700) == EPERM  # type: ignore[arg-type]
        assert asked(table, pair, *words, 0o700, is_agent=True) == ALLOW  # type: ignore[arg-type]
        if argument:
            for mode in (0o4000, 0o2755, 0o6700):
                got = asked(table, pair, *words, mode, is_agent=True)  # type: ignore[arg-type]
                assert got == EPERM


@tables
def test_agents_cannot_create_anonymous_shared_memory(table: Table) -> None:
    shared, private, anonymous = 1, 2, 0x20
    for flags, wanted in (
        (shared | anonymous, EPERM),
        (3 | anonymous, EPERM),  # MAP_SHARED_VALIDATE
        (shared, ALLOW),
        (private | anonymous, ALLOW),
    ):
        assert asked(table, calls._MMAP, 0, 0, 0, flags | HIGH, is_agent=True) == wanted
        assert asked(table, calls._MMAP, 0, 0, 0, flags) == ALLOW
    assert asked(table, calls._UNCOUNTED["memfd_create"], is_agent=True) == EPERM
    assert asked(table, calls._UNCOUNTED["memfd_create"]) == ALLOW


@tables
@networks
@pytest.mark.parametrize("is_agent", [False, True])
def test_file_leases_are_refused(table: Table, network: bool, is_agent: bool) -> None:
    """A lease makes any process outside the jail wait up to 45 s to open the file."""
    for command, wanted in ((fcntl.F_SETLEASE, EPERM), (1040, EPERM), (fcntl.F_SETLK, ALLOW)):
        got = asked(table, calls._FCNTL, 3, command | HIGH, network=network, is_agent=is_agent)
        assert got == wanted, command


@tables
def test_only_workspace_jail_allows_netlink_and_only_for_routes(table: Table) -> None:
    for has_workspace in (False, True):
        program = denylist(table, network=True, is_agent=True, has_workspace=has_workspace)
        for protocol in range(32):
            number, words = calls._SOCKET[table is AARCH64], (16, 3, protocol | HIGH)
            got = run(program, audit=table.audit, number=number, arguments=words)
            assert got == (ALLOW if has_workspace and protocol == 0 else EPERM)


@tables
@pytest.mark.parametrize("has_workspace", [False, True])
@pytest.mark.parametrize("has_group", [False, True])
def test_shared_memory_requires_workspace_jail_and_cgroup(table, has_workspace, has_group) -> None:
    program = denylist(
        table, network=True, is_agent=True, has_workspace=has_workspace, has_group=has_group
    )
    shared = ALLOW if has_workspace and has_group else EPERM
    for pair, words, wanted in (
        (calls._MMAP, (0, 0, 0, 0x21), shared),
        (calls._MMAP, (0, 0, 0, 0x21 | 0x4_0000), EPERM),  # MAP_HUGETLB
        (calls._REFUSED["shmget"], (0, 0, 0o3600), shared),
        (calls._REFUSED["shmget"], (0, 0, 0o4600), EPERM),  # SHM_HUGETLB
        (calls._REFUSED["shmat"], (), shared),
        (calls._REFUSED["msgget"], (), EPERM),
        (calls._UNCOUNTED["memfd_create"], (), EPERM),
    ):
        number = pair[table is AARCH64]
        assert run(program, audit=table.audit, number=number, arguments=words) == wanted, pair
