"""Measure how the assistant slows down as stored messages accumulate.

This times `recall`, its search of earlier conversations, and a turn that does not search.

Two nodes have 10,000 and 100,000 messages, whose words follow Zipf's law. A search is timed in this
process, without a node's overhead. Each query has very common, common and rare words.
"""

import random
import statistics
import string
import time
from contextlib import ExitStack, closing
from functools import cache
from itertools import accumulate
from typing import Final, NamedTuple

from akshi_mesh.assistant.memory.recall_index import FILE_NAME, ConversationIndex, Shelf
from akshi_mesh.assistant.memory.recall_search import RecallQuery
from akshi_mesh.features.agents import operations as agents
from bench.assistant_tools import first_token_ms, instant_model
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from identity.keys import Did
from sync.storage.database import Database
from sync.tasks.conversations import Conversation, ConversationTable, StoredMessage, received_key
from sync.tasks.dialogue import compact
from testnet.processes import NodeProcess, Testnet

SIZES: Final = (100_000, 10_000)  # the second is the baseline
VOCABULARY: Final = 30_000
CONVERSATION_MESSAGES: Final = 20
MESSAGE_WORDS: Final = {"task": 12, "answer": 50}
MESSAGE_GAP_MS: Final = 60_000
QUERY_RANKS: Final = (10, 100, 1_000, 10_000)  # a query takes one word from each top N
QUERIES: Final = 100
DATED_EVERY: Final = 5  # every fifth query also names a day
TURNS: Final = 60
WARM_UP_TURNS: Final = 5
ROUTE: Final = """
[[router.routes]]
name = "m"
provider = "openai"
model = "m"
base_url = "http://127.0.0.1:{port}"
"""


class _Results(NamedTuple):
    search: Sample
    turn: Sample


def _fill(node: NodeProcess, count: int, words: list[str], now_ms: int) -> None:
    """Store and index `count` messages in a stopped node."""
    rng = random.Random(count)
    weights = list(accumulate(1 / rank for rank in range(1, VOCABULARY + 1)))
    shelf = _shelf(node)
    with (
        closing(Database.open(str(node.home.database_path), schemas=())) as database,
        closing(ConversationIndex(node.home.cache_path / FILE_NAME)) as index,
    ):
        table = ConversationTable(database)
        for first in range(0, count, CONVERSATION_MESSAGES):
            at_ms = now_ms - (count - first) * MESSAGE_GAP_MS
            messages = _conversation(rng, words, weights, at_ms)
            name = f"chat {first}"
            key = received_key(shelf.device, shelf.agent, name)
            # Each conversation has its own storage quota, so that none is evicted.
            with database.transaction():
                table.add(Conversation(key, name, shelf.device, shelf.agent, name), messages)
            index.update(database, key, [shelf])
            index.checkpoint()
        database.checkpoint(is_idle=True)


def _conversation(
    rng: random.Random, words: list[str], weights: list[float], at_ms: int
) -> list[StoredMessage]:
    messages = []
    for _ in range(CONVERSATION_MESSAGES // 2):
        task_id = rng.randbytes(32)
        for kind, length in MESSAGE_WORDS.items():
            text = " ".join(rng.choices(words, cum_weights=weights, k=length))
            message = compact({"parts": [{"text": text}]})
            messages.append(StoredMessage(task_id, kind, at_ms, message))
    return messages


def _shelf(node: NodeProcess) -> Shelf:
    """Return the part of the index that holds the conversations of this node's assistant."""
    return Shelf("assistant", Did.parse(str(node.did)).public_key)


def _search_cpu_ms(node: NodeProcess, index: ConversationIndex, query: RecallQuery) -> float:
    shelf = _shelf(node)
    began_s = time.thread_time()
    with closing(Database.read_only(str(node.home.database_path), as_found=True)) as source:
        passages = query.passages(index, source, [shelf], [shelf.device])
    assert passages, "expected a hit for common words"
    return (time.thread_time() - began_s) * 1e3


def _searches(nodes: list[NodeProcess], words: list[str], now_ms: int) -> Sample:
    rng = random.Random(0)
    times_ms = []
    with ExitStack() as stack:
        paths = (node.home.cache_path / FILE_NAME for node in nodes)
        indexes = [stack.enter_context(closing(ConversationIndex(path))) for path in paths]
        for number in range(QUERIES):
            text = " ".join(rng.choice(words[:rank]) for rank in QUERY_RANKS)
            if number % DATED_EVERY == 0:
                text += " yesterday"
            query = RecallQuery.parse(text, None, now_ms)
            pairs = zip(nodes, indexes, strict=True)
            times_ms.append([_search_cpu_ms(node, index, query) for node, index in pairs])
    large_ms, small_ms = zip(*times_ms, strict=True)
    return Sample(statistics.mean(large_ms), statistics.mean(small_ms))


def _turns(nodes: list[NodeProcess]) -> Sample:
    with Testnet(nodes).running():
        times_ms = [
            [first_token_ms(node.client, "assistant") for node in nodes]
            for _ in range(WARM_UP_TURNS + TURNS)
        ]
    large_ms, small_ms = zip(*times_ms[WARM_UP_TURNS:], strict=True)
    return Sample(statistics.median(large_ms), statistics.median(small_ms))


@cache
def _measure() -> _Results:
    """Return the samples for a search and for a turn. One run serves both, since it is slow."""
    rng = random.Random(0)
    lengths = (rng.randint(3, 9) for _ in range(VOCABULARY))
    words = ["".join(rng.choices(string.ascii_lowercase, k=length)) for length in lengths]
    now_ms = time.time_ns() // 1_000_000
    with temporary_directory() as path, instant_model() as port:
        config = ROUTE.format(port=port)
        nodes = [NodeProcess.create(f"n{size}", path / str(size), config) for size in SIZES]
        with Testnet(nodes).running():
            for node in nodes:
                node.client.call(agents.add_builtin, "assistant", "assistant", labels=True)
                node.client.call(agents.configure, "assistant", memory=True)
        for node, size in zip(nodes, SIZES, strict=True):
            _fill(node, size, words, now_ms)
        return _Results(search=_searches(nodes, words, now_ms), turn=_turns(nodes))


PROMISES: Final = (
    Promise("recall_100000_cpu", "ms", must=3.0, stretch=2.0, measure=lambda: _measure().search),
    Promise("recall_unused_turn", "ms", must=1.1, stretch=1.05, measure=lambda: _measure().turn),
)
