"""The Taskiq contestant. Workers import it, and ``python -m … TASK FILE`` runs a file of inputs.

Of Taskiq's Redis brokers, only the one on streams has acknowledgments. The task is a coroutine,
which needs no thread, and uvloop and orjson are the documented ways to make Taskiq faster.
"""

import asyncio
import os
import sys
from pathlib import Path

import uvloop
from taskiq.serializers import ORJSONSerializer
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

URL = f"unix://{os.environ['BENCH_REDIS_SOCKET']}"
CONNECTIONS = 32  # Without a bound, each concurrent task opens a connection of its own.
WAIT_S = 600

results = RedisAsyncResultBackend(URL, max_connection_pool_size=CONNECTIONS)
broker = RedisStreamBroker(URL, max_connection_pool_size=CONNECTIONS)
broker = broker.with_result_backend(results).with_serializer(ORJSONSerializer())


async def plain(text: str) -> str:
    return text


TASKS = {"plain": broker.register_task(plain, task_name="plain")}


async def main(name: str, texts: list[str]) -> None:
    await broker.startup()
    sent = await asyncio.gather(*map(TASKS[name].kiq, texts))
    # `taskiq.gather` would cost more, because it polls every task until the last has ended.
    assert [(await task.wait_result(timeout=WAIT_S)).return_value for task in sent] == texts
    await broker.shutdown()


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], Path(sys.argv[2]).read_text().splitlines()))
