"""Measure how much longer a single chat message waits in a conversational channel.

Such a channel waits briefly in case more messages follow, and the baseline channel does not.
Both nodes have an echo agent and a fake Telegram server, and get each message in turn.
"""

import statistics
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

from akshi_mesh.features.channels import operations
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from testnet.processes import NodeProcess, agent, running_nodes, wait_for

MESSAGES = 9
PAUSE_S = 1.0  # the node sends Telegram one message per second


@contextmanager
def paired_phone(node: NodeProcess, name: str, *, is_conversational: bool) -> Iterator[Any]:
    """Run `node` with a channel to the agent `name`, and yield the owner's phone."""
    # The tests are available only in a source checkout.
    fake = import_module("tests.akshi_mesh.assistant.channels.fake_telegram")
    with fake.fake_telegram() as server, running_nodes([node], listen="127.0.0.1:0"):
        phone = fake.TelegramPhone(server)
        call = node.client.call
        added = call(
            operations.add,
            "telegram",
            fake.TOKEN,
            agent=name,
            api_url=server.url,
            is_trusted=True,
            is_conversational=is_conversational,
        )
        phone.scan(added.link)
        candidate = wait_for(lambda: call(operations.candidate, "telegram"), "the phone")
        call(operations.confirm, "telegram", user=candidate.user)
        yield phone


def _echo_node(home: Path) -> NodeProcess:
    return NodeProcess.create(home.name, home, agent("echo"))


def _answer_s(phone: Any, text: str) -> float:
    time.sleep(PAUSE_S)
    began_s = time.perf_counter()
    phone.send(text)
    phone.see(text)
    return time.perf_counter() - began_s


def _extra_wait() -> Sample:
    with (
        temporary_directory() as path,
        paired_phone(_echo_node(path / "a"), "echo", is_conversational=True) as waiting,
        paired_phone(_echo_node(path / "b"), "echo", is_conversational=False) as immediate,
    ):
        texts = [f"message {number}" for number in range(1 + MESSAGES)]
        extra_s = [_answer_s(waiting, text) - _answer_s(immediate, text) for text in texts]
    return Sample(statistics.median(extra_s[1:]))  # the first message starts the agent


PROMISE = Promise("chat_extra_wait", "s", must=1.0, stretch=0.6, measure=_extra_wait)
