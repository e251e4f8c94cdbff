"""A batch that release 0.9 began resumes after an upgrade, and repeats nothing."""

import json
import subprocess
import sys

import pytest

from tests.releases.nodes import Node, python_of, wait_for
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("releases_extended"), needs_jail]

# The agent asks about an input with "wait" in it, which keeps that task open during the upgrade.
AGENT = """
from dataclasses import dataclass
from decimal import Decimal
import akshi

@dataclass
class Parcel:
    to: str

@dataclass
class Insured:
    to: str
    value: Decimal

@dataclass
class Reading:
    place: str
    level: float | None

@akshi.typed
def answer(given: str | Parcel | Insured | Reading, task: akshi.Task) -> str:
    if "wait" in str(given):
        task.ask("Go on?")
    return str(given)
"""
PROGRAM = r"""
import dataclasses, decimal, json, sys
from akshi_mesh.client import connect

@dataclasses.dataclass
class Parcel:
    to: str

@dataclasses.dataclass
class Insured(Parcel):
    value: object

inputs = [
    r'"C:\new\table.txt"',
    "null",
    Insured("a", decimal.Decimal("1.123456789012345678")),
    Insured("b", 1234567890123456789),
    Insured("c", 1.123456789012345678),
]
inputs += ["wait", *inputs]
home, output = sys.argv[1:]
with connect(home=home) as node, open(output, "w", buffering=1) as file:
    for result in node.map("self/clerk", inputs, state=f"{output}.state", jobs=1):
        print(json.dumps(result), file=file)
"""
QUOTED = r'"C:\new\table.txt"'
# Each file has a header, some inputs, the input that waits, and then the same inputs again.
FILES = {
    "union.csv": ("To,Value,Extra\r\n", '"a\r\nb",5,x\r\n', "wait,1,x\r\n"),
    "gaps.csv": ("place,level\n", "a,\nb,.5\n", "wait,1\n"),
    "quotes.tsv": ("id\tto\n", '1\t"Great screen\n2\tbad\n3\tIt measures 27"\n', "4\twait\n"),
    "paths.txt": ("", f"{QUOTED}\r\n", "wait\r\n"),
    "digits.jsonl": ("", '{"to": "a", "value": 1.123456789012345678}\n', '"wait"\n'),
}
# The data or error code of the inputs that are sent after the upgrade.
EXPECTED = {
    "union.csv": [r"Insured(to='a\r\nb', value=Decimal('5'))"],
    "gaps.csv": ["Reading(place='a', level=None)", "Reading(place='b', level=0.5)"],
    "quotes.tsv": [r"Parcel(to='Great screen\n2\tbad\n3\tIt measures 27')"],
    "paths.txt": [json.loads(QUOTED)],
    "digits.jsonl": ["Insured(to='a', value=Decimal('1.1234567890123457'))"],
    "program": [
        QUOTED,
        "null",
        "Insured(to='a', value=Decimal('1.123456789012345678'))",
        "Insured(to='b', value=Decimal('1234567890123456789'))",
        "Insured(to='c', value=Decimal('1.1234567890123457'))",
    ],
}


def batch_argv(node, name):
    output = node.home.with_name(f"{name}.out")
    if name == "program":
        return [node.python, "-I", "-c", PROGRAM, node.home, output]
    options = ["-o", output, "--jobs=1"]
    if name == "quotes.tsv" and str(node.python) == sys.executable:  # the changelog's upgrade step
        options.append("--no-keep-quotes")
    return node.argv("task", "map", "self/clerk", output.with_name(name), *options)


def results_of(node, name):
    path = node.home.with_name(f"{name}.out")
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return [json.loads(line) for line in lines]


def sent_tasks(node):
    return {task["id"]: task["state"] for task in node.post("task_list", limit=200)}


def waiting_tasks(node):
    return [key for key, state in sent_tasks(node).items() if "INPUT_REQUIRED" in state]


def begin_and_kill(node, name):
    """Run a batch up to the input that waits, and return its results so far."""
    others = len(waiting_tasks(node))

    def is_waiting():
        assert process.poll() is None
        has_results = len(results_of(node, name)) == len(EXPECTED[name])
        return has_results and len(waiting_tasks(node)) > others

    with subprocess.Popen(batch_argv(node, name)) as process:
        try:
            wait_for(is_waiting)
        finally:
            process.kill()
    return results_of(node, name)


def test_batches_of_0_9_resume_and_repeat_nothing(tmp_path):
    node = Node(tmp_path / "home", python_of("0007e003"))
    node.command("init")
    (tmp_path / "clerk.py").write_text(AGENT)
    (node.home / "runtime.toml").write_text(
        '[mesh]\nlisten = "127.0.0.1:0"\n'
        f'[[agents]]\nname = "clerk"\nsource = "{tmp_path}/clerk.py"\n'
    )
    for name, (header, inputs, waiting) in FILES.items():
        (tmp_path / name).write_text(header + inputs + waiting + inputs, newline="")
    with node.running():
        before = {name: begin_and_kill(node, name) for name in EXPECTED}
    assert before["program"][0]["data"] == json.loads(QUOTED)

    node.python = sys.executable
    # The upgrade step for a number that is now refused: write the float that was sent for it.
    digits = tmp_path / "digits.jsonl"
    digits.write_text(digits.read_text().replace("1.123456789012345678", "1.1234567890123457"))
    task_ids = []
    with node.running():
        wait_for(lambda: len(waiting_tasks(node)) == len(EXPECTED))
        for task_id in waiting_tasks(node):
            node.post("task_reply", task_id=task_id, text="yes")
        for name, expected in EXPECTED.items():
            assert subprocess.call(batch_argv(node, name)) in {0, 5}
            results = results_of(node, name)
            for old, new in zip(before[name], results, strict=False):
                assert old.items() <= new.items()
            waited, *rest = results[len(expected) :]
            assert "wait" in waited["data"]
            assert [result.get("code") or result["data"] for result in rest] == expected
            task_ids += [result["id"] for result in results]
        assert sorted(sent_tasks(node)) == sorted(task_ids)
