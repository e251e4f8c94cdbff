"""Compare Akshi's task performance with other SDKs: ``python -m bench --peers``.

Each contestant runs in its own process session, and they take turns within each round so that
background load affects them equally. Only ratios to `a2a-sdk` are reported. CPU time covers all of
a contestant's processes, including clients, servers and workers.
"""

import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.peers.orders import IN_FLIGHT, TEXT

ROOT = Path(__file__).parents[2]
ENVIRONMENTS = ROOT / ".venv-peers"
CELERY = "celery[redis]==5.7.0"
PSYCOPG = "psycopg[binary]==3.3.11"
EMBEDDING_LIBRARIES = (
    "numpy==2.4.6",
    "onnxruntime==1.32.0",
    "pydantic==2.14.4",
    "tokenizers==1.0.1",
)
REQUIREMENTS = {
    "a2a": ("a2a-sdk[http-server]==1.4.1", "uvicorn==0.54.0"),
    "agentdojo": ("agentdojo==0.1.35",),
    "boto3": ("boto3==1.45.12",),
    "celery": (CELERY,),
    "celery_embeddings": (CELERY, *EMBEDDING_LIBRARIES),
    "dbos": ("dbos==3.9.0", "httpx", "starlette", "uvicorn==0.54.0"),
    "dramatiq": ("dramatiq[redis]==2.2.1", "hiredis"),
    "parquet": ("pyarrow==27.0.0",),
    "psycopg": (PSYCOPG,),
    "restate": ("restate-sdk==1.5.5", "hypercorn==0.19.2", PSYCOPG),
    "taskiq": ("taskiq[orjson,uv]==0.13.0", "taskiq-redis==1.2.4", "hiredis"),
    "uagents": ("uagents==0.26.1",),
}
CALLS = 320
CALLS_ALONE = 40
END_S = 30
YARDSTICK = "a2a-sdk"
# Run in an isolated network namespace, in case the SDK tries to contact external services.
OFFLINE = ("unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")


@dataclass(frozen=True, slots=True)
class Round:
    """The results of one benchmarked SDK for one round, in seconds per task."""

    s: float  # Wall-clock time with `IN_FLIGHT` concurrent tasks.
    cpu_s: float  # CPU time with `IN_FLIGHT` concurrent tasks.
    alone_s: float  # Median latency of sequential tasks.


class Contestant:
    """One SDK's benchmark processes, controlled through stdin and stdout."""

    def __init__(self, command: Sequence[str]) -> None:
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
            cwd=ROOT,
        )
        self._read("ready")

    def play(self) -> Round:
        """Run one round: sequential calls first, then concurrent calls."""
        alone = self.order(1, CALLS_ALONE)
        before_s = _cpu_s(self._process.pid)
        together = self.order(IN_FLIGHT, CALLS)
        cpu_s = _cpu_s(self._process.pid) - before_s
        return Round(together["seconds"] / CALLS, cpu_s / CALLS, alone["median_s"])

    def end(self) -> None:
        """Ask the benchmark process to exit, and kill its group if that takes `END_S` seconds."""
        assert self._process.stdin is not None, "the stream was opened as a pipe"
        with self._process:
            self._process.stdin.close()
            try:
                self._process.wait(END_S)
            except subprocess.TimeoutExpired:
                os.killpg(self._process.pid, signal.SIGKILL)

    def order(self, in_flight: int, calls: int, text: str = TEXT) -> dict[str, float]:
        """Run `calls` calls, `in_flight` at a time, and return the total and median durations."""
        assert self._process.stdin is not None, "the stream was opened as a pipe"
        order = {"in_flight": in_flight, "calls": calls, "text": text}
        self._process.stdin.write(json.dumps(order) + "\n")
        self._process.stdin.flush()
        took: dict[str, float] = json.loads(self._read("{"))
        return took

    def _read(self, start: str) -> str:
        """Return the next line that begins with `start`; SDKs also print other things."""
        assert self._process.stdout is not None, "the stream was opened as a pipe"
        for line in self._process.stdout:
            if line.startswith(start):
                return line
        raise RuntimeError(f"a benchmark process exited unexpectedly: {self._process.args!r}")


def run_rounds(rounds: int, report: Callable[[str], None]) -> dict[str, list[Round]]:
    """Run a warm-up round and `rounds` measured rounds, and return the results by contestant."""
    a2a = [environment("a2a"), "-m", "bench.peers.with_a2a"]
    ours = [sys.executable, "-m", "bench.peers.with_akshi"]
    commands = {
        YARDSTICK: a2a,
        "uagents": [*OFFLINE, environment("uagents"), "-m", "bench.peers.with_uagents"],
        "akshi, agent in Python": [*ours, "python"],
        "akshi, agent in Zig": [*ours, "zig"],
        "the same, client of a2a-sdk": [*ours, "zig", a2a[0]],
    }
    played: dict[str, list[Round]] = {name: [] for name in commands}
    with ExitStack() as running:
        contestants = {}
        for name, command in commands.items():
            report(f"starting {name}")
            contestants[name] = running.enter_context(started(command))
        for number in range(rounds + 1):
            for name, contestant in contestants.items():
                played[name].append(contestant.play())
            report(f"round {number} of {rounds}")
    return {name: found[1:] for name, found in played.items()}


def compared(played: Mapping[str, Sequence[Round]]) -> dict[str, dict[str, float]]:
    """Return each SDK's results relative to those of `a2a-sdk`, as medians over the rounds."""

    def ratio(name: str, field: str) -> float:
        pairs = zip(played[name], played[YARDSTICK], strict=True)
        return float(statistics.median(getattr(a, field) / getattr(b, field) for a, b in pairs))

    return {
        name: {
            "rate": round(1 / ratio(name, "s"), 2),
            "cpu": round(ratio(name, "cpu_s"), 2),
            "alone": round(ratio(name, "alone_s"), 2),
        }
        for name in played
    }


def environment(name: str) -> str:
    """Return the Python executable of the SDK's virtual environment, creating it if necessary."""
    path = ENVIRONMENTS / name
    python = path / "bin" / "python"
    wanted = "\n".join(REQUIREMENTS[name])
    installed = path / "installed"
    if not installed.exists() or installed.read_text() != wanted:
        shutil.rmtree(path, ignore_errors=True)
        uv = Path(sys.executable).with_name("uv")
        subprocess.run([uv, "venv", "-q", "--python", sys.executable, path], check=True)
        subprocess.run(
            [uv, "pip", "install", "-q", "--python", python, *REQUIREMENTS[name]], check=True
        )
        installed.write_text(wanted)
    return str(python)


def print_table(found: Mapping[str, Mapping[str, float]]) -> None:
    """Print the ratios returned by `compared` as a table."""
    print(f"{'ratios to ' + YARDSTICK:28}{'rate':>8}{'cpu':>8}{'alone':>8}")
    for name, ratios in found.items():
        print(f"{name:28}" + "".join(f"{value:8.2f}" for value in ratios.values()))


@contextmanager
def started(command: Sequence[str]) -> Iterator[Contestant]:
    """Start the benchmark process for one SDK, and stop it when the block exits."""
    contestant = Contestant(command)
    try:
        yield contestant
    finally:
        contestant.end()


def _cpu_s(session: int) -> float:
    """Return the CPU time of all processes in `session`, including their reaped children."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except FileNotFoundError, ProcessLookupError:  # The process has just exited.
            continue
        if int(fields[3]) == session:
            ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
