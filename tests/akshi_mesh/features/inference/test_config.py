"""The [router] section: routes, prices, and keeping keys out of the file."""

import pytest

from akshi_mesh.config.toml_text import ConfigError
from akshi_mesh.features.inference.config import RouterConfig
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.features.inference.config_text import read

LOCAL = """
[[router.routes]]
name = "small"
provider = "ollama"
model = "llama3.2"
"""
FAR = """
[[router.routes]]
name = "big"
provider = "openai"
base_url = "https://api.example.com/v1"
model = "gpt"
api_key = "${EXAMPLE_KEY}"
price_in = "3.00USD"
price_out = "15.00USD"
max_tokens = 2048
"""


def wrong(text: str) -> str:
    with pytest.raises(ConfigError) as refused:
        read(text)
    return str(refused.value)


def test_missing_router_section_gives_no_routes() -> None:
    assert read("").section(RouterConfig).spec.routes == ()
    assert read("").section(RouterConfig).spec.default_route is None


def test_local_route_is_free_and_needs_no_key() -> None:
    router = read(LOCAL).section(RouterConfig).spec
    (route,) = router.routes
    assert router.default_route == "small", "the only one is the default"
    assert route.is_local
    assert route.price is None
    assert str(route.url) == "http://127.0.0.1:11434/api/chat"
    assert not route.needs_key


def test_remote_route_has_price_and_bound_key() -> None:
    config = read(LOCAL + FAR + "[router]\ndefault_route = 'big'\ntimeout_secs = 30\n")
    big = config.section(RouterConfig).spec.routes[1]
    assert config.section(RouterConfig).spec.default_route == "big"
    assert (big.max_tokens, big.timeout_s, big.is_local) == (2048, 30.0, False)
    assert big.price is not None
    assert big.price.million_out == Money.parse("15.00USD")
    (source,) = config.secrets
    assert source.variable == "EXAMPLE_KEY"
    assert source.binding.covers("route.big", big.url, "POST")
    assert not source.binding.covers("ann", big.url, "POST")
    assert not source.binding.covers("route.big", big.url, "GET")
    assert not source.binding.covers("route.big", Url.parse("https://api.example.com/v1"), "POST")


def test_zero_prices_make_route_free() -> None:
    text = FAR.replace("3.00USD", "0.00USD").replace("15.00USD", "0.00USD")
    assert read(text).section(RouterConfig).spec.routes[0].price is None


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ('name = "big"', 'name = "b g"', "'name' expects"),
        ('name = "big"', "", "needs 'name'"),
        ('"openai"', '"mistral"', '"openai" or "anthropic"'),
        ('model = "gpt"', "", "needs 'model'"),
        ('base_url = "https://api.example.com/v1"', "", "needs a 'base_url'"),
        ("https://api.example.com/v1", "api.example.com", "'base_url'"),
        ("https://api.example.com/v1", "https://user@api.example.com", "'base_url'"),
        ("https://api.example.com/v1", "https://api.example.com/v1?x=1", "must not have a query"),
        ("${EXAMPLE_KEY}", "sk-0123456789", "keys must not be stored in this file"),
        ('price_in = "3.00USD"\n', "", "must be set together"),
        ('price_in = "3.00USD"\nprice_out = "15.00USD"\n', "", "not on this machine"),
        ("15.00USD", "15.00EUR", "expects USD"),
        ("15.00USD", "-1.00USD", "'price_out'"),
        ("15.00USD", "NaN", "'price_out'"),
        ("max_tokens = 2048", "max_tokens = 0", "'max_tokens' expects"),
        ("max_tokens = 2048", "timeout_secs = 0", "'timeout_secs' expects"),
        ("max_tokens = 2048", "max_token = 1", "unknown key 'max_token'"),
    ],
)
def test_invalid_section_is_refused(before: str, after: str, expected: str) -> None:
    assert before in FAR
    assert expected in wrong(FAR.replace(before, after))


def test_duplicate_route_and_unknown_default_are_rejected() -> None:
    assert "appears twice" in wrong(LOCAL + LOCAL)
    assert "there is no route" in wrong(LOCAL + "[router]\ndefault_route = 'big'\n")


def test_several_routes_have_no_implicit_default() -> None:
    assert read(LOCAL + FAR).section(RouterConfig).spec.default_route is None


def test_unsupported_router_key_is_a_note() -> None:
    config = read(LOCAL + "[router]\nthreshold = 0.5\n")
    assert any("threshold" in str(note) for note in config.notes)


def test_inference_capability_without_a_route_is_a_note() -> None:
    agent = '[[agents]]\nname = "writer"\nwasm_path = "w.wasm"\n'
    agent += "[agents.capabilities]\ninference = true\n"
    (note,) = read(agent).notes
    assert note.line == 5
    assert "no model to call" in str(note)
    assert not read(agent + LOCAL).notes


def test_anthropic_route_has_default_url_and_key_header() -> None:
    text = FAR.replace("openai", "anthropic").replace(
        'base_url = "https://api.example.com/v1"\n', ""
    )
    config = read(text)
    (route,) = config.section(RouterConfig).spec.routes
    assert str(route.url) == "https://api.anthropic.com/v1/messages"
    (source,) = config.secrets
    assert (source.binding.header, source.binding.written("key")) == ("x-api-key", "key")
    assert "--header x-api-key --format '{}'" in wrong(text.replace("${EXAMPLE_KEY}", "sk-01"))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("num_ctx = 8192", "only for the provider"),
        ('keep_alive = "1h"', "only for the provider"),
        ('keep_alive = "30m"', "30min"),
        ('dialect = "anthropic"', "does not support the dialect"),
        ("local = true", "not this machine"),
        ('price_cached = "1.00EUR"', "expects USD"),
        ('reasoning_effort = "much"', "one of none"),
        ("concurrency = 0", "'concurrency' expects"),
        ("extra_body = { max_completion_tokens = 9 }", "sets 'max_completion_tokens' itself"),
        ("extra_body = { options = { num_predict = -1 } }", "sets 'num_predict' itself"),
        ("extra_body = { since = 2026-01-01 }", "no dates"),
    ],
)
def test_invalid_setting_of_a_route_is_refused(line: str, expected: str) -> None:
    assert expected in wrong(FAR + line)


@pytest.mark.parametrize(
    "text",
    [LOCAL.replace("llama3.2", name) for name in ("gpt-oss:120b-cloud", "glm-5:cloud")]
    + [LOCAL + "local = false\n"],
)
def test_cloud_model_behind_local_server_is_not_local(text: str) -> None:
    said = wrong(text) if "local = false" in text else read(text).notes[0].text
    assert "needs 'price_in'" in said
    free = read(text + 'price_in = "0.00USD"\nprice_out = "0.00USD"\n')
    assert not free.section(RouterConfig).spec.routes[0].is_local


@pytest.mark.parametrize(
    ("url", "model", "dialect"),
    [
        ("http://127.0.0.1:8080/v1", "any-name", "plain"),
        ("http://127.0.0.1:8080/v1", "gpt-4o", "plain"),
        ("http://127.0.0.1:8080/v1", "gpt-oss-20b", "plain"),
        ("http://127.0.0.1:8080/v1", "gpt-35-turbo", "plain"),
        ("http://127.0.0.1:8080/v1", "gpt-5.6", "openai"),
        ("https://api.openai.com/v1", "any-name", "openai"),
        ("https://mine.openai.azure.com/openai/v1", "any-name", "openai"),
        ("https://openrouter.ai/api/v1", "any/name", "openrouter"),
        ("https://api.x.ai/v1", "grok-4", "plain"),
    ],
)
def test_dialect_is_chosen_by_host_then_model(url: str, model: str, dialect: str) -> None:
    text = FAR.replace("https://api.example.com/v1", url).replace('"gpt"', f'"{model}"')
    assert read(text).section(RouterConfig).spec.routes[0].dialect == dialect
