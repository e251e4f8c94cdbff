"""Each kind of caller exchanges JSON and large results with the agents of another node."""

import asyncio
import json
import re
import shlex
import subprocess
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from functools import partial
from pathlib import Path

import httpx
import httpx2
import mcp
import pydantic
import pytest
from google.protobuf.json_format import MessageToDict
from mcp.client.streamable_http import streamable_http_client

from akshi_mesh import client
from akshi_mesh.errors import UsageError
from akshi_mesh.features.task import operations as tasks
from sync.storage.database import Database
from tests.akshi_mesh.gateways import stock
from tests.akshi_mesh.gateways.a2a import sdk_client
from tests.akshi_mesh.gateways.partner_agents import PLAIN, QUERY, SALES, TOTAL
from tests.promises import world
from tests.releases.nodes import unpack_home
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

pytestmark = pytest.mark.slow("processes")

MEGABYTE = "0123456789" * 100_000
ROWS = [{"name": "Ås", "number": number} for number in range(4_000)]  # too large for an envelope
ALLOW = ("--allow", "a2a:acme/plain", "--allow", "a2a:acme/sales")


@dataclass
class Query:
    region: str
    year: int


@dataclass
class Period:
    until: date


@dataclass
class Mesh:
    """Two nodes, and a token of `shop` with the URLs that `client add` printed."""

    acme: world.Node
    shop: world.Node
    token: str
    plain: str
    sales: str

    @property
    def url(self):
        return self.plain.partition("/a2a/")[0]

    def connect(self, token=None):
        return client.connect(self.url, token=token or self.token)

    def source(self, name):
        return str(self.acme.home.parent / f"{name}.py")


@pytest.fixture(scope="module")
def mesh():
    with world.directory() as parent:
        (parent / "sales.py").write_text(SALES)
        (parent / "plain.py").write_text(PLAIN)
        (books := parent / "books").mkdir()
        (books / "total.txt").write_text("42")
        config = world.agent("sales", parent / "sales.py") + world.agent(
            "plain", parent / "plain.py", capabilities=["filesystem"], files=[str(books)]
        )
        acme = world.node(parent, "acme", config)
        shop = world.node(parent, "shop", "[clients]\nport = 0\n")
        with world.running(acme, shop):
            acme.trust(shop, "a2a:*", address=False)
            shop.trust(acme)
            shop.must("task", "send", "acme/plain", "compiled?", "--timeout", "5m")
            added = shop.must("client", "add", "app", *ALLOW)
            yield Mesh(acme, shop, added.out.strip(), *re.findall(r"A2A: (\S+)", added.err))


# --- the Python clients ---------------------------------------------------------------------------


def test_request_converts_dataclasses_and_ignores_unknown_keys(mesh):
    with mesh.connect() as node:
        assert node.request("acme/sales", Query("north", 2026)) == TOTAL
        assert node.request("acme/sales", QUERY, returns=Period) == Period(date(2026, 12, 31))
        periods = [Period(date(2026, 1, 2))]
        assert node.request("acme/plain", periods, returns=list[Period]) == periods


async def test_async_request_converts_pydantic_models(mesh):
    query = pydantic.create_model("Query", region=str, year=int)
    period = pydantic.create_model("Period", until=date)
    async with mesh.connect() as node:
        result = await node.request("acme/sales", query(**QUERY), returns=period)
    assert result == period(until=date(2026, 12, 31))


def test_request_round_trips_json_of_any_kind_and_size(mesh):
    near_limits = ["ä" * (size // 2) for size in (48 << 10, (58 << 10) - 20, 58 << 10)]
    with mesh.connect() as node:
        for value in (None, False, 0, 1.5, "", [], {}, {"text": "a"}, ROWS, *near_limits):
            assert node.request("acme/plain", value) == value


def test_request_answers_questions_and_reads_text_as_json(mesh):
    with mesh.connect() as node:
        request = partial(node.request, "acme/plain", None, metadata={"do": "echo"})
        assert request(on_question=lambda _: "[1]") == [1]
        with pytest.raises(client.InvalidResult):
            request(on_question=lambda _: "words")


@pytest.mark.parametrize(
    ("text", "parts", "arrived"),
    [
        ("words", [{"data": 1}], [{"data": 1}, {"text": "words"}]),
        ("words", [{"text": "own"}], [{"text": "own"}]),
        ("", [{"data": 1}], [{"data": 1}]),
    ],
)
def test_text_follows_parts_that_have_no_text(mesh, text, parts, arrived):
    with mesh.connect() as node:
        call = partial(node.call, wait_s=world.WAIT_S)
        assert client.parts_of(call(tasks.send, "acme/plain", text, parts=parts)) == arrived
        asking = call(tasks.send, "acme/plain", "echo")
        assert client.parts_of(call(tasks.reply, asking["id"], text, parts=parts)) == arrived


def test_request_with_same_id_returns_same_task(mesh):
    with mesh.connect() as node:
        for _ in range(2):
            assert node.request("acme/plain", ROWS, message_id="once") == ROWS
        with pytest.raises(client.ControlError):
            node.request("acme/plain", 1, message_id="once")


def test_bad_input_raises_its_own_error_without_traceback(mesh):
    with mesh.connect() as node, pytest.raises(client.InvalidInput, match="year: ") as raised:
        node.request("acme/sales", QUERY | {"year": "2026"})
    assert isinstance(raised.value, client.NotCompleted)
    assert "Traceback" not in json.dumps(raised.value.task)


def test_result_of_wrong_type_names_field_and_keeps_task(mesh):
    with mesh.connect() as node, pytest.raises(client.InvalidResult, match="until") as raised:
        node.request("acme/plain", {"until": 3}, returns=Period)
    assert client.parts_of(raised.value.task) == [{"data": {"until": 3}}]


def test_request_checks_its_arguments_before_connecting(tmp_path):
    node = client.Client(tmp_path / "no.sock", token="unused")
    for data, returns in ((object(), None), (float("nan"), None), (1, complex)):
        with pytest.raises(TypeError):
            node.request("self/any", data, returns=returns)
    with pytest.raises(UsageError, match="32 MiB"):
        node.request("self/any", "x" * (32 << 20))


def test_ask_reply_and_stream_return_json_for_answer_without_text(mesh):
    with mesh.connect() as node:
        assert node.ask("acme/plain", "rows 2") == '{"rows": [0, 1]}'
        assert list(node.stream("acme/plain", "rows 2")) == ['{"rows": [0, 1]}']
        assert len(json.loads(node.ask("acme/plain", "rows 20000"))["rows"]) == 20_000
        with pytest.raises(client.InputRequired) as asked:
            node.ask("acme/plain", "ask")
        assert node.reply(asked.value.task["id"], "Ås") == '{"reply": "Ås"}'
        assert node.ask("acme/plain", "both") == "words"
    task = mesh.shop.ask("acme/plain", "rows 2")
    assert task["text"] == mesh.shop.process.client.text_of(task) == ""


# --- commands -------------------------------------------------------------------------------------


def test_task_send_needs_text_or_data(mesh):
    sent = mesh.shop.must("task", "send", "acme/sales", "--data", json.dumps(QUERY))
    assert json.loads(sent.out) == TOTAL
    empty = mesh.shop.type("task", "send", "acme/sales")
    assert (empty.code, "--data" in empty.err) == (2, True)


def test_task_send_keeps_data_inline_if_it_fits_an_envelope(mesh):
    """A compiled agent of an earlier release may not read blobs."""
    for value in ("ä" * 26_000, "a" * 52_000):
        sent = mesh.shop.must("task", "send", "acme/plain", "rows 1", "--data", f'"{value}"')
        assert json.loads(sent.out) == {"rows": [0]}
    with closing(Database.read_only(str(mesh.shop.process.home.database_path))) as database:
        assert not database.rows("SELECT size FROM blobs WHERE size = 52002")


def test_task_reply_needs_no_text_with_data(mesh):
    task = mesh.shop.ask("acme/plain", "echo")
    assert mesh.shop.must("task", "reply", task["id"], "--data", "[1]").out == "[1]\n"


def test_task_send_uploads_and_prints_large_data(mesh):
    rows = json.dumps(ROWS).encode()
    sent = mesh.shop.type("task", "send", "acme/plain", "--data", "-", stdin=rows)
    assert (sent.code, json.loads(sent.out)) == (0, ROWS)


@pytest.mark.parametrize("mode", [(), ("--plain", "--name", "here")])
@pytest.mark.usefixtures("guest")  # --plain replaces the SDK's host in this process
def test_agents_dev_sends_and_prints_data(mesh, mode):
    dev = ("agents", "dev", mesh.source("sales"), "--once", *mode)
    assert json.dumps(TOTAL) in mesh.acme.must(*dev, "--data", json.dumps(QUERY)).out
    assert json.dumps(TOTAL) in mesh.acme.must(*dev, json.dumps(QUERY)).out


def test_agents_dev_sends_no_default_text_with_data(mesh):
    dev = ("agents", "dev", mesh.source("plain"), "--once", "--data", "[7]")
    assert mesh.acme.must(*dev).out.endswith("| [7]\n")


# --- other people's clients -----------------------------------------------------------------------


def first_part(url, token, content, **config):
    """Send text or data with the official Python client, and return the answer's first part."""
    request = sdk_client.message(content if isinstance(content, str) else "")
    if isinstance(content, dict):
        request.message.parts[0].data.struct_value.update(content)

    async def send():
        async with sdk_client.signed_in(token) as http:
            agent = await sdk_client.client(http, url, **config)
            return [event async for event in agent.send_message(request)]

    events = asyncio.run(send())
    artifacts = events[0].task.artifacts or [events[-2].artifact_update.artifact]
    return artifacts[0].parts[0]


def test_python_a2a_client_calls_typed_agent(mesh):
    assert MessageToDict(first_part(mesh.sales, mesh.token, QUERY).data) == TOTAL


@pytest.mark.parametrize("binding", sdk_client.BINDINGS)
@pytest.mark.parametrize("streaming", [False, True])
def test_python_a2a_client_receives_megabyte_of_text(mesh, binding, streaming):
    config = {"supported_protocol_bindings": [binding], "use_client_preference": True}
    part = first_part(mesh.plain, mesh.token, "text 1000000", streaming=streaming, **config)
    assert part.text == MEGABYTE


@pytest.mark.skipif(not stock.IS_THERE, reason="needs `make clients`")
def test_javascript_a2a_client_calls_typed_agent_and_receives_megabyte(mesh):
    calls = json.dumps([[mesh.sales, QUERY], [mesh.plain, "text 1000000"]])
    printed = subprocess.check_output(
        ["node", "--input-type=module", "-", mesh.token, calls],
        input=(Path(stock.__file__).parent / "js" / "call.mjs").read_bytes(),
        cwd=stock.FOLDER,
        timeout=2 * world.WAIT_S,
    )
    assert list(map(json.loads, printed.splitlines())) == [TOTAL, TOTAL, MEGABYTE, MEGABYTE]


def test_replacement_token_keeps_links_until_told_otherwise(mesh):
    def image(*options):
        token = mesh.shop.must("client", "add", "old", *ALLOW, *options).out.strip()
        return first_part(mesh.plain, token, "image 80000")

    assert image("--links").url
    assert image().url
    inline = image("--no-links")
    assert (inline.raw, inline.media_type, inline.filename) == (bytes(80_000), "image/png", "a.png")
    assert image().raw


def test_stopped_node_remembers_inline_parts():
    with world.directory() as parent:
        with world.running(node := world.node(parent, "ada", "[clients]\nport = 0\n")):
            node.must("client", "add", "app", "--allow", "a2a:*")
        assert not node.must("client", "list", "--json").objects[0]["links"]


def test_token_of_release_0_8_keeps_links():
    with world.directory() as parent:
        unpack_home("68c61b45", parent, "programs.tar.xz", below="home")
        listed = world.typed(parent / "home", "client", "list", "--json").objects
    assert {info["links"] for info in listed} == {True}


def test_printed_url_ends_with_slash_and_paths_can_still_be_appended(mesh):
    listed = next(
        info for info in mesh.shop.must("client", "list", "--json").objects if info["name"] == "app"
    )
    assert mesh.plain == listed["base_urls"][0] == listed["urls"][0] + "/"
    headers = {"authorization": f"Bearer {mesh.token}", "a2a-version": "1.0"}
    for path in ("/.well-known/agent-card.json", "/tasks"):
        assert httpx.get(mesh.plain + path, headers=headers, timeout=world.WAIT_S).is_success


def with_mcp(mesh, use):
    async def run():
        headers = {"authorization": f"Bearer {mesh.token}"}
        async with (
            httpx2.AsyncClient(headers=headers, timeout=world.WAIT_S) as http,
            mcp.Client(streamable_http_client(f"{mesh.url}/mcp", http_client=http)) as session,
        ):
            return await use(session)

    return asyncio.run(run())


def test_mcp_client_calls_typed_agent(mesh):
    def ask(**arguments):
        arguments = {"agent": "acme/sales", **arguments}
        return with_mcp(mesh, lambda session: session.call_tool("ask_agent", arguments))

    assert ask(data=QUERY).structured_content == TOTAL
    assert ask(data=QUERY, text="please " * 10_000).structured_content == TOTAL
    assert ask(agent="acme/plain", data=[1]).structured_content == {"data": [[1]]}
    assert "read_part" in ask(agent="acme/plain", data={"rows": ROWS}).content[0].text
    refused = ask(data={"region": "north"})
    summary = json.loads(refused.content[0].text)
    assert (refused.is_error, summary["code"]) == (True, "invalid-input")
    assert "year" in summary["why"]
    assert ask().is_error


# --- hints and explanations -----------------------------------------------------------------------


def test_hint_for_token_without_capability_works(mesh):
    add = ("client", "add", "reader", *ALLOW)
    with (
        mesh.connect(mesh.shop.must(*add).out) as node,
        pytest.raises(client.NotCompleted) as raised,
    ):
        node.ask("acme/plain", "read")
    assert "trust add" not in str(raised.value)
    command, _, options = raised.value.hint.partition(" with ")
    assert "client add reader" in command
    with mesh.connect(mesh.shop.must(*add, *options.split()).out) as node:
        assert node.ask("acme/plain", "read") == "42"


def test_hint_for_narrow_scope_works(mesh):
    send = ("task", "send", "acme/plain", "read", "--scope", "journal")
    refused = mesh.shop.type(*send)
    assert "trust add" not in refused.err
    assert mesh.shop.must(*send, *refused.err.rpartition(" with ")[2].split()).out == "42\n"


def test_hint_for_subtask_names_the_task_that_limits_it(mesh, tmp_path):
    (source := tmp_path / "relay.py").write_text(
        "from akshi import a2a\n\n"
        "def answer(task):\n"
        "    return [{'data': [task.id, a2a.wait([a2a.send('acme/plain', 'read')], 300_000).id]}]\n"
    )
    cap = ("--cap", "a2a:acme/plain")
    mesh.shop.must("agents", "add", str(source), "--no-trial", *cap)
    token = mesh.shop.must("client", "add", "outer", "--allow", "a2a:relay", *cap).out
    with mesh.connect(token) as node:
        parent, subtask = node.request("self/relay", None)
    hint = mesh.shop.type("task", "get", subtask, "--json").objects[0]["hint"]
    assert "task send" not in hint
    assert f"task {parent[:8]}" in hint
    assert "filesystem" in hint


def test_agents_add_gives_rule_for_calling_partner_twice(mesh, tmp_path):
    (source := tmp_path / "twice.py").write_text(
        "import akshi\n\n"
        "def answer(task):\n"
        "    for text in 'ab':\n"
        "        ended = akshi.a2a.wait([akshi.a2a.send('acme/plain', text)], 300_000)\n"
        "    return ended.parts\n"
    )
    options = ("--labels", "--no-trial", "--cap", "a2a:acme/plain")
    added = mesh.shop.must("agents", "add", str(source), *options)
    (command,) = re.findall(r"akshi-node (agents labels .*'send acme/plain')", added.err)
    mesh.shop.must(*shlex.split(command))
    assert mesh.shop.must("task", "send", "self/twice", "go").out == "b\n"
    allowed = mesh.shop.must("agents", "allow", "twice", "a2a:acme/sales")
    assert re.findall(r"'send (\S+)'", allowed.err) == ["acme/sales"]
    assert "'send acme/sales'" in mesh.shop.must("agents", "labels", "twice", "--on").err


def test_why_prints_traceback_as_marked_lines(mesh):
    task = mesh.shop.ask("acme/plain", "fail")
    for node in (mesh.shop, mesh.acme):
        printed = node.must("why", task["id"]).out
        assert "\n  | ValueError: no luck" in printed
        assert "\\n" not in printed


def test_schedule_list_keeps_one_row_and_prints_traceback_below(mesh):
    (added,) = mesh.acme.must("schedule", "add", "plain", "fail", "--every", "1d", "--json").objects
    task_id = mesh.acme.must("schedule", "run", f"plain/{added['name']}").out.strip()
    mesh.acme.type("task", "watch", task_id)
    listed = mesh.acme.must("schedule", "list")
    (row,) = listed.out.splitlines()
    assert "failed: ValueError: no luck" in row
    assert "\n  | ValueError: no luck" in listed.err
