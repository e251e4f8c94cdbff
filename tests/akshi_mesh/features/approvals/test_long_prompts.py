"""The whole text of a long prompt can be reviewed on its node while its request is pending."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.features.approvals.long_prompts import PromptSummary
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.formats import guest_json
from sandbox.formats.original import Original
from sandbox.models.passed_requests import examine
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world

LONG = "a " * 200_000 + "hidden\x1b[2J middle" + " z" * 200_000
AGENT = """import akshi

def answer(task):
    middle = "hidden\\x1b[2J middle " + task.text[::-1]
    return akshi.inference.prompt("a " * 200_000 + middle + " z" * 200_000).text
"""


class Model(QuietHandler):
    def do_POST(self):
        self.read_body()
        choice = {"message": {"role": "assistant", "content": "read"}, "finish_reason": "stop"}
        self.send_body(200, json.dumps({"choices": [choice]}))


def summary_of(call):
    return PromptSummary.of(guest_json.write([call.name, *call.shown_arguments, {"at": "route"}]))


def test_short_prompt_has_no_summary():
    call = AskModel.read({"prompt": "hello"})
    assert (summary_of(call), call.unabridged()) == (None, b"")


def test_passed_request_matches_the_hash_in_its_summary():
    body = {"model": "route", "messages": [{"role": "user", "content": LONG}]}
    original = Original(route="route", passed=examine("chat", body, ()))
    call = AskModel.of_program(AskModel.read({"prompt": "translated"}), original)
    assert "middle" in summary_of(call).verified(call.unabridged())


@settings(max_examples=50, derandomize=True)
@given(st.text())
def test_summary_of_a_malformed_request_is_none(rest):
    assert PromptSummary.of('["inference.prompt","{\\"bytes\\":' + rest) is None


@pytest.fixture(scope="module")
def node():
    with LoopbackServer(Model) as server, world.directory() as directory:
        (directory / "asker.py").write_text(AGENT)
        config = '[[router.routes]]\nname = "m"\nprovider = "openai"\nmodel = "m"\n'
        config += f'base_url = "{server.url}/v1"\n'
        config += '[[secrets]]\nname = "weather"\nendpoint = "https://weather.example"\n'
        config += world.agent("asker", directory / "asker.py", capabilities=["inference"])
        host = world.node(directory, "host", config + "[agents.approval]\ninference = true\n")
        with world.running(host):
            yield host


@pytest.mark.slow("processes")
def test_long_prompt_is_shown_whole_checked_and_deleted_after_approval(node):
    task = node.must("task", "send", "self/asker", "go", "--no-wait", "--json").objects[0]
    folder = node.process.home.cache_path / "prompts"
    world.wait_until(lambda: list(folder.glob("apr-*[0-9a-f]")), "the stored prompt")
    (request,) = node.must("approvals", "list", "--json").objects
    shown = node.must("approvals", "show", request["id"]).out
    assert "middle" not in shown
    assert f"{request['omitted_bytes']:,} bytes of the prompt" in shown
    assert request["omitted_bytes"] > 790_000

    whole = node.must("approvals", "prompt", request["id"]).out
    assert "middle" in whole
    assert "\x1b" not in whole
    stored = folder / request["id"]
    stored.write_bytes(stored.read_bytes().replace(b"middle", b"nothing"))
    tampered = node.type("approvals", "prompt", request["id"])
    assert (tampered.code, tampered.out) == (5, "")

    node.must("approvals", "approve", request["id"])
    assert "read" in node.must("task", "watch", task["id"]).out
    assert not stored.exists()


@pytest.mark.slow("processes")
def test_long_prompt_with_a_secret_is_not_stored(node):
    secret = "k-9f8e7d6c5b4a3210"
    assert not node.type("secrets", "set", "weather", stdin=secret.encode()).code
    node.must("task", "send", "self/asker", secret[::-1], "--no-wait")  # the agent reverses it
    world.wait_until(lambda: node.must("approvals", "list", "--json").out, "the request")
    (request,) = node.must("approvals", "list", "--json").objects
    refused = node.type("approvals", "prompt", request["id"])
    node.must("task", "cancel", request["task_id"])  # a denial would rate-limit the next test
    world.wait_until(lambda: not node.must("approvals", "list", "--json").out, "the withdrawal")
    assert "is not stored" in refused.err
