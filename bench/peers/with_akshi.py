"""The Akshi contestant: two nodes, with a sandboxed echo agent on the second.

    with_akshi python|zig           use Akshi's client and an agent in the given language
    with_akshi python|zig PYTHON    use the `a2a-sdk` client, run by the interpreter PYTHON

The nodes stay in this process's session. Linux divides CPU time equally among sessions under load,
so extra sessions would be an unfair advantage.
"""

import asyncio
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from akshi_mesh.client import connect
from akshi_mesh.features.client import operations as clients
from bench.local_node import echo, temporary_directory
from bench.peers.orders import run_workloads
from testnet.processes import NodeProcess, Testnet

# Runs `akshi-node`, patched so that its child processes do not start new sessions.
_NODE = """
import subprocess, sys
class OneSession(subprocess.Popen):
    def __init__(self, *arguments, start_new_session=False, **options):
        super().__init__(*arguments, **options)
subprocess.Popen = OneSession
from akshi_mesh.program.main import main
sys.exit(main())
"""
COMMAND = (sys.executable, "-I", "-c", _NODE)


class NodeOfSession(NodeProcess):
    """A node process that runs in the benchmark's Unix session instead of starting its own.

    Linux divides CPU time equally among sessions, so a separate one would be an unfair advantage.
    """

    def _spawn(self, arguments: Sequence[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [*COMMAND, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )


async def ask(home: Path) -> None:
    """Run the workloads from stdin against the second node's agent, using Akshi's client."""
    async with connect(home=home) as node:
        await run_workloads(partial(node.ask, "there/echo"))


def main() -> None:
    with temporary_directory() as path:
        here = NodeOfSession.create("here", path / "here", "[clients]\nport = 0\n")
        there = NodeOfSession.create(
            "there", path / "there", echo(is_python=sys.argv[1] == "python")
        )
        with Testnet([here, there]).running():
            if len(sys.argv) == 2:
                asyncio.run(ask(here.home.path))
                return
            added = here.client.call(clients.add, "bench", allow=["a2a:there/echo"])
            (url,) = added.client.urls
            command = [sys.argv[2], "-m", "bench.peers.with_a2a", url, added.token]
            subprocess.run(command, check=True)


if __name__ == "__main__":
    main()
