"""`agents/seller.py` as a Restate workflow: ``python -m … PORT`` serves it with Hypercorn."""

import asyncio
import sys

import restate
from hypercorn.asyncio import serve
from hypercorn.config import Config

from bench.agents.order_steps import book, decide, read_stock


async def run(context: restate.WorkflowContext) -> str:
    left = await context.run_typed("read_stock", read_stock, item="tea")
    if not await context.run_typed("decide", decide, left=left):
        raise restate.TerminalError("sold out")
    return str(await context.run_typed("book", book, number=context.key()))


if __name__ == "__main__":
    workflow = restate.Workflow("order")
    workflow.main()(run)
    config = Config.from_mapping(
        bind=f"127.0.0.1:{sys.argv[1]}", loglevel="ERROR", keep_alive_max_requests=sys.maxsize
    )
    asyncio.run(serve(restate.app([workflow]), config))
