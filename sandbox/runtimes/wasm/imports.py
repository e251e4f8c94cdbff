"""Find out whether a Python agent's imports fail, before it gets a task.

Most agents' templates finish their imports, which settles the question. The others run them once
more, without a task or capabilities, so the failure cannot contain anyone's data.
"""

from contextlib import suppress
from typing import Final

import trio

from sandbox.errors import MalformedInput
from sandbox.hostcall import AttemptLimits, Faulted, GuestReturned
from sandbox.runtimes.base import Worker
from sandbox.runtimes.wasm.schemas import run_without_capabilities

QUERY: Final = '{"imports":true}'  # `akshi_main.py` answers this in place of a task
QUERY_S: Final = 10.0  # the agent's first task waits for the answer
FAILURE_CHARS_MAX: Final = 300  # for a row of `agents list`


async def import_failure(worker: Worker, limits: AttemptLimits) -> str:
    """Return why the imports fail, or "" if they work or only a task can tell. Ends `worker`."""
    with trio.move_on_after(QUERY_S), suppress(MalformedInput):
        match await run_without_capabilities(worker, limits, QUERY):
            case GuestReturned(ok=False, text=why) | Faulted(why=why):
                return " ".join(why[:FAILURE_CHARS_MAX].split())
    return ""
