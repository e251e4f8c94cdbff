"""The DBOS contestant: a web server with a one-step durable workflow that calls the model.

It uses SQLite with DBOS's default settings, which survive a power loss just as a node does.
"""

import asyncio
import itertools
import sys
import tempfile
from collections.abc import Awaitable, Callable

from dbos import DBOS
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from bench.peers import web
from bench.peers.orders import run_workloads

Answer = Callable[[str], Awaitable[str]]


def serve(folder: str) -> None:
    """Serve the workflow, with its database in `folder`."""
    step: Answer = DBOS.step()(web.answer_to)

    async def task(text: str) -> str:
        return await step(text)

    workflow: Answer = DBOS.workflow()(task)

    async def answer(request: Request) -> PlainTextResponse:
        return PlainTextResponse(await workflow((await request.body()).decode()))

    database = f"sqlite:///{folder}/dbos.sqlite"
    settings = {"name": "bench", "log_level": "ERROR", "run_admin_server": False}
    DBOS(config={**settings, "system_database_url": database})
    DBOS.launch()
    web.serve(lambda _: Starlette(routes=[Route("/", answer, methods=["POST"])]))


async def ask(url: str) -> None:
    """Run the workloads from stdin, starting one workflow per call."""
    clients = itertools.cycle(web.clients())

    async def call(text: str) -> str:
        return (await next(clients).post(url, content=text)).text

    await run_workloads(call)


def main() -> None:
    if sys.argv[1:] == ["serve"]:
        with tempfile.TemporaryDirectory() as folder:
            serve(folder)
        return
    with web.server_of("bench.peers.with_dbos") as url:
        asyncio.run(ask(url))


if __name__ == "__main__":
    main()
