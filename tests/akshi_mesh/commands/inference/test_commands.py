"""`models add|list|test` from an empty home, with and without a running node."""

import json
import socket
import tomllib
from datetime import UTC, datetime
from pathlib import Path

import pytest

from akshi_mesh.errors import UsageError
from akshi_mesh.features.inference.prices import listed_prices
from tests import strict_providers as strict
from tests.akshi_mesh.features.inference.cli import KEY, add, answers_for_official_clients
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

PRICES = ("--price-in", "1.00USD", "--price-out", "2.00USD")
ASKER = """import akshi

def weather(city: str) -> str:
    "Tell the weather."
    return "sunny"

def answer(task):
    return akshi.Assistant("Help.", tools=[weather], model=task.text).run("Oslo?")
"""
AGENT = """[clients]
port = 0
[[agents]]
name = "asker"
source = "asker.py"
[agents.capabilities]
inference = true
[agents.spend]
daily = "100.00USD"
"""


@pytest.fixture(scope="module")
def providers():
    with strict.serving_providers(KEY) as found:
        yield found


@pytest.fixture
def node():
    with world.directory() as directory:
        yield world.node(directory, "host", "# mine\n")


def config_of(node):
    return (node.home / "runtime.toml").read_text()


def routes_of(node):
    return tomllib.loads(config_of(node))["router"]["routes"]


def side_processes(node):
    """Return the node's descendants that run the helper process."""
    found, waiting = [], [node.pid]
    for pid in waiting:
        try:
            waiting += world.children(pid)
            found += [pid] * (b"inference.side" in Path(f"/proc/{pid}/cmdline").read_bytes())
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


def test_models_add_warns_of_price_below_list_price(node):
    prices = ("--price-in", "0.01USD", "--price-out", "0.01USD")
    added = add(node, "xai", "--model", "grok-4", "--no-test", *prices)
    assert (added.code, "budgets undercount the cost" in added.err) == (0, True), added


def test_models_add_tests_route_and_stores_prices_and_key(node, providers):
    added = add(node, "xai", "--url", providers.url("xai"), "--model", "grok-4", "--json")
    assert added.code == 0, added
    assert added.objects[0]["test"]["text"] == strict.TEXT
    (route,) = routes_of(node)
    today = datetime.now(UTC).date()
    listed = listed_prices("grok-4", provider="x-ai", url=None, today=today)
    assert listed[today].items() <= route.items()
    assert (route["name"], route["local"], "price_cached" in route) == ("xai", False, True)
    assert "# mine" in config_of(node)
    assert KEY not in config_of(node) + added.out + added.err
    (tested,) = node.must("models", "test", "--json").objects
    assert (tested["ok"], tested["tokens_out"]) == (True, strict.OUT + strict.THINKING)

    second = add(node, providers.url("gemini") + "/chat/completions", "--model", "m")
    assert second.code == 0, second
    assert routes_of(node)[1]["base_url"] == providers.url("gemini")
    listed = node.must("models", "list", "--json").objects
    found = [(model["name"], model["is_default"], model["price_in"] is None) for model in listed]
    assert found == [("xai", True, False), ("local", False, True)]
    assert "--replace" in add(node, "xai", "--url", providers.url("xai")).err


@pytest.mark.parametrize(
    ("words", "key", "code", "said"),
    [
        (("--model", "grok-4"), "sk-" + "wrong-key" * 3, 5, "401 (invalid_api_key)"),
        (("--model", "missing", *PRICES), KEY, 5, "The model `missing` does not exist"),
        (("--model", "unheard-of"), KEY, 2, "--price-in"),
        (("--model", "grok-4"), "", 2, "needs an API key"),
        (("--model", "grok-4"), "sk-with\x01a-control-character", 2, "invalid API key"),
        (("--model", "grok-4", "--effort", "much"), KEY, 2, "one of none"),
        (("--model", "grok-4", "--key-env", "NO_SUCH_VARIABLE"), "", 2, "is not set"),
        ((), KEY, 2, "the provider offers first-model, second-model"),
    ],
)
def test_models_add_failure_names_cause_and_changes_nothing(
    node, providers, words, key, code, said
):
    before = config_of(node)
    failed = add(node, "xai", "--url", providers.url("xai"), *words, key=key)
    assert (failed.code, said in failed.err, failed.out) == (code, True, ""), failed
    assert "sk-wrong" not in failed.err
    assert config_of(node) == before
    assert node.must("secrets", "list", "--json").objects == []


def test_models_add_reports_unreachable_server(node):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}/v1"
        failed = node.type("models", "add", "llama.cpp", "--url", url)
    assert f"error: {url} did not respond" in " ".join(failed.err.split())


def test_unknown_provider_lists_the_known_ones(node):
    assert "openai, anthropic, gemini" in add(node, "acme").err


def test_key_env_option_stores_reference_instead_of_key(node, providers, monkeypatch):
    monkeypatch.setenv("MY_KEY", KEY)
    words = ("--url", providers.url("ollama"), "--model", "qwen3", "--num-ctx", "8192")
    assert add(node, "ollama", *words, "--key-env", "MY_KEY", key="").code == 0
    assert routes_of(node)[0]["api_key"] == "${MY_KEY}"
    monkeypatch.delenv("MY_KEY")
    failed = node.type("models", "test", "ollama")
    assert (failed.code, "MY_KEY is not set" in failed.out) == (5, True), failed


def test_running_node_uses_new_route_and_starts_helper_only_if_needed(providers):
    with world.directory() as directory:
        node = world.node(directory, "host", AGENT)
        (node.home / "asker.py").write_text(ASKER)
        with world.running(node):
            assert (
                add(node, "gemini", "--url", providers.url("gemini"), "--model", "m", *PRICES).code
                == 0
            )
            assert node.ask("self/asker", "gemini")["text"].startswith("It is")
            assert side_processes(node) == []

            words = ("--url", providers.url("anthropic"), "--model", "claude-sonnet-5")
            added = add(node, "anthropic", *words, "--no-test")
            assert added.code == 0, added
            world.wait_until(lambda: side_processes(node), "side process before any prompt")
            assert "sunny" in node.ask("self/asker", "anthropic")["text"]
            assert answers_for_official_clients(node, "anthropic") == ["It is sunny"] * 3

            words = ("--url", providers.url("gemini"), "--model", "missing", *PRICES)
            assert (
                add(node, "gemini", *words, "--name", "anthropic", "--replace", "--no-test").code
                == 0
            )
            world.wait_until(lambda: not side_processes(node), "end of the side process")
            assert "model_not_found" in node.ask("self/asker", "anthropic")["why"]
            assert "does not exist" in node.must("models", "list").err
            assert "does not exist" in node.wait_event("inference.refused")["why"]

            node.must("spend", "kill")
            assert "kill_switch" in node.type("models", "test", "gemini").out


def test_short_prompts_are_booked_at_the_price_of_short_prompts(node, providers):
    words = ("--url", providers.url("gemini"), "--model", "models/gemini-3.1-pro-preview")
    assert "over 200,000 tokens: 4.00USD in, 18.00USD out" in add(node, "gemini", *words).out
    assert routes_of(node)[0]["model"] == "gemini-3.1-pro-preview"
    assert "2.00USD in, 12.00USD out up to 200,000 tokens" in node.must("models", "list").out
    (tested,) = node.must("models", "test", "--json").objects
    assert tested["cost"] == "0.004112USD"  # 40 tokens in, 960 from the cache at a tenth, 320 out


def test_gemini_models_are_offered_without_prefix(node, providers):
    assert (
        "the provider offers first-model,"
        in add(node, "gemini", "--url", providers.url("gemini")).err
    )


def test_anthropic_models_are_offered_beyond_the_first_page(node, providers):
    assert "second-model" in add(node, "anthropic", "--url", providers.url("anthropic")).err


def test_ollama_cloud_model_is_remote_under_any_name(node):
    with strict.serving_providers() as providers:

        def add_as(name, model, *more):
            words = ("--url", providers.url("ollama"), "--name", name, "--model", model)
            return add(node, "ollama", *words, "--no-test", "--no-key", *more)

        assert "to another machine" in add_as("far", "Mine").err
        assert add_as("far", "mine", *PRICES).code == add_as("near", "first-model").code == 0
        assert [route.get("local") for route in routes_of(node)] == [False, None]
        assert "counts as local" not in node.type("doctor").out
        (node.home / "runtime.toml").write_text(config_of(node).replace("first-model", "mine"))
        said = " ".join(node.type("doctor").out.split())
        assert "model near the route counts as local" in said
        assert "https://cloud.example:443" in said


@pytest.mark.parametrize("failing", ["ConfigEdit.write", "RouteEditor.store_key"])
def test_failed_replace_keeps_route_and_key(node, providers, monkeypatch, failing):
    words = ("xai", "--url", providers.url("xai"), "--model", "grok-4", "--no-test", "--replace")
    assert add(node, *words).code == 0
    before = config_of(node)

    def refuse(*_):
        raise UsageError("read-only file system")

    monkeypatch.setattr(f"akshi_mesh.features.inference.adding.{failing}", refuse)
    assert add(node, *words, "--max-tokens", "7", key="sk-" + "other-key" * 3).code == 2
    assert config_of(node) == before
    node.must("models", "test")


def test_models_add_waits_for_loading_local_model(node):
    loading = [(503, {"error": {"message": "Loading model", "code": 503}})]

    class Server(QuietHandler):
        def do_GET(self):
            status, body = loading.pop() if loading else (200, {"data": [{"id": "small.gguf"}]})
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with LoopbackServer(Server) as server:
        url = server.url
        node.must("models", "add", "llama.cpp", "--url", url, "--no-test")
    assert routes_of(node)[0]["model"] == "small.gguf"


def test_models_remove_deletes_key_and_picks_new_default(node, providers):
    for name in ("first", "second", "third"):
        words = ("--url", providers.url("xai"), "--model", "grok-4", "--no-test", "--name", name)
        assert add(node, "xai", *words).code == 0
    assert "the default is second" in node.must("models", "remove", "first").out
    assert [route["name"] for route in routes_of(node)] == ["second", "third"]
    assert "model.first" not in node.must("secrets", "list").out
    assert node.type("models", "remove", "first").code == 2
