"""``python -m bench.files_entered``: list the source files that run when a peer sends a task.

The `scribe` agent makes four host calls: now, progress, journal.append and progress. A file is
listed only if its code runs on the node's event loop during every one of `TASKS` tasks, which
filters out timer-driven work.
"""

import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from types import FrameType

import trio

from akshi_mesh.config.model import TelemetryConfig
from akshi_mesh.features.task import operations as task
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.process.logs import configure_logs
from bench.local_node import local_node, temporary_directory, wait_linked
from testnet.processes import NodeProcess, agent

ROOT = Path(__file__).parents[1]
PACKAGES = ("identity/", "sync/", "sandbox/", "akshi_mesh/")
TASKS = 5
WAIT_S = 20.0


def run_task(sender: NodeProcess) -> None:
    """Send a task to the agent named `scribe` on the node named `a`, and wait for its result."""
    sent = sender.client.call(task.send, "a/scribe", "hello")
    done = sender.client.call(task.wait, sent["id"], wait_s=WAIT_S)
    assert done["state"] == "TASK_STATE_COMPLETED", done


async def files_entered() -> set[str]:
    """Return the source files whose code the receiving node runs for every task."""
    with temporary_directory() as path:
        here = NodeProcess.create("a", path / "a", agent("scribe", capabilities=["journal"]))
        there = NodeProcess.create("b", path / "b", "")
        there.launch()
        try:
            there.wait_ready()
            async with local_node(here) as services:
                there.client.call(trust.add, str(services.did), name="a")
                services.trust.add(
                    there.did, address=there.address, allow=["a2a:scribe"], caps=["journal"]
                )
                await wait_linked(services, there.did)
                ask = partial(trio.to_thread.run_sync, run_task, there)
                await ask()  # starts the worker
                return set.intersection(*[await _entered(ask) for _ in range(TASKS)])
        finally:
            there.stop()


async def _entered(ask: Callable[[], Awaitable[None]]) -> set[str]:
    found: set[str] = set()

    def note(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            found.add(frame.f_code.co_filename.removeprefix(f"{ROOT}/"))

    sys.setprofile(note)
    try:
        await ask()
    finally:
        sys.setprofile(None)
    return {path for path in found if path.startswith(PACKAGES)}


def main() -> None:
    configure_logs(TelemetryConfig(log_level="error"))
    found = sorted(trio.run(files_entered))
    print(*found, f"{len(found)} files", sep="\n")


if __name__ == "__main__":
    main()
