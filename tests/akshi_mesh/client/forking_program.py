"""Use one client on both sides of a fork: `forking_program.py SCENARIO URL TOKEN HOME`."""

import asyncio
import multiprocessing
import sys
from contextlib import AsyncExitStack
from functools import partial

from akshi_mesh.api.connection import CALLS_MAX
from akshi_mesh.client import connect

FORK = multiprocessing.get_context("fork")
SCENARIO, URL, TOKEN, HOME = sys.argv[1:]


def start(function, *arguments):
    child = FORK.Process(target=function, args=arguments, daemon=True)
    child.start()
    return child


def finish(*children):
    for child in children:
        child.join(60)
        assert child.exitcode == 0


def ask_many(node, name):
    texts = [f"{name} {number}" for number in range(10)]
    assert [node.ask("self/echo", text) for text in texts] == texts


def calls():
    for connecting in (connect(home=HOME), connect(URL, token=TOKEN)):
        with connecting as node:
            ask_many(node, "before")
            connections = list(node._requests._idle)
            finish(start(node.close), *(start(ask_many, node, name) for name in "abc"))
            ask_many(node, "after")
            assert node._requests._idle == connections
            with FORK.Pool(2) as pool:  # this pickles the client
                assert pool.map(partial(node.ask, "self/echo"), "abc") == ["a", "b", "c"]


def streams():
    def expect(text):
        assert next(entries)["text"] == text

    with connect(home=HOME) as node:
        node.append("forked", "first")
        entries = node.follow("forked")
        expect("first")
        node.append("forked", "second")
        finish(start(expect, "second"))
        node.append("forked", "third")
        expect("second")


def locks():
    async def ask(node, text):
        assert await node.ask("self/echo", text) == text

    async def main():
        async with connect(home=HOME) as node:
            await ask(node, "before")
            async with AsyncExitStack() as held:  # as if other tasks were in the middle of calls
                waits = node._requests.waits
                for lock in [waits.connecting, *[waits.place()] * CALLS_MAX]:
                    await held.enter_async_context(lock)
                finish(start(lambda: asyncio.run(ask(node, "child"))))
            await ask(node, "after")

    asyncio.run(main())


if __name__ == "__main__":
    globals()[SCENARIO]()
