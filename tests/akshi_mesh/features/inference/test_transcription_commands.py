"""`models add --transcription`, and `models list|test|remove` with such a route."""

import json
import tomllib
from contextlib import nullcontext

import pytest

from akshi_mesh.features.inference import operations
from tests.akshi_mesh.features.inference.cli import KEY, add
from tests.obedient_model import obedient_model
from tests.promises import world
from tests.transcription_server import transcription_server

pytestmark = pytest.mark.slow("processes")


@pytest.fixture
def server():
    with transcription_server() as server:
        yield server


@pytest.fixture
def node():
    with world.directory() as directory:
        yield world.node(directory, "host")


def router_of(node):
    return tomllib.loads((node.home / "runtime.toml").read_text()).get("router", {})


@pytest.mark.parametrize("is_running", [False, True])
def test_route_is_added_listed_tested_and_removed_with_its_key(node, server, is_running):
    with world.running(node) if is_running else nullcontext():
        added = add(node, f"{server.url}/audio/transcriptions", "--transcription", "--price", "0.5")
        assert added.code == 0, added.err
        assert router_of(node) == {
            "transcription": {
                "base_url": server.url,
                "model": "whisper-1",
                "price_per_minute": "0.50USD",
                "budget": "1.00USD",
            }
        }
        assert "0.50USD a minute, up to 1.00USD a day" in node.must("models", "list").out
        assert json.loads(node.must("models", "test", "--json").out)["ok"]
        assert [request["key"] for request in server.requests] == [f"Bearer {KEY}"] * 2
        assert "--replace" in add(node, server.url, "--transcription").err
        node.must("models", "remove", "transcription")
        assert router_of(node) == {}
        assert "transcription" not in node.must("secrets", "list").out


def test_route_is_no_model_and_obeys_the_kill_switch(node, server):
    with obedient_model() as model, world.running(node):
        assert add(node, server.url, "--transcription", "--price", "0.5").code == 0
        url = f"http://127.0.0.1:{model.server_port}/v1"
        node.must("models", "add", url, "--model", "obedient", "--no-key")
        call = node.process.client.call
        assert call(operations.models) == ["local"]
        routes = call(operations.routes)
        assert [(route.name, route.is_default) for route in routes] == [("local", True)]
        assert "route.transcription" in node.must("spend", "show").out
        node.must("spend", "kill")
        tests = call(operations.check)
        assert [(test.name, test.ok) for test in tests] == [
            ("local", True),
            ("transcription", False),
        ]
        assert len(server.requests) == 1


@pytest.mark.parametrize(
    ("provider", "host", "model"),
    [("openai", "api.openai.com", "gpt-transcribe"), ("groq", "api.groq.com", "whisper-large")],
)
def test_hosted_provider_gets_a_model_a_price_and_a_budget(node, provider, host, model):
    added = add(node, provider, "--transcription", "--no-test")
    route = router_of(node)["transcription"]
    assert host in route["base_url"]
    assert host in added.err
    assert route["model"].startswith(model)
    assert route.keys() >= {"price_per_minute", "budget"}


@pytest.mark.parametrize(
    "words",
    [
        "anthropic --transcription",
        "openai --transcription --default",
        "openai --transcription --price-in 1USD",
        "openai --transcription --model other",
        "openai --transcription --budget 1EUR",
        "openai --transcription --price much",
        "https://speech.example/v1 --transcription",
        "ollama --model llama --budget 1USD",
    ],
)
def test_invalid_options_change_nothing(node, words):
    refused = add(node, *words.split(), "--no-test")
    assert refused.code == 2, refused.err
    assert router_of(node) == {}


def test_failed_test_stores_neither_route_nor_key(node, server):
    server.response = (401, {"error": {"message": f"bad key {KEY}"}})
    refused = add(node, server.url, "--transcription")
    assert "check the API key" in refused.err
    assert KEY not in refused.err
    assert router_of(node) == {}
    assert "transcription" not in node.must("secrets", "list").out


@pytest.mark.parametrize("typed", ["", "/inference"])
def test_default_path_of_whisper_cpp_is_found(node, server, typed):
    server.path = "/inference"
    origin = server.url.removesuffix("/v1")
    added = add(node, origin + typed, "--transcription", "--json")
    assert added.code == 0, added.err
    assert json.loads(added.out)["path"] == "/inference"
    node.must("models", "test")
    assert (server.requests[-1]["path"], server.requests[-1]["key"]) == (
        "/inference",
        f"Bearer {KEY}",
    )
    assert router_of(node)["transcription"]["timeout_secs"] > 60


def test_server_that_cannot_decode_opus_is_not_added(node, server):
    server.response = (200, {"error": "failed to read audio data"})  # as whisper.cpp responds
    refused = add(node, server.url, "--transcription")
    assert b"OpusHead" in server.requests[0]["file"]
    assert "--convert" in refused.err
    assert router_of(node) == {}


def test_server_that_drops_the_end_is_added_with_a_warning_and_fails_its_test(node, server):
    server.response = (200, {"text": " Good morning. This is a test."})
    added = add(node, server.url, "--transcription")
    assert (added.code, "30 seconds" in added.err) == (0, True)
    assert world.typed(node.home, "models", "test").code != 0
    server.response = (200, {"text": " Good morning, this is a test.\n Please call my Mother."})
    node.must("models", "test")
