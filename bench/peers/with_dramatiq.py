"""The Dramatiq contestant. Workers import it, and ``python -m … TASK FILE`` runs a file of inputs.

Dramatiq always acknowledges a message after its actor has returned and its result is stored.
"""

import os
import sys
from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

URL = f"unix://{os.environ['BENCH_REDIS_SOCKET']}"
WAIT_MS = 600_000

broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL), store_results=True))
dramatiq.set_broker(broker)


def plain(text: str) -> str:
    return text


TASKS = {"plain": dramatiq.actor(plain)}

if __name__ == "__main__":
    texts = Path(sys.argv[2]).read_text().splitlines()
    sent = dramatiq.group(TASKS[sys.argv[1]].message(text) for text in texts).run()
    assert list(sent.get_results(block=True, timeout=WAIT_MS)) == texts
