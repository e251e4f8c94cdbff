"""Official A2A, MCP and OpenAI clients talk to a Python agent and a server on another node."""

import asyncio
import base64
import json
import subprocess
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import anthropic
import httpx
import httpx2
import openai
import pytest
from a2a.server.agent_execution import AgentExecutor
from a2a.server.tasks import TaskUpdater
from a2a.types import a2a_pb2 as a2a
from a2a.utils.errors import A2AError
from google.protobuf.json_format import MessageToDict
from mcp import Client
from mcp.client.streamable_http import streamable_http_client

from akshi_mesh.api.errors import ControlError
from akshi_mesh.client import InputRequired
from akshi_mesh.features.task import operations
from tests.akshi_mesh.gateways import stock
from tests.akshi_mesh.gateways.a2a.external_server import python_server, server_agent
from tests.akshi_mesh.gateways.a2a.sdk_client import client, message, signed_in
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

AGENTS = ("python", "server")
ANSWER = "One moment. Sunny in Paris"
TALKER = """
import json

import akshi

def answer(task):
    if task.text == "weather":
        task.write("One moment. ")
        city = task.ask("Which city?").text
        task.write("Sunny in ")
        return f"One moment. Sunny in {city}"
    if task.text == "tidy":
        return task.ask("Archive?").text + " " + task.ask("Delete?").text
    if task.text == "wait":
        akshi.task.progress("Thinking")
        task.write("Hm")
        akshi.task.wait(600_000)
    if task.text == "fail":
        raise akshi.GiveUp("as you wish")
    if task.text == "forgetful":
        return "I read no history"
    if "book" in task.text:
        return task.ask("Which city?").text + " for " + task.text
    if task.text == "image":
        task.write("![a](http://a.example) Look!")
        akshi.task.wait(300)
        task.write("[b](http://b.example)")
        return "![a](http://a.example) Look![b](http://b.example) ![c](http://c.example)"
    if task.text == "long":
        return "word " * 20_000
    if task.text == "leave":
        request = json.dumps({"url": "http://127.0.0.1:9/"})
        akshi.http.fetch("http://cancel.akshi.internal/", method="PUT", body=request)
    return json.dumps({
        "context": task.context_id,
        "id": task.message_id,
        "metadata": task.metadata,
        "references": task.reference_task_ids,
        "history": [[one.role, one.text[:20]] for one in task.history],
        "files": [[one["mediaType"], len(akshi.files.read(one))] for one in task.files],
    })
"""


class Talker(AgentExecutor):
    """Behaves like TALKER. `cancelled` holds the ids of the tasks that got CancelTask."""

    def __init__(self):
        self.cancelled = []

    async def execute(self, context, event_queue):
        text = context.get_user_input()
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        if text == "message":
            await event_queue.enqueue_event(a2a.Message(message_id="m", parts=[{"text": "plain"}]))
            return
        if context.current_task:  # like many agents, it does not report that it is working again
            await updater.add_artifact([a2a.Part(text="Sunny in ")], artifact_id="a", append=True)
            await updater.add_artifact([a2a.Part(text=text)], artifact_id="a", append=True)
            await updater.complete()
            return
        status = a2a.TaskStatus(state=a2a.TASK_STATE_SUBMITTED)
        task = a2a.Task(id=context.task_id, context_id=context.context_id, status=status)
        await event_queue.enqueue_event(task)
        if text == "weather":
            await updater.add_artifact([a2a.Part(text="One moment. ")], artifact_id="a")
            await updater.requires_input(updater.new_agent_message([a2a.Part(text="Which city?")]))
            return
        if text == "wait":
            await updater.start_work(updater.new_agent_message([a2a.Part(text="Thinking")]))
            await updater.add_artifact([a2a.Part(text="Hm")], artifact_id="a")
            await asyncio.Event().wait()
        said = MessageToDict(context.message)
        about = {"context": context.context_id, "metadata": said.get("metadata")}
        about["references"] = said.get("referenceTaskIds")
        await updater.add_artifact([a2a.Part(text=json.dumps(about))], name="about")
        await updater.add_artifact([a2a.Part(text="more")], name="appendix")
        await updater.complete()

    async def cancel(self, context, event_queue):
        self.cancelled.append(context.task_id)
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


@pytest.fixture(scope="module")
def mesh():
    with world.directory() as parent, python_server(talker := Talker()) as server:
        (source := parent / "talker.py").write_text(TALKER)
        agents = world.agent("python", source) + server_agent("server", server)
        ada = world.node(parent, "ada", agents + world.agent("hidden", "echo"))
        bob = world.node(parent, "bob", "[clients]\nport = 0\n")
        with world.running(ada, bob):
            ada.must("trust", "add", bob.did, "--allow", "a2a:*", "--cap", "http_fetch")
            bob.trust(ada)
            rights = "--allow", "a2a:ada/python", "--allow", "a2a:ada/server", "--cap", "http_fetch"
            added = [bob.must("client", "add", name, *rights, "--json").objects[0] for name in "ab"]
            ada.must("task", "send", "self/python", "compiled?", "--timeout", "5m")
            url, (token, other) = (
                added[0]["mcp_url"].removesuffix("/mcp"),
                (a["token"] for a in added),
            )
            yield SimpleNamespace(
                ada=ada, bob=bob, url=url, token=token, other=other, talker=talker
            )


# --- A2A ------------------------------------------------------------------------------------------


def send(mesh, agent, text, *, token=None, streaming=False, **fields):
    """Return the events that A2A's client gets for one message."""

    async def use():
        sent = message(text)
        sent.message.MergeFrom(a2a.Message(**fields))
        async with signed_in(token or mesh.token) as http:
            asked = await client(http, f"{mesh.url}/a2a/ada/{agent}", streaming=streaming)
            return [event async for event in asked.send_message(sent)]

    return asyncio.run(use())


def about(mesh, agent, **fields):
    (event,) = send(mesh, agent, "about", **fields)
    assert event.task.artifacts, event
    return json.loads(event.task.artifacts[0].parts[0].text)


def text_in(events):
    """Return the text of the artifact that these updates build."""
    text = ""
    for update in (event.artifact_update for event in events if event.HasField("artifact_update")):
        text = text * update.append + "".join(part.text for part in update.artifact.parts)
    return text


@pytest.mark.parametrize("agent", AGENTS)
def test_a2a_client_completes_dialogue(mesh, agent):
    (asked,) = send(mesh, agent, "weather")
    assert asked.task.status.state == a2a.TASK_STATE_INPUT_REQUIRED, asked
    assert asked.task.status.message.parts[0].text == "Which city?"
    with pytest.raises(Exception, match="not found among the tasks"):
        send(mesh, agent, "Rome", task_id=asked.task.id, token=mesh.other)
    (ended,) = send(mesh, agent, "Paris", task_id=asked.task.id)
    assert (ended.task.id, ended.task.artifacts[0].parts[0].text) == (asked.task.id, ANSWER)


@pytest.mark.parametrize("agent", AGENTS)
def test_stream_ends_at_question_and_reply_stream_ends_with_result(mesh, agent):
    first, *_, last = send(mesh, agent, "weather", streaming=True)
    assert last.status_update.status.state == a2a.TASK_STATE_INPUT_REQUIRED
    assert last.status_update.status.message.parts[0].text == "Which city?"
    events = send(mesh, agent, "Paris", streaming=True, task_id=first.task.id)
    assert text_in(events) == ANSWER
    assert events[-2].artifact_update.last_chunk
    assert (text_in(events[-2:]), events[-2].artifact_update.append) == (ANSWER, False)
    assert events[-1].status_update.status.state == a2a.TASK_STATE_COMPLETED


@pytest.mark.skipif(not stock.HAS_0_3, reason="make a2a-0.3")
def test_a2a_0_3_client_completes_dialogue(mesh):
    program = Path(__file__).parent / "a2a" / "v0_3" / "dialogue.py"
    urls = [f"{mesh.url}/a2a/ada/{agent}" for agent in AGENTS]
    command = [stock.PYTHON_0_3, program, mesh.token, *urls]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [["input-required", "Which city?", "completed", ANSWER]] * 4


@pytest.mark.parametrize("agent", AGENTS)
def test_progress_and_text_arrive_while_the_agent_works_and_a_cancel_ends_it(mesh, agent):
    async def use():
        async with signed_in(mesh.token) as http:
            asked = await client(http, f"{mesh.url}/a2a/ada/{agent}")
            events, seen = asked.send_message(message("wait")), []
            while text_in(seen) != "Hm" or "Thinking" not in str(seen):
                seen.append(await anext(events))
            await asked.cancel_task(a2a.CancelTaskRequest(id=seen[0].task.id))
            return [event async for event in events][-1]

    before = len(mesh.talker.cancelled)
    assert asyncio.run(use()).status_update.status.state == a2a.TASK_STATE_CANCELED
    if agent == "server":
        world.wait_until(lambda: len(mesh.talker.cancelled) > before, "CancelTask at the server")


def test_cancel_of_input_required_task_returns_canceled_state(mesh):
    first, *_ = send(mesh, "python", "weather", streaming=True)
    headers = {"authorization": f"Bearer {mesh.token}", "a2a-version": "1.0"}
    url = f"{mesh.url}/a2a/ada/python/tasks/{first.task.id}:cancel"
    ended = httpx.post(url, json={}, headers=headers, timeout=60).json()
    assert ended["status"]["state"] == "TASK_STATE_CANCELED"


@pytest.mark.parametrize("said", [["forgetful"], ["weather", "Paris"]])
def test_conversation_with_generated_id_includes_first_turn(mesh, said):
    (event,) = send(mesh, "python", said[0])
    if said[1:]:
        (event,) = send(mesh, "python", said[1], task_id=event.task.id)
    history = about(mesh, "python", context_id=event.task.context_id)["history"]
    assert [text for _, text in history[::2]] == said
    assert len(history) == 2 * len(said)


def test_an_agent_gets_the_ids_and_the_metadata_of_a_message(mesh):
    fields = {"metadata": {"tone": "dry"}, "reference_task_ids": ["t-1"], "context_id": "c"}
    python, server = (about(mesh, agent, message_id="m-1", **fields) for agent in AGENTS)
    assert (python["id"], python["context"]) == ("m-1", "c")
    for seen in (python, server):
        assert (seen["metadata"], seen["references"]) == ({"tone": "dry"}, ["t-1"])
    assert about(mesh, "python", context_id="c")["history"][0] == ["user", "about"]


def test_server_gets_separate_context_per_caller_and_context(mesh):
    asked = [("1", mesh.token), ("1", mesh.token), ("2", mesh.token), ("1", mesh.other)]
    seen = [
        about(mesh, "server", context_id=context_id, token=token)["context"]
        for context_id, token in asked
    ]
    assert (seen[0], len(set(seen))) == (seen[1], 3)


def test_server_artifact_names_and_plain_messages_are_preserved(mesh):
    (event,) = send(mesh, "server", "about")
    assert [artifact.name for artifact in event.task.artifacts] == ["about", "appendix"]
    assert MessageToDict(event.task.artifacts[1])["parts"] == [{"text": "more"}]
    assert send(mesh, "server", "message")[0].message.parts[0].text == "plain"


def test_only_url_agent_can_register_cancel_hook(mesh):
    assert "not-allowed: only an agent with a url" in mesh.ada.ask("self/python", "leave")["why"]


# --- MCP ------------------------------------------------------------------------------------------


@asynccontextmanager
async def assistant(mesh, mode):
    headers = {"authorization": f"Bearer {mesh.token}"}
    async with httpx2.AsyncClient(headers=headers, timeout=60) as http:
        transport = streamable_http_client(f"{mesh.url}/mcp", http_client=http)
        async with Client(transport, mode=mode) as connected:
            yield connected


@pytest.mark.parametrize("mode", ["legacy", "2026-07-28"])
def test_mcp_client_replies_to_question_and_gets_text_as_progress(mesh, mode):
    steps = []

    async def note(_progress, _total, text):
        steps.append(text)

    async def use():
        async with assistant(mesh, mode) as mcp:
            given = {"agent": "ada/python", "text": "weather", "conversation": mode}
            asked = await mcp.call_tool("ask_agent", given, progress_callback=note)
            question = json.loads(asked.content[0].text)
            assert (asked.is_error, question["question"]) == (False, "Which city?")
            reply = {"task": question["task"], "text": "Paris"}
            ended = await mcp.call_tool("reply_to_agent", reply, progress_callback=note)
            assert ended.content[0].text == ANSWER
            assert (await mcp.call_tool("reply_to_agent", reply)).is_error
            later = await mcp.call_tool("ask_agent", given | {"text": "about"})
            assert ["user", "Paris"] in json.loads(later.content[0].text)["history"]

    asyncio.run(use())
    assert "".join(step for step in steps if step not in {"submitted", "working"}) == ANSWER[:-5]


# --- replies that name their question -------------------------------------------------------------


def test_mcp_reply_to_an_earlier_question_is_refused(mesh):
    async def use():
        async with assistant(mesh, "legacy") as mcp:

            async def reply(asked, text):
                shown = json.loads(asked.content[0].text)
                ids = {key: shown[key] for key in shown.keys() & {"task", "question_id"}}
                return await mcp.call_tool("reply_to_agent", ids | {"text": text})

            first = await mcp.call_tool("ask_agent", {"agent": "ada/python", "text": "tidy"})
            second = await reply(first, "yes")
            assert "another question" in (await reply(first, "yes")).content[0].text
            assert (await reply(second, "no")).content[0].text == "yes no"

    asyncio.run(use())


def test_a2a_reply_to_an_earlier_question_is_refused(mesh):
    def reply(task, text):
        metadata = {"akshi.questionId": task.status.message.message_id}
        return send(mesh, "python", text, task_id=task.id, metadata=metadata)[-1].task

    first = send(mesh, "python", "tidy")[-1].task
    second = reply(first, "yes")
    with pytest.raises(A2AError, match="another question"):
        reply(first, "sure")
    assert reply(second, "no").artifacts[0].parts[0].text == "yes no"


def test_printed_command_answers_only_its_question(mesh):
    asked = mesh.bob.type("task", "send", "ada/python", "tidy", "--timeout", "5m")
    command = asked.err.split("akshi-node ")[-1].replace("TEXT", "yes").split()
    assert mesh.bob.type(*command, "--timeout", "5m").out == "Delete?\n"
    late = mesh.bob.type(*command)
    assert (late.out, late.code, "another question" in late.err) == ("", 3, True)
    plain = mesh.bob.must(*command[:3], "no", "--timeout", "5m")
    assert (plain.out, "Delete?" in plain.err) == ("yes no\n", True)


def test_python_reply_to_an_earlier_question_is_refused(mesh):
    node = mesh.bob.process.client
    with pytest.raises(InputRequired) as first:
        node.ask("ada/python", "tidy")
    task_id = first.value.task["id"]
    with pytest.raises(InputRequired) as second:
        node.reply(task_id, "yes")
    with pytest.raises(ControlError, match="another question"):
        node.reply(task_id, "yes", question_id=first.value.question_id)
    assert node.reply(task_id, "no", question_id=second.value.question_id) == "yes no"


# --- chat programs --------------------------------------------------------------------------------


@pytest.fixture
def program(mesh):
    with openai.OpenAI(base_url=f"{mesh.url}/v1", api_key=mesh.token, max_retries=0) as one:
        yield one


def transcript(*texts):
    return [
        {"role": ("user", "assistant")[at % 2], "content": text} for at, text in enumerate(texts)
    ]


def said(program, agent, *texts):
    answer = program.chat.completions.create(model=f"ada/{agent}", messages=transcript(*texts))
    return answer.choices[0].message.content


def streamed(program, *texts):
    with program.chat.completions.create(
        model="ada/python", messages=transcript(*texts), stream=True
    ) as chunks:
        yield from filter(None, (chunk.choices[0].delta.content for chunk in chunks))


def test_models_list_shows_only_permitted_agents(program):
    assert [model.id for model in program.models.list()] == ["ada/python", "ada/server"]
    assert program.models.retrieve("ada/python").id == "ada/python"
    for agent in ("hidden", "nobody"):
        with pytest.raises(openai.NotFoundError, match=f"no model 'ada/{agent}'"):
            said(program, agent, "hello")


@pytest.mark.parametrize("agent", AGENTS)
def test_agent_question_ends_turn_and_next_turn_replies(program, agent):
    assert said(program, agent, "weather") == "Which city?"
    assert said(program, agent, "weather", "Which city?", "Paris") == ANSWER


def test_a_chat_streams_each_word_once(program):
    asked = list(streamed(program, "weather"))
    assert asked == ["One moment. ", "Which city?"]
    assert list(streamed(program, "weather", "".join(asked), "Paris")) == ["Sunny in ", "Paris"]


def test_markdown_images_are_defanged_unless_token_allows_them(mesh):
    rights = "--allow", "a2a:ada/python", "--images", "--json"
    trusting = mesh.bob.must("client", "add", "trusting", *rights).objects[0]["token"]
    asked = {"model": "ada/python", "messages": [{"role": "user", "content": "image"}]}

    def answers(token):
        with openai.OpenAI(base_url=f"{mesh.url}/v1", api_key=token) as stock_client:
            create = stock_client.chat.completions.create
            pieces = [chunk.choices[0].delta.content for chunk in create(**asked, stream=True)]
            return {"".join(filter(None, pieces)), create(**asked).choices[0].message.content}

    whole = "![a](http://a.example) Look![b](http://b.example) ![c](http://c.example)"
    assert answers(trusting) == {whole}
    assert answers(mesh.token) == {whole.replace("![", "! [")}


def test_chat_continues_only_with_same_history_and_client(mesh, program):
    def context(asking, *texts):
        return json.loads(said(asking, "python", *texts))["context"]

    answer = said(program, "python", "hello")
    first = json.loads(answer)["context"]
    assert context(program, "hello", "another answer", "more") != first
    assert context(program, "hello", "a", "b", answer, "more") != first
    assert context(program.with_options(api_key=mesh.other), "hello", answer, "more") != first
    assert context(program, "hello", answer, "more") == first


OLD = ["one", "1", "two", "2", "three", "3"]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (["<context>notes</context> book 3"], ["book 3"]),
        (["book 4"], ["<context>notes</context> book 4"]),
        ([*OLD, "book 2"], [*OLD[2:], "book 2"]),
        ([*OLD, "<context>notes</context> book 5"], ["book 5"]),
        (["hi", "A long text. " * 9, "book 8"], ["hi", "A long …", "book 8"]),
        (["hi", "<think>a</think>Hello", "<c/> book 9"], ["hi", "Hello", "book 9"]),
        ([*OLD, "book 10"], ["two", "II", "three", "III", "book 10"]),
    ],
)
def test_reply_matches_question_despite_changed_history(program, first, second):
    assert said(program, "python", *first) == "Which city?"
    assert said(program, "python", *second, "Which city?", "Porto") == f"Porto for {first[-1]}"


def test_reply_matches_question_after_many_other_requests(program):
    for number in range(102):
        said(program, "python", "forgetful" if number else "book 6")
    assert said(program, "python", "book 6", "Which city?", "Porto") == "Porto for book 6"


def test_chats_waiting_on_same_question_stay_separate(mesh, program):
    chats = {"Ann": "<a/> book 7", "Bob": "<b/> book 7", "Cy": "book 70"}
    for name, text in chats.items():
        said(program, "python", "hi", "Hello", f"I am {name}", f"Hello {name}", text)

    def replied(asking, name, text):
        return said(asking, "python", f"I am {name}", f"Hello {name}", text, "Which city?", "Porto")

    other = program.with_options(api_key=mesh.other)
    for asking, name in ((other, "Ann"), (program, "Di"), (program, "Cy")):
        assert "history" in json.loads(replied(asking, name, "book 7"))
    whole = "hi", "Hello", "I am Di", "Hello Di", "book 7", "Which city?", "Porto"
    assert "history" in json.loads(said(program, "python", *whole))
    for name, text in chats.items():
        assert replied(program, name, text.split("> ")[-1]) == f"Porto for {text}"


@pytest.mark.parametrize("size", [9, 90_000])
@pytest.mark.parametrize("path", ["chat/completions", "responses", "messages"])
def test_a_document_reaches_the_agent_and_the_chat_goes_on(mesh, path, size):
    data = base64.b64encode(bytes(size)).decode()
    file = {"filename": "a.pdf", "file_data": f"data:application/pdf;base64,{data}"}
    source = {"type": "base64", "media_type": "application/pdf", "data": data}
    part = {
        "chat/completions": {"type": "file", "file": file},
        "responses": {"type": "input_file", **file},
        "messages": {"type": "document", "source": source},
    }[path]

    def answer(*messages):
        body = {"model": "ada/python", "input" if path == "responses" else "messages": messages}
        headers = {"authorization": f"Bearer {mesh.token}"}
        reply = httpx.post(f"{mesh.url}/v1/{path}", json=body, headers=headers, timeout=60)
        assert reply.status_code == 200, reply.text
        return reply.text.replace("\\", "")

    assert f'"files": [["application/pdf", {size}]]' in answer(*transcript([part]))
    later = transcript([part, {"type": "hologram"}], "fine", "hello")
    assert '"system": "Be brief."' in answer(*later, {"role": "system", "content": "Be brief."})


def test_earlier_messages_are_history_and_images_are_files(program):
    urls = [f"data:image/png;base64,{base64.b64encode(bytes(n)).decode()}" for n in (9, 900_000)]
    content = [{"type": "image_url", "image_url": {"url": url}} for url in urls]
    messages = [{"role": "system", "content": "Be brief."}, *transcript("one", "two", content)]
    answer = program.chat.completions.create(model="ada/python", messages=messages)
    seen = json.loads(answer.choices[0].message.content)
    assert seen["history"] == [["user", "one"], ["agent", "two"]]
    assert seen["files"] == [["image/png", 9], ["image/png", 900_000]]
    assert seen["metadata"] == {"system": "Be brief."}


def test_long_text_passes_in_both_directions(program):
    assert said(program, "python", "long") == "word " * 20_000
    assert json.loads(said(program, "python", *["ä" * 70_000] * 5))["history"]


def test_failed_task_returns_non_retryable_status(program):
    with pytest.raises(openai.APIStatusError, match="as you wish") as failure:
        said(program, "python", "fail")
    assert failure.value.status_code == 424


@pytest.mark.parametrize(
    "wrong",
    [
        {"messages": []},
        {"messages": transcript("a", "b")},
        {"messages": [{"role": ["user"], "content": "a"}]},
        {"messages": transcript([{"type": "file", "file": {"file_id": "file-1"}}])},
        {"response_format": {"type": "json_object"}},
        {"messages": transcript([{"type": "image_url", "image_url": {"url": "data:a;base64,?"}}])},
    ],
)
def test_request_unsupported_by_agents_gets_400(mesh, wrong):
    body = {"model": "ada/python", "messages": transcript("a")} | wrong
    headers = {"authorization": f"Bearer {mesh.token}"}
    reply = httpx.post(f"{mesh.url}/v1/chat/completions", json=body, headers=headers, timeout=60)
    assert reply.status_code == 400, reply.text


def test_closing_stream_cancels_task(mesh, program):
    pieces = streamed(program, "wait")
    assert next(pieces) == "Hm"
    call = mesh.bob.process.client.call
    (task,) = call(operations.list_, limit=1)
    pieces.close()
    assert call(operations.wait, task["id"], wait_s=world.WAIT_S)["state"] == "TASK_STATE_CANCELED"


def test_responses_and_messages_apis_reach_agent(mesh, program):
    with program.responses.stream(model="ada/python", input="weather") as stream:
        asked = stream.get_final_response().output_text
    with anthropic.Anthropic(base_url=mesh.url, api_key=mesh.token) as other:
        messages = transcript("weather", asked, "Paris")
        answer = other.messages.create(model="ada/python", max_tokens=99, messages=messages)
    assert answer.content[0].text == ANSWER


def test_cancel_reaches_waiting_server_after_node_restart(mesh):
    (asked,) = send(mesh, "server", "weather")
    before = len(mesh.talker.cancelled)
    mesh.ada.process.kill()
    mesh.ada.start()
    mesh.bob.trust(mesh.ada)  # at its new port
    mesh.bob.must("task", "cancel", asked.task.id)
    world.wait_until(lambda: len(mesh.talker.cancelled) > before, "CancelTask at the server")
    assert f"task {asked.task.id[:8]} at" in mesh.ada.must("audit", "tail", "--agent", "server").out
