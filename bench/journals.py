"""Compare the cost of journals with Hypercore: appending, catching up, and disk space.

Both systems get the same texts of 200 bytes, whose words follow Zipf's law. Each writer and each
receiver is its own process, and they talk over a loopback TCP socket. CPU time covers all threads
of a process. For Akshi's appends it also covers the API client, which Hypercore does not need.
Progress is read from the nodes' files, so that polling costs the nodes nothing.

Catching up is also measured with the varied sizes and batch lengths of `testnet.workload`.
"""

import json
import random
import string
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from functools import cache, partial
from itertools import accumulate
from pathlib import Path
from typing import Final, NamedTuple

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.trust import operations as trust
from bench.catch_up import varied_batches, write_batches
from bench.figure import NO_GOAL, Promise, Sample, median_of
from bench.local_node import cpu_s, temporary_directory
from bench.node_commands import pid_of
from bench.peers.contest import ENVIRONMENTS, ROOT
from bench.peers.programs import idle_cpu_s
from sync.search import FORMAT
from sync.storage.database import Database
from testnet.processes import NodeProcess, running_nodes, wait_for

ENTRIES: Final = 100_000
VARIED_ENTRIES: Final = 15_000  # about 33 MB
APPENDED_SHARE: Final = 0.2  # of the entries, for the measurement of appends
BATCH: Final = 100
TEXT_BYTES: Final = 200
VOCABULARY: Final = 30_000
JOURNAL: Final = "notes"
NO_INDEX: Final = f'[[journals]]\nname = "{JOURNAL}"\nindex = false\n'
LISTEN: Final = "127.0.0.1:0"
TIMEOUT_S: Final = 1_800.0
POLL_S: Final = 0.2
HYPERCORE: Final = ENVIRONMENTS / "hypercore"
PEER: Final = ("node", str(ROOT / "bench/peers/hypercore/peer.js"))
# For each key: the unit, the required ratio and the goal.
TARGETS: Final = {
    "catch_up_vs_hypercore": ("µs", 0.2, 0.1),
    "indexed_catch_up_vs_hypercore": ("µs", 3.2, 1.0),
    "append_vs_hypercore": ("µs", 3.0, 1.0),
    "indexed_append_vs_hypercore": ("µs", NO_GOAL, NO_GOAL),
    "disk_vs_hypercore": ("bytes", 1.5, 1.0),
    "indexed_disk_vs_hypercore": ("bytes", NO_GOAL, NO_GOAL),
}


class _EntryCosts(NamedTuple):
    append_us: float
    catch_up_us: float
    disk_bytes: float


class _IndexCosts(NamedTuple):
    append_us: float
    search_us: float


def promises(scale: float, rounds: int) -> list[Promise]:
    """Return the benchmarks. They share `rounds` runs, and each reports its median."""
    runs = cache(lambda: [_run(round(ENTRIES * scale)) for _ in range(rounds)])

    def median(key: str) -> Sample:
        return sorted((run[key] for run in runs()), key=lambda sample: sample.ratio)[rounds // 2]

    varied = Promise(
        "varied_catch_up_vs_hypercore",
        "µs",
        0.7,  # fewer large entries share a signature
        0.1,
        partial(_run_varied, round(VARIED_ENTRIES * scale)),
    )
    uniform = [Promise(key, *target, partial(median, key)) for key, target in TARGETS.items()]
    indexing = cache(
        lambda: [_run_index(round(ENTRIES * APPENDED_SHARE * scale)) for _ in range(rounds)]
    )
    return [
        *uniform,
        replace(varied, measure=partial(varied.median, rounds)),
        Promise("indexed_append_cost", "µs", 3.0, 1.5, partial(median_of, indexing, "append_us")),
        Promise(
            "first_semantic_search",
            "µs",
            NO_GOAL,
            NO_GOAL,
            partial(median_of, indexing, "search_us"),
        ),
    ]


def _run_index(count: int) -> tuple[_IndexCosts, _IndexCosts]:
    """Return the costs with the default index, and as their baseline an append without one."""
    texts = _texts(count)
    with temporary_directory() as path:
        plain = NodeProcess.create("plain", path / "plain", NO_INDEX)
        indexed = NodeProcess.create("indexed", path / "indexed", "")
        with running_nodes([plain, indexed], listen=LISTEN):
            plain_us = _append_us(plain, texts, index=False)
            indexed_us = _append_us(indexed, texts, index=True)
            before_s = cpu_s(pid_of(indexed))
            while True:
                page = indexed.client.call(journal.search, JOURNAL, texts[-1], mode="vector")
                if not page["notes"]:
                    break
            assert page["entries"][0]["text"] == texts[-1], "the search was partial"
            search_us = 1e6 * (cpu_s(pid_of(indexed)) - before_s) / count
    return _IndexCosts(indexed_us, search_us), _IndexCosts(plain_us, plain_us)


def _run_varied(count: int) -> Sample:
    """Return both receivers' µs per entry of varied size, without a search index."""
    batches = varied_batches(count)
    with temporary_directory() as path:
        hypercore = _hypercore(path, [text for batch in batches for text in batch], count)
        writer = NodeProcess.create("writer", path / "writer", NO_INDEX)
        receiver = NodeProcess.create("receiver", path / "receiver", "")
        write_batches(writer, batches)
        with running_nodes([writer], listen=LISTEN):
            return Sample(_catch_up_us(writer, receiver, count, index=False), hypercore.catch_up_us)


def _run(count: int) -> dict[str, Sample]:
    """Run both systems once, and return the costs per entry."""
    texts = _texts(count)
    timed_appends = round(count * APPENDED_SHARE)
    with temporary_directory() as path:
        hypercore = _hypercore(path, texts, timed_appends)
        plain, indexed = _akshi(path, texts, timed_appends)
    return {
        "append_vs_hypercore": Sample(plain.append_us, hypercore.append_us),
        "catch_up_vs_hypercore": Sample(plain.catch_up_us, hypercore.catch_up_us),
        "disk_vs_hypercore": Sample(plain.disk_bytes, hypercore.disk_bytes),
        "indexed_append_vs_hypercore": Sample(indexed.append_us, hypercore.append_us),
        "indexed_catch_up_vs_hypercore": Sample(indexed.catch_up_us, hypercore.catch_up_us),
        "indexed_disk_vs_hypercore": Sample(indexed.disk_bytes, hypercore.disk_bytes),
    }


def _akshi(path: Path, texts: Sequence[str], timed_appends: int) -> tuple[_EntryCosts, _EntryCosts]:
    """Return the costs without a search index, and with one."""
    indexing_writer = NodeProcess.create("indexed", path / "indexed", "")
    with running_nodes([indexing_writer], listen=LISTEN):
        indexed_append_us = _append_us(indexing_writer, texts[:timed_appends], index=True)

    count = len(texts)
    writer = NodeProcess.create("writer", path / "writer", NO_INDEX)
    receiver = NodeProcess.create("receiver", path / "receiver", "")
    indexing_receiver = NodeProcess.create("receiver", path / "indexed_receiver", "")
    with running_nodes([writer], listen=LISTEN):
        append_us = _append_us(writer, texts[:timed_appends], index=False)
        _append_us(writer, texts[timed_appends:], index=False)
        catch_up_us = _catch_up_us(writer, receiver, count, index=False)
        indexed_catch_up_us = _catch_up_us(writer, indexing_receiver, count, index=True)
    return (
        _EntryCosts(append_us, catch_up_us, _disk_bytes(receiver) / count),
        _EntryCosts(indexed_append_us, indexed_catch_up_us, _disk_bytes(indexing_receiver) / count),
    )


def _texts(count: int) -> list[str]:
    rng = random.Random(1)
    ranks = range(1, VOCABULARY + 1)
    # As in a natural language, common words are short.
    lengths = [len(str(rank)) + rng.randint(1, 4) for rank in ranks]
    words = ["".join(rng.choices(string.ascii_lowercase, k=length)) for length in lengths]
    weights = list(accumulate(1 / rank for rank in ranks))
    return [
        " ".join(rng.choices(words, cum_weights=weights, k=TEXT_BYTES // 2))[:TEXT_BYTES]
        for _ in range(count)
    ]


def _hypercore(path: Path, texts: Sequence[str], timed_appends: int) -> _EntryCosts:
    subprocess.run(["make", "--silent", "hypercore"], cwd=ROOT, check=True, stdout=sys.stderr)
    (path / "texts").write_text("\n".join(texts))
    write = [*PEER, "write", str(path / "core"), str(path / "texts"), str(timed_appends)]
    pipe = subprocess.PIPE
    with subprocess.Popen(write, cwd=HYPERCORE, stdin=pipe, stdout=pipe) as writer:
        assert writer.stdout is not None, "the stream was opened as a pipe"
        written = json.loads(writer.stdout.readline())
        source = (str(written["port"]), written["key"], str(len(texts)))
        fetch = [*PEER, "fetch", str(path / "copy"), *source]
        fetched = json.loads(subprocess.check_output(fetch, cwd=HYPERCORE, timeout=TIMEOUT_S))
    return _EntryCosts(
        append_us=1e6 * written["cpu_s"] / timed_appends,
        catch_up_us=1e6 * fetched["cpu_s"] / len(texts),
        disk_bytes=_size_bytes(list((path / "copy").rglob("*"))) / len(texts),
    )


def _append_us(node: NodeProcess, texts: Sequence[str], *, index: bool) -> float:
    """Append `texts` through the API, and return the node's and this client's µs per entry."""
    client = node.client
    before_s = cpu_s(pid_of(node)) + time.process_time()
    for first in range(0, len(texts), BATCH):
        client.call(journal.append_batch, JOURNAL, texts[first : first + BATCH])
    client_s = time.process_time()
    if index:
        _wait_until_indexed(node, len(texts))
    return 1e6 * (cpu_s(pid_of(node)) + client_s - before_s) / len(texts)


def _catch_up_us(writer: NodeProcess, receiver: NodeProcess, count: int, *, index: bool) -> float:
    """Return the µs per entry from `journal accept` until all are stored, and indexed if wanted."""
    with running_nodes([receiver], listen=LISTEN):
        writer.client.call(trust.add, receiver.did)
        receiver.client.call(trust.add, writer.did, address=writer.address)
        writer.client.call(journal.share, JOURNAL, receiver.did)
        wait_for(lambda: receiver.client.call(journal.list_), "the offer")
        before_s = cpu_s(pid_of(receiver))
        receiver.client.call(journal.accept, JOURNAL, index=index)
        _wait_for_count(receiver.home.database_path, "SELECT sum(visible) FROM journal_logs", count)
        if index:
            _wait_until_indexed(receiver, count)
        return 1e6 * (cpu_s(pid_of(receiver)) - before_s) / count


def _wait_until_indexed(node: NodeProcess, count: int) -> None:
    path = node.home.cache_path / f"search-{FORMAT}.db"
    _wait_for_count(path, "SELECT sum(words) FROM logs", count)
    idle_cpu_s([pid_of(node)])  # a small journal's embeddings come after its keywords


def _wait_for_count(path: Path, sql: str, count: int) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    with closing(Database.read_only(str(path), as_found=True)) as database:
        while database.rows(sql) != [(count,)]:
            assert time.monotonic() < deadline_s, f"{path} did not reach {count} entries in time"
            time.sleep(POLL_S)


def _disk_bytes(node: NodeProcess) -> int:
    return _size_bytes([*node.home.path.glob("node.db*"), *node.home.cache_path.glob("search-*")])


def _size_bytes(files: Sequence[Path]) -> int:
    return sum(file.stat().st_size for file in files if file.is_file())
