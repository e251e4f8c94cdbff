"""Python agents on a real node, with the real jail."""

import importlib
import random
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents import operations as agent_operations
from akshi_mesh.features.agents.cid import file_cid
from tests.akshi_mesh.features.agents import everyday
from tests.akshi_mesh.features.agents.http_client_agent import write_client
from tests.akshi_mesh.features.agents.ordinary import THINGS
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")

ORDINARY = Path(__file__).with_name("ordinary.py")
EVERYDAY = Path(everyday.__file__)
# Files next to everyday.py, both outside and inside the agent.
BESIDE = {
    "words.txt": b"eins\nzwei\n",
    "pages/__init__.py": b"",
    "pages/hello.html": b"<p>hello",
    "pages-1.2.dist-info/METADATA": b"Metadata-Version: 2.1\nName: pages\nVersion: 1.2\n",
    "native/__init__.py": b"",
    "native/fast.cpython-311-x86_64-linux-gnu.so": b"\x7fELF",
}
CLERK = """\
import sys
import time

seen = []

def answer(task):
    print("reading", task.text)
    print("careful", file=sys.stderr)
    print("no end", end="")
    seen.append(task.text)
    if task.text == "bug":
        return {}["missing"]
    if task.text == "nothing":
        return None
    return f"{len(seen)} {task.text} {time.time()}"
"""


KINDS = """\
import asyncio
import akshi
from library import shout

async def later(task):
    await asyncio.sleep(0.01)
    return "later"

def give_up(task):
    raise akshi.GiveUp("not today")

def fail(task):
    raise ValueError(HALF)

HALF = "half a smile: \\ud83d"

ANSWERS = {
    "text": lambda task: shout("text"),
    "bytes": lambda task: b"\\xff",
    "data": lambda task: {"a": 1},
    "parts": lambda task: [{"text": "a"}, {"text": "b"}],
    "later": later,
    "none": lambda task: None,
    "number": lambda task: 5,
    "give up": give_up,
    "denied": lambda task: akshi.journal.append("tag", "text"),
    "half": fail,
    "half call": lambda task: akshi.journal.append("tag", HALF),
    "half log": lambda task: akshi.task.log("info", HALF),
}

async def answer(task):
    answered = ANSWERS[task.text](task)
    return await answered if asyncio.iscoroutine(answered) else answered
"""


LEFT = "import json\njson.left = 'here'\ndef answer(task):\n    return json.left\n"
RIGHT = "import json\ndef answer(task):\n    return getattr(json, 'left', 'nothing')\n"
KEYS = """\
import gc

def answer(task):
    gc.unfreeze()  # all that was there before the task
    lost = [
        key
        for known in gc.get_objects()
        if isinstance(known, dict | set | frozenset)
        for key in list(known)
        if type(key) is str and (key + "x")[:-1] not in known
    ]
    return {"lost": lost, "hash": hash(task.text), "order": list({task.text, "b", "c", "d", "e"})}
"""
BROWSER = """\
import urllib.request

def answer(task):
    request = urllib.request.Request(task.text, data=b"body", headers={"X-Asked": "yes"})
    with urllib.request.urlopen(request) as page:
        return f"{page.status} {page.headers['X-Told']} {page.read().decode()}"
"""


class Echo(QuietHandler):
    """Echoes each request."""

    def do_POST(self) -> None:
        body = self.read_body()
        told = f"{self.path} {self.headers['X-Asked']} ".encode() + body
        self.send_body(200, told, headers={"X-Told": "yes"})


@pytest.fixture(scope="module")
def page() -> Iterator[str]:
    with LoopbackServer(Echo) as server:
        yield server.url


def write_everyday(folder: Path) -> None:
    for name, data in BESIDE.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    shutil.copy(EVERYDAY, folder / "agent.py")


def write_large(folder: Path) -> None:
    """Write an agent that has 4 MiB of modules and imports only the last."""
    library = folder / "site-packages" / "library"
    library.mkdir(parents=True)
    for number in range(32):
        text = random.Random(number).randbytes(64 << 10).hex()
        (library / f"part{number}.py").write_text(f"TEXT = '{text}'\n")
    source = (
        "from library.part31 import TEXT\ndef answer(task): return task.text + str(len(TEXT))\n"
    )
    (folder / "agent.py").write_text(source)


@pytest.fixture(scope="module")
def node(page: str) -> Iterator[Node]:
    with world.directory() as directory:
        sources = ("clerk.py", "ordinary.py", "changing.py", "kinds", "left.py", "right.py")
        sources += ("everyday", "keys.py", "large")
        agents = [
            f'[[agents]]\nname = "{Path(source).stem}"\nsource = "{source}"\n' for source in sources
        ]
        for source in ("browser.py", "client"):
            agents += [f'[[agents]]\nname = "{Path(source).stem}"\nsource = "{source}"\n']
            agents += ["[agents.capabilities]\nhttp_fetch = true\n"]
            agents += [f'[agents.endpoints]\nallowed = ["private {page}/allowed"]\n']
            agents += ["[agents.approval]\nhttp_fetch = false\n"]
        node = world.node(directory, "host", "".join(agents))
        (node.home / "browser.py").write_text(BROWSER)
        write_client(node.home / "client")
        shutil.copy(ORDINARY, node.home)
        write_everyday(node.home / "everyday")
        (node.home / "clerk.py").write_text(CLERK)
        (node.home / "changing.py").write_text("def answer(task):\n    return 'first'\n")
        (node.home / "keys.py").write_text(KEYS)
        write_large(node.home / "large")
        (node.home / "left.py").write_text(LEFT)
        (node.home / "right.py").write_text(RIGHT)
        (node.home / "kinds" / "library").mkdir(parents=True)
        (node.home / "kinds" / "agent.py").write_text(KINDS)
        (node.home / "kinds" / "library" / "__init__.py").write_text("from .loud import shout\n")
        (node.home / "kinds" / "library" / "loud.py").write_text("shout = str.upper\n")
        with world.running(node):
            yield node


def test_python_agent_answers_with_fresh_state_per_task(node: Node) -> None:
    first, second = (node.ask("self/clerk", "hello")["text"] for _ in range(2))
    assert first.startswith("1 hello ")
    assert second.startswith("1 hello "), "a task finds nothing of the one before"
    assert first != second, "each has its own time"


def test_print_writes_to_agent_log(node: Node) -> None:
    task = node.ask("self/clerk", "print")
    lines = node.process.client.call(agent_operations.logs, "clerk", task=task["id"])
    printed = {("info", "reading print"), ("warning", "careful"), ("info", "no end")}
    assert printed <= {(line.kind, line.text) for line in lines}
    assert not node.events("agent.said"), "an erasure could not reach the node's log"


def test_exception_is_reported_with_file_and_line(node: Node) -> None:
    task = node.ask("self/clerk", "bug")
    assert task["state"] == "TASK_STATE_FAILED"
    assert 'File "clerk.py", line 12, in answer' in task["why"]
    assert 'return {}["missing"]' in task["why"]
    assert "KeyError: 'missing'" in task["why"]


def test_replay_gives_same_result(node: Node) -> None:
    task = node.ask("self/clerk", "again")
    replayed = node.must("task", "replay", task["id"], "--json").objects[0]
    assert replayed["same"], replayed


def test_string_hash_seed_differs_per_task_and_replays(node: Node) -> None:
    """Otherwise, a sender could slow down a `dict` with colliding keys.

    Existing keys still work.
    """
    tasks = [node.ask("self/keys", "a key of the sender") for _ in range(2)]
    first, second = (task["result"]["artifacts"][0]["parts"][0]["data"] for task in tasks)
    assert first["lost"] == []
    assert first["hash"] != second["hash"]
    replayed = node.must("task", "replay", tasks[0]["id"], "--json").objects[0]
    assert replayed["same"], replayed


def test_agent_with_large_library_imports_one_module(node: Node) -> None:
    answered = node.ask("self/large", "\N{GRINNING FACE}")
    assert answered["text"] == f"\N{GRINNING FACE}{128 << 10}", answered["why"]


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("text", [{"text": "TEXT"}]),
        ("bytes", [{"raw": "/w=="}]),
        ("data", [{"data": {"a": 1}}]),
        ("parts", [{"text": "a"}, {"text": "b"}]),
        ("later", [{"text": "later"}]),
    ],
)
def test_each_return_type_is_converted_to_parts(
    text: str, parts: list[dict[str, Any]], node: Node
) -> None:
    task = node.ask("self/kinds", text)
    assert task["result"]["artifacts"][0]["parts"] == parts


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("none", "answer() returned None, expected str"),
        ("number", "answer() returned int 5, expected str"),
        ("give up", "not today"),
        ("denied", "capability-denied: "),
        ("half", "\nValueError: half a smile: \\ud83d"),
        ("half call", "\nUnicodeEncodeError: "),
        ("half log", "\nUnicodeEncodeError: "),
    ],
)
def test_invalid_return_value_or_error_fails_task_with_reason(
    text: str, why: str, node: Node
) -> None:
    task = node.ask("self/kinds", text)
    assert task["state"] == "TASK_STATE_FAILED"
    assert why in task["why"]


def test_sync_http_client_obeys_node_allowlist(page: str, node: Node) -> None:
    assert node.ask("self/browser", f"{page}/allowed")["text"] == "200 yes /allowed yes body"
    refused = node.ask("self/browser", f"{page}/else")
    assert refused["state"] == "TASK_STATE_FAILED"
    assert "not-allowed" in refused["why"]


def test_async_http_client_obeys_node_allowlist(page: str, node: Node) -> None:
    answered = node.ask("self/client", f"{page}/allowed")
    assert answered["text"] == "200 yes /allowed yes a 200 yes /allowed yes b", answered["why"]
    refused = node.ask("self/client", f"{page}/else")
    assert 'File "agent.py", line 6, in answer' in refused["why"], "whatever the libraries add"
    assert refused["why"].splitlines()[-1].startswith("caused by ConnectionError: ")
    assert "not-allowed" in refused["why"]


def test_traceback_lines_are_printed_with_prefix(node: Node) -> None:
    task = node.type("task", "send", "self/clerk", "bug")
    assert "\n  | KeyError: 'missing'\n" in task.err
    assert "\nKeyError" not in task.err, "no line begins with words of an agent"
    assert "\\n" not in task.err


def test_changed_source_runs_only_after_approval(node: Node) -> None:
    changing = node.home / "changing.py"
    assert node.ask("self/changing", "x")["text"] == "first"
    changing.write_text("def answer(task:\n")
    refused = node.type("agents", "reload", "changing", "--approve")
    assert "SyntaxError" in refused.err
    assert "changing.py, line 1" in refused.err
    changing.write_text("def answer(task):\n    return 'second'\n")
    refused = node.type("agents", "reload", "changing")
    assert "has changed" in refused.err
    assert node.ask("self/changing", "x")["text"] == "first"
    node.must("agents", "reload", "changing", "--approve")
    assert node.ask("self/changing", "x")["text"] == "second"
    changing.write_text("def answer(task):\n    return 'first'\n")
    node.must("agents", "reload", "changing", "--approve")


@pytest.mark.parametrize("start", ["import absent", "1 / 0"])
def test_reload_refuses_code_that_cannot_be_imported(node: Node, start: str) -> None:
    changing = node.home / "changing.py"
    working = changing.read_text()
    changing.write_text(f"{start}\n{working}")
    try:
        cid = file_cid(load_config(None, home=node.home).agent("changing"))
        for approval in (["--approve"], ["--cid", cid]):
            assert node.type("agents", "reload", "changing", *approval).code == 2
        with pytest.raises(BadRequest, match="cannot start"):
            node.process.client.call(operations.reload, "changing", cid=cid)
        assert node.ask("self/changing", "x")["text"] == "first"
    finally:
        changing.write_text(working)
    node.must("agents", "reload", "changing")  # the old code is still the approved one


def test_no_trial_adds_and_reloads_code_that_fails_its_test_run(node: Node) -> None:
    source = node.home.parent / "untried.py"
    source.write_text("1 / 0\n")
    assert node.type("agents", "add", str(source)).code == 2
    node.must("agents", "add", str(source), "--no-trial")
    try:
        source.write_text("2 / 0\n")
        assert node.type("agents", "reload", "untried", "--approve").code == 2
        node.must("agents", "reload", "untried", "--approve", "--no-trial")
        cid = file_cid(load_config(None, home=node.home).agent("untried"))
        assert node.process.client.call(operations.approved, "untried") == cid
    finally:
        node.must("agents", "remove", "untried", "--yes")


@pytest.mark.parametrize("thing", THINGS)
def test_common_python_operation_works_or_fails_with_reason(thing: str, node: Node) -> None:
    answer = node.ask("self/ordinary", thing)
    assert answer["text"].startswith(THINGS[thing][1]), answer["text"] or answer["why"]


@pytest.fixture(scope="module")
def inside(node: Node) -> dict[str, str]:
    """The results of the everyday operations inside an agent."""
    task = node.ask("self/everyday", "all")
    assert "result" in task, task["why"]
    return dict(task["result"]["artifacts"][0]["parts"][0]["data"])


@pytest.fixture
def beside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """The same module with the same files, in this Python."""
    write_everyday(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("agent")
    for name in ("agent", "pages"):
        sys.modules.pop(name, None)


def test_everyday_python_matches_host_interpreter(
    inside: dict[str, str], beside: ModuleType
) -> None:
    outside = {name: beside.attempt(name) for name in everyday.THINGS}
    assert {name: inside[name] for name in everyday.THINGS} == outside


def test_unsupported_operation_fails_with_its_name(inside: dict[str, str]) -> None:
    for name, (_, why) in everyday.REFUSED.items():
        assert inside[name].startswith(why), name


def test_agents_with_same_image_share_no_state(node: Node) -> None:
    assert node.ask("self/left", "x")["text"] == "here"
    assert node.ask("self/right", "x")["text"] == "nothing"
