"""Tasks and requests of native agents overlap, and each request stays with its own task."""

import json
import sys
from collections.abc import Callable
from typing import Any

import pytest
import trio

from identity.trust import Capability, Scope
from sandbox.capabilities.http_fetch import OutboundRequest, answer_of
from sandbox.formats import guest_json
from sandbox.ports import AttemptCancelled, AttemptCompleted, AttemptFailed, Outcome
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native.program import COMMAND
from tests.sandbox.runtimes.native_world import Clerk, native, needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]
OURS = (sys.executable, "agent.py")
ONLY_WEB = frozenset({Capability.HTTP_FETCH})
GET = """
import os, sys, urllib.error, urllib.request
URL = "http://example.org/"
def get(path, **headers):
    try:
        return urllib.request.urlopen(urllib.request.Request(URL + path, None, headers)).read().decode()
    except urllib.error.HTTPError as refused:
        return refused.read().decode()
ME = os.urandom(4).hex()
"""  # noqa: E501
SERVE = f"""{GET}
from akshi_agent import serve
def answer(task):
    if task.text == "exit":
        os._exit(3)
    return get(task.text) + " " + ME
serve(answer)
"""


class World:
    """An agent, a web server that responds on command, and the senders of the tasks."""

    def __init__(self, nursery: trio.Nursery, folder: Any) -> None:
        self.clerk, self.nursery, self.folder = Clerk(nursery, COMMAND), nursery, folder
        self.asked: list[str] = []
        self.opened = trio.Event()
        self.outcomes: dict[int, Outcome] = {}
        self.questions: dict[int, str] = {}
        self.replies: dict[int, str] = {}
        self.written = ""

    async def start(self, code: str, **changes: Any) -> World:
        rules = (EndpointRule.parse("GET http://example.org"),)
        changes = {"endpoints": rules, "memory_mb": 512, "capabilities": ONLY_WEB} | changes
        await self.clerk.start(native(self.folder, code, **changes))
        self.node = self.clerk.supervisor.agent("clerk")._agent_context.host_context
        self.node.ports.http = self.node.ports.conversations = self
        return self

    def send(self, number: int, text: str = "", **facts: Any) -> trio.CancelScope:
        async def run() -> None:
            with scope:
                self.outcomes[number] = await self.clerk.run(text or str(number), number, **facts)

        scope = trio.CancelScope()
        self.nursery.start_soon(run)
        return scope

    async def until(self, holds: Callable[[], object]) -> None:
        with trio.move_on_after(60):
            while not holds():
                await trio.sleep(0.01)
        assert holds(), (self.outcomes, self.asked, self.clerk.node.said)

    async def send_all(self, *numbers: int, **facts: Any) -> list[trio.CancelScope]:
        scopes = []
        for number in numbers:
            scopes.append(self.send(number, **facts))
            await self.until(lambda number=number: str(number) in self.asked)
        return scopes

    async def text(self, number: int) -> str:
        await self.until(lambda: number in self.outcomes)
        done = self.outcomes[number]
        assert isinstance(done, AttemptCompleted), (done, self.clerk.node.said)
        return json.loads(done.parts_json)[0]["text"]

    def audited(self) -> list[tuple[int, str]]:
        """Return the task and path of each request that was allowed."""
        fetches = [
            record
            for record in self.clerk.node.state.audit
            if record.function == "http-fetch.fetch"
        ]
        allowed = [record for record in fetches if record.event == "allowed"]
        return sorted((int.from_bytes(r.task_id), r.detail.rpartition("/")[2]) for r in allowed)

    def answer(self, number: int, text: str) -> None:
        self.replies[number] = json.dumps({"role": "ROLE_USER", "parts": [{"text": text}]})
        self.node.wake(number.to_bytes(32))

    # The node's ports.

    async def fetch(self, order: OutboundRequest) -> str:
        assert "akshi-task" not in dict(order.headers)
        self.asked.append(path := str(order.url).rpartition("/")[2])
        await self.opened.wait()
        return guest_json.write(answer_of(200, {}, path.encode(), str(order.url)))

    def ask(self, task_id: bytes, _number: int, parts_json: str) -> None:
        self.questions[int.from_bytes(task_id)] = json.loads(parts_json)[0]["text"]

    def reply_to(self, task_id: bytes, _number: int) -> str | None:
        return self.replies.get(int.from_bytes(task_id))

    def has_asked(self, task_id, _number):
        return int.from_bytes(task_id) in self.questions

    def withdraw(self, task_id, _number):
        del self.questions[int.from_bytes(task_id)]

    def reply_key(self, task_id: bytes) -> bytes:
        return task_id

    def write(self, _task: object, _number: int, text: str, **_: object) -> None:
        self.written += "" if self.written.endswith(text) else text

    def history(self, *_: object) -> str:
        return '[{"role":"ROLE_AGENT","parts":[{"text":"before"}]}]'

    def end_line(self, *_: object) -> None: ...

    def keep_history(self, *_: object) -> None: ...


@pytest.fixture
async def world(nursery, folder):
    return World(nursery, folder)


async def test_one_process_serves_more_waiting_tasks_than_the_thread_limit(world):
    await world.start(SERVE)
    for number in range(1, 81):
        world.send(number)
    await world.until(lambda: len(world.asked) == 80)
    world.opened.set()
    said = [(await world.text(number)).split() for number in range(1, 81)]
    assert [path for path, _ in said] == [str(number) for number in range(1, 81)]
    assert len({process for _, process in said}) == 1
    assert world.audited() == [(number, str(number)) for number in range(1, 81)]


async def test_requests_from_shared_clients_and_threads_keep_their_task(world):
    code = f"""{GET}
import asyncio, httpx, requests
from concurrent.futures import ThreadPoolExecutor
from akshi_agent import serve
pool, client = ThreadPoolExecutor(20), httpx.AsyncClient(timeout=None)
async def answer(task):
    url = URL + task.text
    await asyncio.gather(
        client.get(url),
        asyncio.to_thread(requests.get, url),
        asyncio.to_thread(httpx.get, url, timeout=None),
        *(asyncio.wrap_future(pool.submit(get, task.text)) for _ in range(7)),
    )
    return "done"
serve(answer)
"""
    await world.start(code, command=OURS, capabilities=ONLY_WEB | {Capability.JOURNAL})
    world.send(1), world.send(2)
    await world.until(lambda: len(world.asked) == 20)
    world.opened.set()
    assert [await world.text(1), await world.text(2)] == ["done"] * 2
    assert world.audited() == [(1, "1")] * 10 + [(2, "2")] * 10


@pytest.mark.parametrize(
    "other",
    [{"sender": "did:key:zB", "originator": "did:key:zB"}, {"scope": Scope()}, {"principal": "b"}],
)
async def test_task_with_other_permissions_gets_own_process_and_cannot_impersonate(world, other):
    first = "{'akshi-task': '%064x' % 1}"
    await world.start(SERVE.replace("get(task.text)", f"get(task.text, **{first})"))
    await world.send_all(1)
    await world.send_all(2, **other)
    world.opened.set()
    assert (await world.text(1)).split()[1] != (await world.text(2)).split()[1]
    assert world.audited() == [(1, "1"), (2, "2")]


@pytest.mark.parametrize(
    ("code", "changes"),
    [
        (SERVE, {"has_workers": True}),
        (SERVE.replace("serve(answer)", "serve(answer, overlap=False)"), {}),
        (f"import sqlite3\ncache = sqlite3.connect(':memory:')\n{SERVE}", {}),
        (SERVE.replace("def answer", "async def answer"), {}),
        (f"kept = b'x' * (100 << 20)\n{SERVE}", {"memory_mb": 136}),
    ],
    ids=["workers", "overlap", "sqlite3", "blocked loop", "little memory"],
)
async def test_tasks_that_must_not_overlap_wait_for_each_other(world, code, changes):
    await world.start(code, **changes)
    await world.send_all(1)
    world.send(2)
    await trio.testing.wait_all_tasks_blocked(0.05)
    assert world.clerk.supervisor.waiting() == [(2).to_bytes(32)]
    world.opened.set()
    assert (await world.text(1)).split()[1] == (await world.text(2)).split()[1]


async def test_cancelling_a_task_blocks_its_requests_but_not_other_tasks(world):
    code = SERVE.replace(
        "    return get(",
        "    if task.text == '1':\n"
        "        get('1'), print(get('again'))\n"
        "        __import__('time').sleep(600)\n"
        "    return get(",
    )
    await world.start(code)
    await world.send_all(1, 2)
    world.clerk.supervisor.cancel((1).to_bytes(32))
    await world.until(lambda: 1 in world.outcomes and world.clerk.node.said)
    assert world.outcomes == {1: AttemptCancelled()}
    world.opened.set()
    assert (await world.text(2)).startswith("2 ")
    assert world.asked == ["1", "2"]
    with trio.fail_after(60):
        await world.clerk.runtime.wait_killed()


async def test_program_exit_fails_each_of_its_tasks_once(world):
    await world.start(SERVE)
    await world.send_all(1, 2)
    world.send(3, "exit")
    await world.until(lambda: len(world.outcomes) == 3)
    failed = AttemptFailed("guest-error", "the program ended with exit code 3")
    assert (list(world.outcomes.values()), world.asked) == ([failed] * 3, ["1", "2"])


async def test_a_later_attempt_gets_the_stored_answers_in_any_order(world):
    code = f"""{GET}
print([get(path) for path in sys.stdin.read().split()])
"""
    await world.start(code)
    world.opened.set()
    assert await world.clerk.run("a b") == AttemptCompleted("""[{"text":"['a', 'b']"}]""")
    assert await world.clerk.run("b a c") == AttemptCompleted("""[{"text":"['b', 'a', 'c']"}]""")
    assert (await world.clerk.run("a d")).code == "nondeterministic"
    assert world.asked == ["a", "b", "c"]


TALK = """
task.progress("looking")
task.write("Well, ")
said = [task.context_id, task.message_id, task.metadata["a"], task.history[0].text]
said = " ".join([*said, task.ask("Which city?").text])
"""
MESSAGE = {"messageId": "m", "contextId": "c", "metadata": {"a": "b"}, "role": "ROLE_USER"}
MESSAGE_JSON = json.dumps(MESSAGE | {"parts": [{"text": "ask"}], "referenceTaskIds": ["r"]})


@pytest.mark.parametrize(
    "code",
    [
        f"import akshi_agent\ntask = akshi_agent.current_task()\n{TALK}print(said)",
        "import akshi_agent\ndef answer(task):"
        + TALK.replace("\n", "\n    ")
        + "return said\nakshi_agent.serve(answer)",
    ],
    ids=["one task", "serve"],
)
async def test_program_can_question_its_sender_without_blocking_other_tasks(world, code):
    await world.start(code)
    for number in (1, 2):
        world.send(number, message_json=MESSAGE_JSON)
    await world.until(lambda: world.questions == {1: "Which city?", 2: "Which city?"})
    assert world.written == "Well, "
    world.answer(2, "Oslo")
    assert await world.text(2) == "c m b before Oslo"
    world.answer(1, "Bergen")
    assert await world.text(1) == "c m b before Bergen"


async def test_progress_does_not_wait_behind_an_open_request(world):
    code = f"""{GET}
import threading, akshi_agent
threading.Thread(target=get, args=("slow",)).start()
task = akshi_agent.current_task()
task.ask("Now?")
task.progress("half")
"""
    await world.start(code)
    world.send(1)
    await world.until(lambda: world.asked and world.questions)
    world.answer(1, "yes")
    await world.until(lambda: "half" in str(world.clerk.node.state.progress))


SERVER = f"""{GET}
import asyncio, uvicorn
from a2a.helpers.proto_helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, Part
from starlette.applications import Starlette

class Clerk(AgentExecutor):
    async def execute(self, context, events):
        text, message = context.get_user_input(), context.message
        task = TaskUpdater(events, context.task_id, context.context_id)
        say = lambda text: task.new_agent_message([Part(text=text)])
        if context.current_task:
            await task.add_artifact([Part(text=text)], "a", append=True)
            return await task.complete()
        await events.enqueue_event(new_task_from_user_message(message))
        await task.start_work(say("looking"))
        if text != "ask":
            if "cut off" in (answer := await asyncio.to_thread(get, text)):
                await asyncio.Event().wait()  # for the cancel
            await task.add_artifact([Part(text=answer + " " + ME)])
            return await task.complete()
        about = [message.context_id, message.metadata["a"], *message.reference_task_ids, ""]
        await task.add_artifact([Part(text=" ".join(about))], "a")
        await asyncio.to_thread(get, "ask")
        await task.requires_input(say("Which city?"))

    async def cancel(self, context, events):
        print("cancelled")
        await TaskUpdater(events, context.task_id, context.context_id).cancel()

way = AgentInterface(url="http://localhost:9999/", protocol_binding="JSONRPC", protocol_version="1.0")
card = AgentCard(
    name="n", description="d", version="1", supported_interfaces=[way],
    capabilities=AgentCapabilities(streaming=sys.argv[1] == "streams"),
)
handler = DefaultRequestHandler(Clerk(), InMemoryTaskStore(), card)
routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/")]
uvicorn.run(Starlette(routes=routes), host="127.0.0.1", port=9999, log_level="error")
"""  # noqa: E501


@pytest.mark.parametrize("kind", ["streams", "is polled"])
async def test_stock_a2a_server_supports_overlap_questions_and_cancellation(world, kind):
    await world.start(SERVER, command=(*OURS, kind), a2a_port=9999)
    await world.send_all(1, 2)
    world.send(3, message_json=MESSAGE_JSON)
    await world.until(lambda: world.written == "c b r " and "ask" in world.asked)
    assert "looking" in str(world.clerk.node.state.progress)
    world.clerk.supervisor.cancel((2).to_bytes(32))
    await world.until(lambda: 2 in world.outcomes and "info: cancelled" in world.clerk.node.said)
    assert world.outcomes == {2: AttemptCancelled()}
    world.opened.set()
    assert (await world.text(1)).startswith("1 ")
    await world.until(lambda: world.questions == {3: "Which city?"})
    world.answer(3, "Oslo")
    assert await world.text(3) == "c b r Oslo"
    assert world.audited() == [(1, "1"), (2, "2"), (3, "ask")]


UNNAMED = SERVE.replace("get(task.text)", "get(task.text, **{'akshi-task': ''})")


async def test_task_with_unattributed_requests_cannot_make_new_ones_on_replay(world):
    code = f"""{GET}
from akshi_agent import serve
def answer(task):
    if task.text == "1":
        task.ask("Now?")
    return " ".join(get(path, **{{"akshi-task": ""}}) for path in task.text.split())
serve(answer)
"""
    await world.start(code)
    world.send(1)
    await world.until(lambda: world.questions)
    await world.send_all(2)
    world.answer(1, "yes")
    await world.until(lambda: "1" in world.asked)
    world.opened.set()
    assert [await world.text(1), await world.text(2)] == ["1", "2"]
    assert (await world.clerk.run("2 new", 2)).code == "nondeterministic"
    assert sorted(world.asked) == ["1", "2"]


async def test_program_with_journal_overlaps_only_if_requests_name_their_task(world):
    await world.start(UNNAMED, capabilities=ONLY_WEB | {Capability.JOURNAL})
    await world.send_all(1)
    world.send(2)
    await trio.testing.wait_all_tasks_blocked(0.05)
    assert world.clerk.supervisor.waiting() == [(2).to_bytes(32)]


async def test_question_is_withdrawn_at_its_timeout(world):
    code = """
from akshi_agent import serve
async def answer(task):
    try:
        return (await task.ask_async("Send it?", timeout=0.05)).text
    except TimeoutError as late:
        return str(late)
serve(answer)
"""
    await world.start(code)
    world.send(1)
    assert (await world.text(1), world.questions) == ("no reply within 0.05 s", {})
