"""What counts as a hang of the event loop. tests/faults/test_hang.py has the real hangs."""

import socket

from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.process import service_manager
from akshi_mesh.process.hang_watchdog import HangWatchdog
from akshi_mesh.process.stacks import stack_in_dump

STACK = ("sync/engine.py:1 spin",)


def reports_after(*turns):
    """Sample each turn at the times that it lists, and return the reported stacks."""
    reports = []
    watchdog = HangWatchdog(reports.append)
    for times_s in turns:
        for now_s in times_s:
            watchdog.note_stall(times_s[0], now_s, STACK)
    return reports


def test_turn_of_a_minute_is_reported_once():
    assert reports_after(range(60)) == []
    assert reports_after(range(61)) == reports_after(range(200)) == [STACK]


def test_slow_turns_do_not_add_up():
    assert reports_after(range(50), range(50, 100), range(100, 150)) == []


def test_time_in_which_the_process_did_not_run_is_not_a_hang():
    assert reports_after([0, 86_400, 86_401, 172_800]) == []


def test_hang_is_reported_even_if_the_machine_was_suspended_during_it():
    assert reports_after([*range(31), *range(9_000, 9_031)]) == [STACK]


@settings(max_examples=50, derandomize=True)
@given(st.text())
def test_stack_is_read_from_a_dump_that_ends_in_garbage(garbage):
    dump = 'Stack:\n  File "b.py", line 2 in inner\n  File "a.py", line 1 in outer\n'
    assert stack_in_dump(dump + garbage)[-2:] == ("a.py:1 outer", "b.py:2 inner")


def test_long_migration_keeps_extending_the_start_timeout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    monkeypatch.setattr(service_manager, "EXTEND_EVERY_S", 0.01)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("notify")
        manager.settimeout(60)
        with service_manager.extending_start_timeout():
            assert manager.recv(99) == manager.recv(99) == b"EXTEND_TIMEOUT_USEC=300000000"
