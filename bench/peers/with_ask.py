"""Run a file of inputs with concurrent `ask` calls: ``python with_ask.py HOME TARGET FILE``.

This is how a batch was run before `task map`, so it uses only the client of release 0.8.
"""

import asyncio
import sys
from pathlib import Path

from akshi_mesh.client import connect

IN_FLIGHT = 48  # with more, calls take turns on the client's connections, which costs CPU time


async def main(home: str, target: str, texts: list[str]) -> None:
    left = iter(texts)
    async with connect(home=home) as node:

        async def ask_some() -> None:
            for text in left:
                assert await node.ask(target, text) == text

        await asyncio.gather(*(ask_some() for _ in range(IN_FLIGHT)))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], Path(sys.argv[3]).read_text().splitlines()))
