"""Start a side process: a module of the node that runs a large library in a jail.

On a host without the jail of native programs it is an ordinary child with the environment of its
policy: its code is a dependency of the node, and no guest's. A caller can forbid that.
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

# Python would list the folder above a package to find it, and that may be the owner's project.
_START: Final = """
import importlib.util, sys
spec = importlib.util.spec_from_file_location("{package}", sys.argv[1])
sys.modules["{package}"] = importlib.util.module_from_spec(spec)
from {module} import main
main()
"""


def side_policy(module: str, *, library: str, hidden: Sequence[str]) -> JailPolicy:
    """Return a jail that runs `main` of `module`, and sees Python, its libraries and its package.

    This reads the disk: call it in a thread.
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
    """Yield the running program, and the reason why it has no jail, if so.

    Raises:
        JailMissing: it `needs_jail`, and cannot start in one.
        OSError: it cannot start.
    """
    async with AsyncExitStack() as stack:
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
