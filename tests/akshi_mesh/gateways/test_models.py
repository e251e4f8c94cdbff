"""The official OpenAI and Anthropic clients use a node's models, within their tokens' scope."""

import base64
import json
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from typing import Any
from unittest.mock import patch

import openai
import pytest
from openai import OpenAI
from pydantic import BaseModel

from tests.akshi_mesh.gateways.served_models import Provider, Served, route
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("processes")

KEY = "sk-0123456789abcdefghijklmnop"


def vectors(texts: list[str]) -> Any:
    """Return a response whose embeddings encode each input's length, in reverse order."""
    data = [
        {"index": index, "embedding": base64.b64encode(struct.pack("<2f", len(text), 1)).decode()}
        for index, text in enumerate(texts)
    ]
    return {"data": data[::-1], "usage": {"prompt_tokens": 1_000, "total_tokens": 1_000}}


@contextmanager
def serving(provider: Provider) -> Iterator[None]:
    class Handler(QuietHandler):
        def do_POST(self) -> None:
            body = self.read_json()
            provider.asked.append(body)
            if self.path.endswith("/embeddings"):
                self.send_response(200)
                self.end_headers()
                self.wfile.write(json.dumps(vectors(body["input"]), indent=2).encode())
                return
            if body["messages"][-1]["content"] == "wait":
                self.rfile.read(1)  # until the node disconnects
                provider.gone.set()
                return
            self.send_response(200)
            self.end_headers()
            for event in provider.events(body, self.headers.get("authorization", "")):
                self.wfile.write(b"data: " + json.dumps(event).encode() + b"\n\n")
            self.wfile.write(b"data: [DONE]\n\n")

    with LoopbackServer(Handler) as server:
        provider.url = f"{server.url}/v1"
        yield


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    provider = Provider()
    with serving(provider), world.directory() as parent, patch.dict("os.environ", MODEL_KEY=KEY):
        priced = 'price_in = "100.00USD"\nprice_out = "100.00USD"\nmax_tokens = 2000'
        config = route("small", provider.url) + route("big", provider.url, priced)
        config += "\n" + world.agent("echo", "echo")
        node = world.node(parent, "ada", "[clients]\nport = 0\n" + config)
        with world.running(node), ExitStack() as ending:
            yield Served(node, provider, ending)


def ask(client: OpenAI, model: str, text: str, **more: Any) -> Any:
    return client.chat.completions.create(
        model=model, messages=[{"role": "user", "content": text}], **more
    )


def test_openai_client_gets_completion_without_provider_key(served: Served) -> None:
    client = served.client("editor", "inference:small")
    assert [model.id for model in client.models.list()] == ["small"]
    said = ask(client, "small", "why", temperature=0.5, max_tokens=9, top_p=0.9, seed=1)
    assert said.choices[0].message.content == "why? My key is Bearer [redacted]."
    assert (said.model, said.choices[0].finish_reason) == ("small", "stop")
    assert said.usage.total_tokens == 1_500
    sent = served.provider.asked[-1]
    assert (sent["model"], sent["max_tokens"], sent["temperature"]) == ("model-7b", 9, 0.5)
    parts = list(ask(client, "small", "why", stream=True, stream_options={"include_usage": True}))
    text = "".join(part.choices[0].delta.content or "" for part in parts if part.choices)
    assert text == "why? My key is Bearer [redacted]."
    assert parts[-1].usage.total_tokens == 1_500
    assert served.audit("editor") == [("allowed", ""), ("done", "")] * 2


def test_title_requests_from_chat_client_go_to_titles_model(served: Served) -> None:
    title = "### Task:\nName this chat.\n<chat_history>\nUSER: buy milk\n</chat_history>"
    with_documents = "### Task:\nUse these.\n<context>\nnotes\n</context>\nbuy milk"
    client = served.client("webui", "a2a:echo", "titles:small")

    def answer(asking: OpenAI, text: str) -> str:
        return ask(asking, "self/echo", text).choices[0].message.content

    assert answer(client, title).startswith(f"{title}? My key")
    assert answer(client, with_documents) == with_documents
    assert answer(served.client("plain", "a2a:echo"), title) == title
    assert len(served.node.must("task", "list", "--json").objects) == 2
    with pytest.raises(openai.APIStatusError):
        ask(client, "big", title)
    for wrong in (["titles:*"], ["titles:small", "--allow", "titles:big"]):
        assert served.node.type("client", "add", "wrong", "--allow", *wrong).code == 2


class Weather(BaseModel):
    city: str
    is_rainy: bool


TOOL: Any = {
    "type": "function",
    "function": {
        "name": "weather",
        "parameters": {"type": "object", "properties": {"city": {"type": "string"}}},
    },
}


@pytest.mark.parametrize("is_streamed", [False, True])
def test_tools_and_structured_output_work_with_openai_client(
    served: Served, is_streamed: bool
) -> None:
    chat = served.client("tools", "inference:*").chat.completions
    messages: list[Any] = [{"role": "user", "content": "is it raining"}]
    if is_streamed:
        with chat.stream(model="small", messages=messages, tools=[TOOL]) as stream:
            said = stream.get_final_completion().choices[0]
    else:
        said = chat.create(model="small", messages=messages, tools=[TOOL]).choices[0]
    assert said.finish_reason == "tool_calls"
    (call,) = said.message.tool_calls or ()
    assert json.loads(call.function.arguments) == {"city": "Ulm"}  # type: ignore[union-attr]
    messages += [
        said.message.model_dump(exclude_none=True, include={"role", "content", "tool_calls"}),
        {"role": "tool", "tool_call_id": call.id, "content": ""},  # the tool printed nothing
    ]
    assert chat.create(model="small", messages=messages, tools=[TOOL]).choices[0].message.content
    parsed = chat.parse(model="small", messages=messages[:1], response_format=Weather)
    assert parsed.choices[0].message.parsed == Weather(city="Ulm", is_rainy=True)
    schema = served.provider.asked[-1]["response_format"]["json_schema"]["schema"]
    assert schema["properties"].keys() == {"city", "is_rainy"}


def test_the_text_of_a_stream_arrives_while_the_model_writes(served: Served) -> None:
    """The stream lags slightly, because the rest of a key could follow its start."""
    served.provider.goes_on.clear()
    text = ""
    for part in ask(served.client("reader", "inference:small"), "small", "slowly", stream=True):
        text += part.choices[0].delta.content or ""
        if text:
            assert served.provider.goes_on.is_set() or "late" not in text
            served.provider.goes_on.set()
    assert text == "early " * 500 + "late Bearer [redacted]"


def test_responses_api_returns_redacted_text(served: Served) -> None:
    client = served.client("newer", "inference:small")
    answer = client.responses.create(model="small", input="why")
    assert answer.output_text == "why? My key is Bearer [redacted]."


def test_embeddings_are_batched_ordered_and_billed(served: Served) -> None:
    client = served.client("finder", "inference:big", spend="10USD/day")
    texts = ["x" * length for length in range(1, 19)]  # more than fit in one provider request
    found = client.embeddings.create(model="big", input=texts)
    assert [item.embedding for item in found.data] == [[len(text), 1.0] for text in texts]
    assert found.usage.total_tokens == 2_000
    numbers = client.embeddings.create(model="big", input="xyz", encoding_format="float")
    assert numbers.data[0].embedding == [3.0, 1.0]
    assert served.paid("finder") == ["0.10USD"] * 3


def test_embeddings_are_serialized_one_at_a_time(served: Served) -> None:
    """Serializing 2,048 of them in one step would block the event loop for seconds."""
    client = served.client("indexer", "inference:small")
    body = json.dumps({"model": "small", "input": ["x"] * 40})
    head = f"authorization: Bearer {client.api_key}\r\ncontent-length: {len(body)}"
    with socket.create_connection((client.base_url.host, client.base_url.port)) as connected:
        connected.sendall(
            f"POST /v1/embeddings HTTP/1.1\r\nhost: x\r\n{head}\r\n\r\n{body}".encode()
        )
        connected.sendall(b"GET / HTTP/1.0\r\n\r\n")  # makes the node disconnect
        with connected.makefile("rb") as answer:
            assert [line.count(b'"index"') for line in answer].count(1) == 40


def test_anthropic_client_gets_messages_and_tool_calls(served: Served) -> None:
    """It sends its token as an API key, and gets the same responses."""
    import anthropic  # takes seconds, so only the test process that needs it pays

    other = served.client("claude", "inference:small")
    base_url = str(other.base_url).removesuffix("/v1/")
    client = anthropic.Anthropic(api_key=other.api_key, base_url=base_url)
    served.ending.enter_context(client)
    messages: Any = [{"role": "user", "content": "is it raining"}]
    asked: Any = {"model": "small", "max_tokens": 9, "messages": messages}
    said = client.messages.create(**asked, system="be short")
    assert said.content[0].text == "is it raining? My key is Bearer [redacted]."  # type: ignore[union-attr]
    assert (said.stop_reason, said.usage.output_tokens) == ("end_turn", 500)
    tool = {"name": "weather", "description": "Ask.", "input_schema": {"type": "object"}}
    with client.messages.stream(**asked, tools=[tool]) as stream:
        message = stream.get_final_message()
    use = message.content[-1]
    assert (use.type, use.input) == ("tool_use", {"city": "Ulm"})  # type: ignore[union-attr]
    assert message.usage.input_tokens == 1_000
    with pytest.raises(anthropic.NotFoundError, match="no model"):
        client.messages.create(**{**asked, "model": "big"})


def test_client_learns_nothing_about_forbidden_models(served: Served) -> None:
    client = served.client("narrow", "inference:sm*")
    count = len(served.provider.asked)
    told = set()
    for model in ("big", "nothing"):
        with pytest.raises(openai.NotFoundError) as refused:
            ask(client, model, "why")
        told.add(str(refused.value.body).replace(model, "MODEL"))
        with pytest.raises(openai.NotFoundError):
            client.models.retrieve(model)
    assert len(told) == 1
    other = served.client("other", "metrics:read")
    for refused_call in (lambda: ask(other, "small", "why"), other.models.list):
        with pytest.raises(openai.PermissionDeniedError, match="lacks the scope"):
            refused_call()
    stranger = OpenAI(api_key="akshi_wrong", base_url=client.base_url)
    with stranger, pytest.raises(openai.AuthenticationError) as unknown:
        ask(stranger, "small", "why")
    assert unknown.value.response.content == b""
    assert len(served.provider.asked) == count
    assert served.audit("narrow") == [("refused", "not-allowed")] * 2


def test_each_client_spends_its_own_budget(served: Served) -> None:
    """A prompt costs 0.15 USD, and reserves 0.21 USD."""
    rich = served.client("rich", "inference:big", spend="10USD/day")
    poor = served.client("poor", "inference:big", spend="0.30USD/day")
    broke = served.client("broke", "inference:big")
    with pytest.raises(openai.PermissionDeniedError, match="no_budget_configured"):
        ask(broke, "big", "why")
    ask(rich, "big", "why")
    ask(poor, "big", "why")
    count = len(served.provider.asked)
    with pytest.raises(openai.APIStatusError, match="budget_exceeded") as refused:
        ask(poor, "big", "why")
    assert (refused.value.status_code, refused.value.code) == (402, "insufficient_quota")
    assert len(served.provider.asked) == count  # the client did not retry either
    ask(rich, "big", "why")
    assert (served.paid("rich"), served.paid("poor")) == (["0.15USD"] * 2, ["0.15USD"])


def leave_during(served: Served, name: str, model: str, text: str, *, stream: bool = False) -> None:
    """Send a prompt as a new client, and disconnect once the provider has it."""
    client = served.client(name, f"inference:{model}", spend="10USD/day")
    served.provider.gone.clear()
    served.provider.goes_on.clear()
    count = len(served.provider.asked)
    body = {"model": model, "messages": [{"role": "user", "content": text}], "stream": stream}
    headers = {"authorization": f"Bearer {client.api_key}", "content-type": "application/json"}
    with closing(HTTPConnection(client.base_url.host, client.base_url.port)) as connection:
        connection.request("POST", "/v1/chat/completions", json.dumps(body), headers)
        wait_until(lambda: len(served.provider.asked) > count, "prompt")


def test_client_disconnect_aborts_free_request(served: Served) -> None:
    leave_during(served, "hasty", "small", "wait")
    assert served.provider.gone.wait(world.WAIT_S)
    wait_until(lambda: ("unknown", "unknown") in served.audit("hasty"), "end of the request")
    assert served.node.events("api.bug") == []


@pytest.mark.parametrize("stream", [False, True])
def test_paid_response_is_charged_its_usage_after_disconnect(served: Served, stream: bool) -> None:
    name = f"left-{stream}".lower()
    leave_during(served, name, "big", "slowly", stream=stream)
    assert served.audit(name) == [("allowed", "")]  # gives the node time to notice
    served.provider.goes_on.set()
    wait_until(lambda: len(served.audit(name)) > 1, "end of the request")
    assert (served.audit(name)[1], served.paid(name)) == (("done", ""), ["0.15USD"])


@pytest.mark.parametrize("cause", ["token", "switch"])
def test_paid_request_can_still_be_aborted_after_disconnect(served: Served, cause: str) -> None:
    leave_during(served, cause, "big", "wait")
    assert served.audit(cause) == [("allowed", "")]
    served.node.must(*(("client", "remove", cause) if cause == "token" else ("spend", "kill")))
    try:
        assert served.provider.gone.wait(world.WAIT_S)
    finally:
        if cause == "switch":
            served.node.must("spend", "resume")


def test_removing_token_aborts_running_request_with_401(served: Served) -> None:
    client = served.client("gone", "inference:small")
    served.provider.gone.clear()
    count = len(served.provider.asked)
    refused: list[openai.APIStatusError] = []

    def wait() -> None:
        try:
            ask(client, "small", "wait")
        except openai.APIStatusError as error:
            refused.append(error)

    thread = threading.Thread(target=wait)
    thread.start()
    wait_until(lambda: len(served.provider.asked) > count, "prompt")
    served.node.must("client", "remove", "gone")
    thread.join(world.WAIT_S)
    assert refused[0].status_code == 401
    assert served.provider.gone.wait(world.WAIT_S)


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ({"n": 2}, "n: "),
        ({"tools": [TOOL], "tool_choice": "always"}, "tool_choice"),
        ({"messages": []}, "1 to 16384 messages"),
        ({"messages": [{"role": "nobody", "content": "x"}]}, "role"),
        ({"messages": [{"role": "user", "content": "x" * (9 << 20)}]}, "exceeds 9437184 bytes"),
        ({"metadata": [0] * 270_000}, "over 262144 values"),
        (
            {
                "messages": [
                    {
                        "role": "user",
                        "content": [
                            {"type": "image_url", "image_url": {"url": "http://10.0.0.1/"}}
                        ],
                    }
                ]
            },
            "image_url",
        ),
    ],
)
def test_unsupported_feature_is_refused(served: Served, body: Any, why: str) -> None:
    client = served.client("odd", "inference:small")
    count = len(served.provider.asked)
    with pytest.raises(openai.BadRequestError, match=why):
        ask(client, "small", "why", extra_body=body)
    assert len(served.provider.asked) == count


def test_stop_aborts_paid_request_after_disconnect() -> None:
    provider = Provider()
    with serving(provider), world.directory() as parent, patch.dict("os.environ", MODEL_KEY=KEY):
        config = route("big", provider.url, 'price_in = "1.00USD"\nprice_out = "1.00USD"')
        node = world.node(parent, "ada", "[clients]\nport = 0\n" + config)
        with world.running(node), ExitStack() as ending:
            served = Served(node, provider, ending)
            leave_during(served, "hasty", "big", "wait")
            assert served.audit("hasty") == [("allowed", "")]
            node.must("stop")
            assert provider.gone.wait(world.WAIT_S)


LEAVER = """
import json, akshi

def answer(task):
    akshi.task.start("inference.prompt", json.dumps({"model": "big", "prompt": task.text}))
    akshi.inference.prompt("slowly", model="small")
    return "left"
"""


@pytest.fixture(scope="module")
def leaver() -> Iterator[tuple[Served, Provider]]:
    """Yield a node whose agent starts a paid prompt, and ends once the second provider responds."""
    paid = Provider()
    free = Provider()
    with serving(paid), serving(free), world.directory() as parent, ExitStack() as ending:
        ending.enter_context(patch.dict("os.environ", MODEL_KEY=KEY))
        (parent / "leaver.py").write_text(LEAVER)
        priced = 'price_in = "100.00USD"\nprice_out = "100.00USD"\nmax_tokens = 2000\n'
        config = route("small", free.url) + route("big", paid.url, priced)
        config += world.agent("leaver", parent / "leaver.py", capabilities=["inference"])
        config += '[agents.spend]\ndaily = "10USD"\n'
        node = world.node(parent, "ada", config)
        with world.running(node):
            yield Served(node, paid, ending), free


def start_leaver(served: Served, free: Provider, text: str) -> str:
    """Send a task, and return its ID once both providers have their prompts."""
    for provider in (served.provider, free):
        provider.asked.clear()
        provider.gone.clear()
        provider.goes_on.clear()
    task_id = served.node.must("task", "send", "self/leaver", text, "--no-wait", "--json").objects[
        0
    ]["id"]
    wait_until(lambda: served.provider.asked and free.asked, "both prompts")
    return task_id


def last_payment(served: Served) -> tuple[str, str]:
    payment = served.node.must("spend", "payments", "--json").objects[0]
    return payment["amount"], payment["standing"]


def test_response_that_outlasts_its_task_is_charged_its_usage(leaver) -> None:
    served, free = leaver
    task_id = start_leaver(served, free, "slowly")
    free.goes_on.set()
    served.node.must("task", "watch", task_id)
    assert last_payment(served)[1] == "aborted_unknown"
    served.provider.goes_on.set()
    wait_until(lambda: last_payment(served) == ("0.15USD", "committed"), "the real cost")


@pytest.mark.parametrize("cause", ["cancel", "agent", "switch"])
def test_paid_prompt_of_an_agent_can_still_be_aborted(leaver, cause: str) -> None:
    served, free = leaver
    task_id = start_leaver(served, free, "wait")
    stop, undo = {
        "cancel": (("task", "cancel", task_id), ("status",)),
        "agent": (("agents", "stop", "leaver"), ("agents", "start", "leaver")),
        "switch": (("spend", "kill"), ("spend", "resume")),
    }[cause]
    if cause == "switch":
        free.goes_on.set()
        served.node.must("task", "watch", task_id)
    served.node.must(*stop)
    try:
        assert served.provider.gone.wait(world.WAIT_S)
    finally:
        free.goes_on.set()
        served.node.must(*undo)
