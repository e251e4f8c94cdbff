"""The lines that a node keeps of its agents."""

import pytest
import trio

from akshi_mesh.features.agents.running.agent_log import CHARS_KEPT, AgentLog, remedy
from sandbox.errors import Fault, FaultCode

TASK = b"\x01" * 32
DENIED = Fault(FaultCode.CAPABILITY_DENIED, "agent clerk has no capability journal")


@pytest.mark.parametrize(
    ("why", "line"),
    [
        ("bob/reader is not in [agents.peers]", '[agents.peers] allowed = ["bob/reader"]'),
        ("/notes is not in [agents.filesystem]", '[agents.filesystem] allowed = ["notes"]'),
        (
            "GET https://example.org is not in [agents.endpoints]",
            '[agents.endpoints] allowed = ["GET example.org"]',
        ),
        (
            "POST http://127.0.0.1:8000 is not in [agents.endpoints]",
            '[agents.endpoints] allowed = ["private POST http://127.0.0.1:8000"]',
        ),
    ],
)
def test_a_refusal_by_an_allowlist_has_the_line_that_allows_it(why: str, line: str) -> None:
    assert remedy(Fault(FaultCode.NOT_ALLOWED, f"{why} allowed of agent clerk")) == line


def test_the_target_of_a_call_is_not_taken_for_its_capability() -> None:
    why = "agent clerk has no capability filesystem (for /notes)"
    assert remedy(Fault(DENIED.code, why)) == "[agents.capabilities] filesystem = true"


def test_other_refusals_have_no_remedy() -> None:
    assert remedy(Fault(FaultCode.NOT_ALLOWED, "the request holds a secret of this node")) == ""
    assert remedy(Fault(FaultCode.INVALID, "x is not in [agents.peers] allowed of agent a")) == ""


async def test_a_reader_waits_for_the_next_line_of_its_task(
    autojump_clock: trio.testing.MockClock,
) -> None:
    kept = AgentLog(wall_ms=lambda: 7)
    kept.log_guest_line(agent="clerk", task_id=TASK, level="info", text="first")
    async with trio.open_nursery() as nursery:

        async def speak() -> None:
            await trio.sleep(1)
            kept.log_guest_line(agent="clerk", task_id=b"\x02" * 32, level="info", text="another's")
            await trio.sleep(1)
            kept.guest_called(
                agent="clerk", task_id=TASK, function="journal.append", target="", fault=DENIED
            )

        nursery.start_soon(speak)
        (line,) = await kept.read("clerk", after=1, task_prefix="0101", wait_s=5)
    assert (line.number, line.kind, line.remedy) == (
        3,
        "refused",
        "[agents.capabilities] journal = true",
    )
    assert trio.current_time() == 2
    assert await kept.read("clerk", after=3, task_prefix="", wait_s=5) == []


async def test_an_agent_that_talks_without_end_fills_no_memory() -> None:
    kept = AgentLog(wall_ms=lambda: 7)
    for number in range(2_000):
        kept.log_guest_line(
            agent="clerk", task_id=TASK, level="info", text=f"{number} " + "x" * 9_999
        )
    lines = await kept.read("clerk", after=0, task_prefix="", wait_s=0)
    assert lines[-1].text.startswith("1999 ")
    assert sum(len(line.text) for line in lines) <= CHARS_KEPT
