"""Limit the CPU time of one event loop iteration (a turn) in the attack and fault tests.

Import `limit_event_loop_turns` into a `conftest.py`, and every test in that folder fails if one
turn uses more than TURN_CPU_MS, in the test's process or in a node that it started. A test that
starts many tasks in one turn raises its limit with ``@pytest.mark.turn_cpu_ms(2_000)``.

The limit is on CPU time, so a busy machine has no effect. It excludes a node's work before it is
ready, such as imports, and the collection of garbage from earlier tests.
"""

import gc
import re
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any

import pytest
import trio
import zxcvbn  # noqa: F401 - a node loads its dictionaries in a thread, or before it is ready
from trio.abc import Instrument

from akshi_mesh.process.loop_monitor import HeldTurn, LoopMonitor
from testnet.processes import STOP_S, NodeProcess

TURN_CPU_MS = 100  # twice what the tests need on a busy machine
SOON_S = 0.1  # time to wait for the last log lines of a node that other tests share

_turns: list[HeldTurn] = []  # the slow turns of the current test


@cache
def _monitor() -> LoopMonitor:
    """Return the one monitor of this process: its thread ends with the process."""
    return LoopMonitor(_turns.append, held_s=TURN_CPU_MS / 1_000)


@pytest.fixture(autouse=True)
def limit_event_loop_turns(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    """Fail the test, with the code location, if it or one of its nodes blocked an event loop."""
    marked = request.node.get_closest_marker("turn_cpu_ms")
    bound_ms = marked.args[0] if marked else TURN_CPU_MS
    nodes: list[NodeProcess] = []
    run = trio.run

    def watched(*arguments: Any, instruments: Sequence[Instrument] = (), **options: Any) -> Any:
        return run(*arguments, instruments=[*instruments, _monitor()], **options)

    launch = NodeProcess.launch

    def remembered(node: NodeProcess, **options: str) -> None:
        nodes.append(node)
        launch(node, **options)

    monkeypatch.setattr(trio, "run", watched)
    monkeypatch.setattr(NodeProcess, "launch", remembered)
    if request.node.get_closest_marker("trio") is not None:
        request.node.add_marker(pytest.mark.trio(run=watched), append=False)
    _turns.clear()
    # `gc.unfreeze` afterward would also release all that tests/conftest.py has frozen.
    gc.collect()
    gc.freeze()
    yield
    held = [_told(turn) for turn in _turns if 1_000 * turn.cpu_s >= bound_ms]
    for node in nodes:
        if node.listener is not None:
            node.listener.join(STOP_S if node.has_ended else SOON_S)
        held += [f"{node.name}: {line}" for line in node.held if _cpu_ms(line) >= bound_ms]
    if held:
        pytest.fail("the loop was held:\n" + "\n".join(held), pytrace=False)


def _told(turn: HeldTurn) -> str:
    stack = "".join(f"\n    {frame}" for frame in turn.stack)
    return f"{1_000 * turn.cpu_s:.0f} ms of CPU in {turn.place}{stack}"


def _cpu_ms(line: str) -> int:
    found = re.search(r"cpu_ms\W+(\d+)", line)
    assert found is not None, line
    return int(found[1])
