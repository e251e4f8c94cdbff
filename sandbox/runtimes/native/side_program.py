"""Start a helper process, which runs one of the node's large dependencies in a jail.

If the host has no jail, the helper runs as an ordinary child with the policy's environment. That is
acceptable because its code is a trusted dependency, but a caller can forbid it.
"""

import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import trio

from sandbox.errors import JailMissing, ProgramNotStarted
from sandbox.jail.policy import JailPolicy
from sandbox.runtimes.native.program import files_of, probe, require, running, without_jail

# Load the package by path. A normal import would need to list its parent directory, which may be
# the owner's project. Imports leave almost no garbage, so collecting during them only wastes time.
_START: Final = """
import gc, importlib.util, sys
gc.disable()
spec = importlib.util.spec_from_file_location("{package}", sys.argv[1])
sys.modules["{package}"] = importlib.util.module_from_spec(spec)
from {module} import main
gc.freeze()
gc.enable()
main()
"""


def side_policy(module: str, *, library: str, hidden: Sequence[str]) -> JailPolicy:
    """Return the jail policy for a helper process that runs `module.main()`.

    It exposes Python, the module's package, and the directory in which `library` is installed.

    This reads the disk, so call it in a thread.
    """
    package = module.partition(".")[0]
    origin = str(import_module(package).__file__)
    found = find_spec(library)
    directories = [str(Path(found.origin).parents[1])] if found and found.origin else []
    start = _START.format(package=package, module=module)
    return JailPolicy(
        argv=(sys.executable, "-P", "-s", "-c", start, origin),
        env=(("PYTHONPATH", "".join(directories)),),
        run=(*files_of(sys.executable), *directories),
        read=(str(Path(origin).parent),),
        hidden=tuple(hidden),
    )


@asynccontextmanager
async def running_side(
    jail: JailPolicy, *, needs_jail: bool = False
) -> AsyncIterator[tuple[Any, str]]:
    """Run a helper process during the block, in the sandbox `jail` if possible.

    Yield the process, and the reason why it runs without a sandbox ("" if it has one).

    Raises:
        JailMissing: `needs_jail` is set, and it cannot start in a jail.
        OSError: It cannot start at all.
    """
    async with AsyncExitStack() as stack:
        program: Any
        try:
            level = require(await trio.to_thread.run_sync(probe))
            program = await stack.enter_async_context(running(jail, level))
            no_jail = ""
        except (JailMissing, ProgramNotStarted) as failure:
            if needs_jail:
                raise JailMissing(why=failure.why) from failure
            program = await stack.enter_async_context(without_jail(jail))
            no_jail = failure.why
        yield program, no_jail
