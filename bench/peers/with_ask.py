"""Run a file of inputs with `ask` calls: ``python with_ask.py HOME TARGET FILE AT_ONCE``."""

import asyncio
import sys
from pathlib import Path

from akshi_mesh.client import connect


async def main(home: str, target: str, texts: list[str], at_once: int) -> None:
    left = iter(texts)
    async with connect(home=home) as node:

        async def ask_some() -> None:
            for text in left:
                assert await node.ask(target, text) == text

        await asyncio.gather(*(ask_some() for _ in range(at_once)))


if __name__ == "__main__":
    home, target, inputs, at_once = sys.argv[1:]
    asyncio.run(main(home, target, Path(inputs).read_text().splitlines(), int(at_once)))
