"""Compare the memory and CPU time of an assistant that has every tool with the previous release.

Each release sets its assistant up with its own commands. Three pairs of nodes then run on copies of
those two homes, and the pair with the median ratio counts. The model answers at once.
"""

import json
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from bench.assistant_tools import SKILL
from bench.chat_wait import paired_phone
from bench.figure import ROUNDS, Promise, Sample
from bench.local_node import temporary_directory, tree_cpu_s, unshared_pss_mb
from bench.node_commands import pid_of, run_command
from bench.previous_release import RELEASE, command_at
from testnet.processes import NodeProcess, agent, running_nodes

IDLE_S = 300.0
CONVERSATIONS = 20
TURNS = 5  # per conversation
SETTLE_S = 2.0  # for work that follows an answer, such as indexing it and reaping its process
FACT = "The user lives in Berlin."
TOOLS = {
    "append_note",
    "ask_agent",
    "read_file",
    "read_page",
    "read_skill",
    "recall",
    "remember",
    "research",
    "run_python",
    "set_reminder",
    "total_table",
}
# The scripted model makes each `call …;` that it finds in a prompt. Escaping the semicolons hides
# these two calls until the research agent has decoded its question.
_RESEARCH = json.dumps(
    'call search {"query": "pocket"}; call read_page {"url": "http://shop.example/reader"};'
).replace(";", r"\u003b")
# Requests that make the model call a tool, each with a text that only that tool can supply.
USES = {
    f'call research {{"question": {_RESEARCH}}};': "In stock",
    'call run_python {"code": "print(1234 * 5678)"};': "7006652",
}


class _Pair(NamedTuple):
    head: NodeProcess
    release: NodeProcess


def _set_up(commit: str, path: Path, config: str, search_url: str) -> NodeProcess:
    """Return a stopped node of `commit` that has the assistant, and has compiled its agents."""
    node = NodeProcess.create(commit, path / f"home-{commit}", config + agent("echo"))
    node.command = command_at(commit, path)
    notes = path / f"notes-{commit}"
    notes.mkdir()
    (notes / "SKILL.md").write_text(SKILL)
    for words in (
        ("agents", "add", "assistant", "--labels", "--python"),
        ("memory", "on", "assistant"),
        ("agents", "allow", "assistant", f"filesystem:{notes}", "--write"),
        ("agents", "allow", "assistant", "a2a:self/echo"),
        ("agents", "web", "assistant", "--search", search_url),
        ("agents", "skills", "assistant", "--add", str(notes), "--yes"),
    ):
        run_command(node, *words)
    with running_nodes([node], listen="127.0.0.1:0"):
        for name in ("assistant", "echo"):
            node.client.ask(f"self/{name}", "Hello")
    return node


def _start(running: ExitStack, original: NodeProcess, model: Any, number: int) -> NodeProcess:
    """Run a copy of `original`, and use its tools through a channel."""
    commit = original.name
    home = original.home.path.with_name(f"home-{commit}-{number}")
    shutil.copytree(original.home.path, home, ignore=shutil.ignore_patterns("*.sock"))
    node = NodeProcess.create(commit, home, original.config.read_text())
    node.command = original.command
    phone = running.enter_context(paired_phone(node, "assistant", is_conversational=True))
    node.client.ask("self/assistant", f'call remember {{"fact": "{FACT}"}};')
    for request, result in USES.items():
        phone.send("/new")
        phone.see("Started a new conversation")
        phone.send(request)
        phone.see(result)
    assert FACT in json.dumps(model.requests[-1]), f"the assistant of {commit} has no memory"
    missing = TOOLS - set(model.tool_names)
    assert not missing, f"the assistant of {commit} is missing {missing}"
    return node


@contextmanager
def _pair_starter() -> Iterator[Callable[[int], _Pair]]:
    """Yield a function that starts the nodes of a round. They all run until the block ends."""
    # The tests are available only in a source checkout.
    with (
        temporary_directory() as path,
        import_module("tests.obedient_model").obedient_model() as model,
        import_module("tests.stories.week.website").website() as web,
        ExitStack() as running,
    ):
        model.RequestHandlerClass.protocol_version = "HTTP/1.1"  # real servers keep connections
        model.RequestHandlerClass.disable_nagle_algorithm = True
        config = f'{model.route}[proxy]\nurl = "{web.url}"\nresolves = true\n'
        head = _set_up("HEAD", path, config, web.url)
        release = _set_up(RELEASE, path, config, web.url)

        def start_pair(number: int) -> _Pair:
            return _Pair(
                _start(running, head, model, number), _start(running, release, model, number)
            )

        yield start_pair


def _median(samples: list[Sample]) -> Sample:
    for sample in samples:
        print(f"{sample.value:.1f} against {sample.yardstick:.1f}", file=sys.stderr)
    return sorted(samples, key=lambda sample: sample.ratio)[len(samples) // 2]


def _memory(scale: float) -> Sample:
    """Compare the memory of idle nodes. The rounds' idle periods overlap, to save time."""
    with _pair_starter() as start_pair:
        idling = []
        for number in range(ROUNDS):
            pair = start_pair(number)
            idling.append((pair, time.monotonic() + IDLE_S * scale))
        samples = []
        for pair, until_s in idling:
            time.sleep(max(0, until_s - time.monotonic()))
            head_mb = unshared_pss_mb(pid_of(pair.head))
            release_mb = unshared_pss_mb(pid_of(pair.release))
            samples.append(Sample(head_mb, release_mb))
    return _median(samples)


def _converse(pair: _Pair, number: int) -> None:
    """Hold one conversation with both nodes. They take turns, so that noise affects both."""
    for turn in range(TURNS):
        text = f"This is message {turn} of conversation {number}."
        for node in pair:
            answer = node.client.ask("self/assistant", text, context_id=f"c{number}")
            assert text in answer, answer


def _turn_cpu(pair: _Pair, conversations: int) -> Sample:
    """Return the mean CPU milliseconds of a turn on each node."""
    _converse(pair, 0)  # warm-up
    time.sleep(SETTLE_S)
    before_s = {node.name: tree_cpu_s(pid_of(node)) for node in pair}
    for number in range(1, 1 + conversations):
        _converse(pair, number)
    time.sleep(SETTLE_S)

    def turn_ms(node: NodeProcess) -> float:
        used_s = tree_cpu_s(pid_of(node)) - before_s[node.name]
        return 1e3 * used_s / (conversations * TURNS)

    return Sample(turn_ms(pair.head), turn_ms(pair.release))


def _cpu(scale: float) -> Sample:
    conversations = max(1, round(CONVERSATIONS * scale))
    with _pair_starter() as start_pair:
        return _median([_turn_cpu(start_pair(number), conversations) for number in range(ROUNDS)])


def promises(scale: float) -> tuple[Promise, ...]:
    return (
        Promise(
            "assistant_memory_vs_release",
            "MiB",
            must=1.05,
            stretch=0.8,
            measure=partial(_memory, scale),
        ),
        Promise(
            "assistant_turn_cpu_vs_release",
            "ms",
            must=1.05,
            stretch=1,
            measure=partial(_cpu, scale),
        ),
    )
