"""One trace follows a task from an A2A or MCP client across two nodes, and back."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx
import pytest
from a2a.client import A2ACardResolver, ClientConfig, ClientFactory
from a2a.helpers.proto_helpers import new_text_message
from a2a.types import a2a_pb2 as a2a

from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

Spans = list[dict[str, Any]]
CLIENT_SPAN = "c" * 16
FIRST = f"bob: send relay < {CLIENT_SPAN}"
WAITING = f"bob: wait relay < {FIRST}"  # unless the result was available immediately
RUN = f"ada: run relay < ada: receive relay < {FIRST}"
THERE = f"bob: receive echo < ada: send echo < ada: a2a.send < {RUN}"
WANTED = {
    FIRST,
    WAITING,
    f"ada: receive relay < {FIRST}",
    f"ada: queue relay < ada: receive relay < {FIRST}",
    RUN,
    f"ada: a2a.send < {RUN}",
    f"ada: send echo < ada: a2a.send < {RUN}",
    f"ada: a2a.wait < {RUN}",
    THERE,
    f"bob: queue echo < {THERE}",
    f"bob: run echo < {THERE}",
}


@contextmanager
def collecting() -> Iterator[tuple[int, Spans]]:
    """Run a collector that stores each span, with its sending node as `node`."""
    spans: Spans = []

    class Collector(QuietHandler):
        def do_POST(self) -> None:
            body = self.read_json()
            assert (self.path, self.headers["content-type"]) == ("/v1/traces", "application/json")
            for sent in body["resourceSpans"]:
                about = {
                    attribute["key"]: attribute["value"]
                    for attribute in sent["resource"]["attributes"]
                }
                node = about["service.instance.id"]["stringValue"]
                spans.extend({**span, "node": node} for span in sent["scopeSpans"][0]["spans"])
            self.send_response(200)
            self.end_headers()

    with LoopbackServer(Collector) as server:
        yield server.server_port, spans


def spans_of(mark: str, spans: Spans) -> Spans:
    """Return the spans of the trace whose id repeats this digit."""
    return [span for span in list(spans) if span["traceId"] == mark * 32]


def chains(spans: Spans, names: dict[str, str]) -> set[str]:
    """Return each span with its ancestors, such as ``ada: run relay < ada: receive relay``."""
    by_id = {span["spanId"]: span for span in spans}

    def chain(span: dict[str, Any]) -> str:
        above = by_id.get(span["parentSpanId"])
        rest = chain(above) if above else span["parentSpanId"]
        return f"{names[span['node']]}: {span['name']} < {rest}"

    return {chain(span) for span in spans}


def ask(url: str, token: str, text: str, *, in_header: str = "", in_message: str = "") -> str:
    """Call an agent as an A2A client that propagates a trace."""

    async def use() -> str:
        headers = {"authorization": f"Bearer {token}"}
        if in_header:
            headers["traceparent"] = in_header
        async with httpx.AsyncClient(headers=headers, timeout=60) as http:
            card = await A2ACardResolver(http, url).get_agent_card()  # type: ignore[arg-type]
            config = ClientConfig(httpx_client=http, streaming=False)  # type: ignore[arg-type]
            message = new_text_message(text, role=a2a.Role.ROLE_USER)
            if in_message:
                message.metadata.update({"traceparent": in_message})
            request = a2a.SendMessageRequest(message=message)
            (sent,) = [
                event async for event in ClientFactory(config).create(card).send_message(request)
            ]
            assert sent.task.artifacts, sent.task.status
            return str(sent.task.artifacts[0].parts[0].text)

    return asyncio.run(use())


def ask_as_tool(url: str, token: str, agent: str, text: str, traceparent: str) -> str:
    """Call an agent as an MCP client that propagates a trace."""
    arguments = {"agent": agent, "text": text}
    params = {"name": "ask_agent", "arguments": arguments, "_meta": {"traceparent": traceparent}}
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}
    headers = {"authorization": f"Bearer {token}"}
    answer = httpx.post(url, json=call, headers=headers, timeout=60).json()
    return str(answer["result"]["content"][0]["text"])


def test_a_trace_follows_a_task_over_nodes() -> None:
    with world.directory() as parent, collecting() as (port, spans):
        telemetry = f'otel_endpoint = "http://127.0.0.1:{port}"\n'  # [telemetry] is already open
        relay = world.agent("relay", "relay", capabilities=["a2a"], peers=["bob/echo"])
        ada = world.node(parent, "ada", telemetry + relay)
        config = telemetry + "[clients]\nport = 0\n" + world.agent("echo", "echo")
        bob = world.node(parent, "bob", config)
        with world.running(ada, bob):
            ada.trust(bob, "a2a:relay", address=False)
            bob.trust(ada, "a2a:echo")
            allow = ["--allow", "a2a:ada/relay", "--cap", "a2a"]
            (added,) = bob.must("client", "add", "editor", *allow, "--json").objects
            token, (url,) = added["token"], added["client"]["urls"]
            header, message = (f"00-{mark * 32}-{CLIENT_SPAN}-01" for mark in "12")
            call = f"00-{'3' * 32}-{CLIENT_SPAN}-01"
            assert ask(url, token, "bob/echo hello", in_header=header) == "hello"
            assert ask(url, token, "bob/echo you", in_header=header, in_message=message) == "you"
            tool = ask_as_tool(added["mcp_url"], token, "ada/relay", "bob/echo all", call)
            assert tool == "all"
            names = {ada.did: "ada", bob.did: "bob"}

            def are_complete() -> bool:
                found = [chains(spans_of(mark, spans), names) for mark in "123"]
                return WANTED in found and all(trace | {WAITING} == WANTED for trace in found)

            world.wait_until(are_complete, "trace of each task")
    assert all(int(span["startTimeUnixNano"]) <= int(span["endTimeUnixNano"]) for span in spans)


ASKER = """
import akshi

def answer(task):
    for _ in range(3):
        akshi.a2a.wait([akshi.a2a.send("self/echo", "hi")], 60_000)
        task.ask("More?")
    return "done"
"""


def test_replays_repeat_no_span() -> None:
    with world.directory() as parent, collecting() as (port, spans):
        (parent / "asker.py").write_text(ASKER)
        config = f'otel_endpoint = "http://127.0.0.1:{port}"\n' + world.agent("echo", "echo")
        config += world.agent("asker", parent / "asker.py", capabilities=["a2a"], peers=["self/*"])
        with world.running(ada := world.node(parent, "ada", config)):
            ada.process.client.ask("self/asker", "go", on_question=lambda _: "yes")

            def counts() -> Counter[str]:
                return Counter(span["name"] for span in list(spans))

            world.wait_until(lambda: counts()["run asker"] == 4, "span of each attempt")
    once = [counts()[name] for name in ("receive asker", "queue asker")]
    assert (once, counts()["a2a.send"], counts()["a2a.wait"]) == ([1, 1], 3, 3)
    (received,) = (span for span in spans if span["name"] == "receive asker")
    parents = {span["parentSpanId"] for span in spans if span["name"] == "run asker"}
    assert parents == {received["spanId"]}
