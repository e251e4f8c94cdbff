"""Measure agents with libraries (tier 2), beside Celery and WebAssembly.

The batches run as in `batches`: on two workers, after a warm-up, and counting every process.
"""

import json
import os
import random
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final
from urllib.request import urlopen

from akshi_mesh.features.trust import operations as trust
from bench import batches
from bench.batches import WARM_UP_TASKS, ClientCommand, cost_of
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from bench.node_commands import run_command
from bench.peers import contest
from bench.queues import WORKERS, running_celery
from bench.real_work import AGENTS
from identity.files import replace_file
from testnet.processes import COMMAND, NodeProcess, Testnet

EMBEDDING_TASKS: Final = 500
TEXTS_PER_TASK: Final = 32
WORDS_PER_TEXT: Final = (5, 40)
MODEL_URL: Final = "https://huggingface.co/Xenova/all-MiniLM-L6-v2/resolve/main"
MODEL_FILES: Final = ("onnx/model_quantized.onnx", "tokenizer.json")
LARGE_LIBRARIES: Final = ("pandas", "pyarrow", "scipy")  # over 400 MB with their dependencies
STARTS: Final = 5
SUMS: Final = 15
# Writes 400 MB in one column, and then sums it for each line of input.
_PLAIN_SUMS: Final = """
import sys
from parquet_sum import compute, pa, parquet, total
parquet.write_table(pa.table({"value": compute.random(50_000_000, initializer=1)}), sys.argv[1])
for _ in sys.stdin:
    print(total(sys.argv[1]), flush=True)
"""


@contextmanager
def _pool(
    folder: Path, source: Path, *flags: str, map_flags: Sequence[str] = ()
) -> Iterator[ClientCommand]:
    """Add `source` to two workers, and yield the command that runs a batch on them."""
    sender, *workers = (NodeProcess.create(name, folder / name, "") for name in ("desk", *WORKERS))
    for worker in workers:
        run_command(worker, "agents", "add", str(source), "--name", "agent", *flags)
    with Testnet([sender, *workers]).running():
        for worker in workers:
            sender.client.call(trust.add, worker.did, tags=["workers"])
        command = [*COMMAND, "--home", str(sender.home.path), "task", "map", "@workers/agent"]
        command += map_flags
        yield lambda inputs: [*command, inputs, "--output", inputs.with_suffix(".akshi.jsonl")]


def embeddings_agent(folder: Path) -> Path:
    """Copy the example, with its model and the library versions that Celery gets."""
    source = Path(shutil.copytree(contest.ROOT / "examples/embeddings/embed", folder / "embed"))
    (source / "requirements.txt").write_text("\n".join(contest.EMBEDDING_LIBRARIES))
    contest.ENVIRONMENTS.mkdir(exist_ok=True)
    for name in MODEL_FILES:
        cached = contest.ENVIRONMENTS / Path(name).name
        if not cached.exists():
            with urlopen(f"{MODEL_URL}/{name}") as response:
                replace_file(cached, response.read())
        shutil.copy(cached, source)
    return source


def _write_texts(path: Path, tasks: int) -> Path:
    """Write batches of English passages with varied lengths."""
    words = (contest.ROOT / "LICENSE").read_text().split()
    chance = random.Random(tasks)

    def text() -> str:
        start = chance.randrange(len(words) - WORDS_PER_TEXT[1])
        return " ".join(words[start : start + chance.randint(*WORDS_PER_TEXT)])

    with path.open("w") as file:
        for _ in range(tasks):
            print(json.dumps({"texts": [text() for _ in range(TEXTS_PER_TASK)]}), file=file)
    return path


def _measure_embeddings(tasks: int) -> Sample:
    with temporary_directory() as folder:
        source = embeddings_agent(folder)
        warm_up = _write_texts(folder / "warm-up.jsonl", WARM_UP_TASKS)
        inputs = _write_texts(folder / "inputs.jsonl", tasks)
        with _pool(folder, source, "--tier", "2") as client:
            ours = cost_of(client, warm_up, inputs)
        os.environ["BENCH_AGENT"] = str(source)
        expected = folder / "celery.jsonl"
        with running_celery(folder, "celery_embeddings", ["--concurrency=1"]) as celery:
            baseline = cost_of(lambda path: [*celery, path, expected], warm_up, inputs)
        with inputs.with_suffix(".akshi.jsonl").open() as results, expected.open() as others:
            for result, other in zip(results, others, strict=True):
                assert json.loads(result)["data"] == json.loads(other)["data"]
        return Sample(ours.elapsed_s, baseline.elapsed_s)


def _in_tier(tier: int, *map_flags: str) -> batches.Contestant:
    def contestant(folder: Path, agent: str) -> Iterator[ClientCommand]:
        source = Path(shutil.copy(AGENTS / f"{agent}.py", folder))
        with _pool(folder, source, "--tier", str(tier), map_flags=map_flags) as client:
            yield client

    return contextmanager(contestant)


def _measure_instant(baseline: batches.Contestant, tasks: int, *map_flags: str) -> Sample:
    ours = batches.measure(_in_tier(2, *map_flags), "plain", tasks)
    return Sample(ours.cpu_ms, batches.measure(baseline, "plain", tasks).cpu_ms)


def _measure_start() -> Sample:
    """Compare the start of a node whose agent imports large libraries with one that has none."""
    with temporary_directory() as folder:
        nodes = []
        for name, libraries in (("large", LARGE_LIBRARIES), ("none", ())):
            source = folder / f"{name}-agent"
            source.mkdir()
            imports = "".join(f"import {library}\n" for library in libraries)
            (source / "agent.py").write_text(imports + (AGENTS / "plain.py").read_text())
            (source / "requirements.txt").write_text("\n".join(libraries))
            nodes.append(NodeProcess.create(name, folder / name, ""))
            run_command(nodes[-1], "agents", "add", str(source), "--name", "agent", "--tier", "2")
        samples = [Sample(*map(_start_s, nodes)) for _ in range(STARTS)]
    return sorted(samples, key=lambda sample: sample.ratio)[STARTS // 2]


def _start_s(node: NodeProcess) -> float:
    """Return the time until a node's API answers, and check that its agent then works."""
    began_s = time.perf_counter()
    node.launch()
    try:
        node.wait_ready()
        elapsed_s = time.perf_counter() - began_s
        assert node.client.ask("self/agent", "ready") == "ready"
        return elapsed_s
    finally:
        node.stop()


def _measure_mount() -> Sample:
    """Compare a whole task that sums a mounted Parquet file with the same code in plain Python."""
    with temporary_directory() as folder:
        data = folder / "data"
        data.mkdir()
        source = shutil.copy(AGENTS / "parquet_sum.py", folder)
        (folder / "requirements.txt").write_text("\n".join(contest.REQUIREMENTS["parquet"]))
        node = NodeProcess.create("node", folder / "node", "")
        run_command(node, "agents", "add", str(source), "--name", "agent", "--tier", "2")
        run_command(node, "agents", "allow", "agent", f"filesystem:{data}", "--mount")
        command = [contest.environment("parquet"), "-c", _PLAIN_SUMS, str(data / "n.parquet")]
        pipe = subprocess.PIPE
        with (
            Testnet([node]).running(),
            subprocess.Popen(command, cwd=folder, stdin=pipe, stdout=pipe, text=True) as plain,
        ):
            assert plain.stdout is not None, "the stream was opened as a pipe"
            plain_s = []
            task_s = []
            for _ in range(1 + SUMS):  # the first round warms both processes up
                began_s = time.perf_counter()
                print(file=plain.stdin, flush=True)
                expected = plain.stdout.readline().strip()
                between_s = time.perf_counter()
                assert node.client.ask("self/agent", "/data/n.parquet") == expected
                task_s.append(time.perf_counter() - between_s)
                plain_s.append(between_s - began_s)
    return Sample(statistics.median(task_s[1:]), statistics.median(plain_s[1:]))


def promises(scale: float, rounds: int) -> tuple[Promise, ...]:
    """Return these benchmarks. Each reports the median of `rounds` pairs of measurements."""

    def instant(baseline: batches.Contestant, *map_flags: str) -> Callable[[], Sample]:
        return partial(_measure_instant, baseline, round(batches.TASKS * scale), *map_flags)

    embeddings = partial(_measure_embeddings, round(EMBEDDING_TASKS * scale))
    single = (
        Promise("embeddings_vs_celery", "s", 1.15, 1, embeddings),
        Promise("tier2_cpu_vs_wasm", "ms", 0.85, 0.5, instant(_in_tier(1))),
        Promise("tier2_cpu_vs_celery", "ms", 2.6, 2, instant(batches.with_celery)),
        Promise(
            "tier2_prefetch_cpu_vs_celery",
            "ms",
            2.1,
            1.5,
            instant(batches.with_celery, "--prefetch"),
        ),
        Promise("start_with_libraries", "s", 1.2, 1, _measure_start),
        Promise("mounted_parquet_vs_python", "s", 1.2, 1, _measure_mount),
    )
    return tuple(promise.as_median(rounds) for promise in single)
