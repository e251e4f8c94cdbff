"""The model that the first `chat` offers, and what `models add` asks for, on a stopped node."""

import random
from contextlib import nullcontext
from datetime import timedelta
from unittest.mock import Mock, patch

import click
import pytest
import trio

from akshi_mesh.assistant.setup import finding
from akshi_mesh.assistant.setup.first_assistant import set_up_assistant
from akshi_mesh.assistant.setup.first_model import offer_first_model
from akshi_mesh.cli.session import Session
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.inference.operations import RouteTest, check
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.inference.local_servers import TOOLS, listing_of, serving
from tests.promises import world

KEY = "sk-4f9a1c7e2b8d6035aa91"
PRICES = ("--price-in", "1EUR", "--price-out", "2EUR")


@pytest.fixture
def servers(monkeypatch):
    with serving() as servers:
        for name, value in servers.environment.items():
            monkeypatch.setenv(name, value)
        yield servers


@pytest.fixture
def session(monkeypatch):
    with world.directory() as directory:
        monkeypatch.setenv("HOME", str(directory))
        assert world.typed(directory / "home", "init").code == 0
        yield Session(Home(directory / "home"), None, False, wiring=wiring)


def routes_of(session):
    return ConfigEdit(session.home.config_path).get(("router", "routes"), [])


def offer(session, *answers):
    """Answer the offer, and return the route that it added last."""
    with terminal(*answers):
        offer_first_model(session)
    return routes_of(session)[-1]


def refusal(session, capsys, *answers):
    with pytest.raises(UsageError):
        offer(session, *answers)
    assert not routes_of(session)
    return capsys.readouterr().err


def run(session, arguments, *answers):
    with terminal(*answers):
        assert main([*arguments, "--home", str(session.home.path)]) == 0


@pytest.mark.parametrize(
    ("models", "reason"),
    [
        (None, "ollama pull"),
        ({}, "has no model"),
        ({"gemma2": ["completion"]}, "tool calling"),
        ({"vectors": ["embedding"], "nomic-embed-text": None}, "tool calling"),
    ],
)
def test_offer_explains_why_there_is_no_model(servers, session, capsys, models, reason):
    servers.ollama = models
    assert reason in refusal(session, capsys)


def test_enter_picks_a_local_model_with_tools_and_a_large_enough_window(servers, session):
    servers.ollama = {"big:cloud": TOOLS, "gemma2": ["completion"], "qwen3": TOOLS, "old": None}
    route = offer(session, "")
    assert (route["model"], route["num_ctx"]) == ("qwen3", 8192)
    assert offer(session) == route  # nothing is asked again


@pytest.mark.parametrize("is_first_run", [True, False])
@pytest.mark.parametrize(("minutes", "written"), [(5, "30min"), (24 * 60, None)])
def test_ollama_keeps_a_new_model_for_at_least_half_an_hour(
    servers, session, capsys, is_first_run, minutes, written
):
    servers.ollama = {"qwen3": TOOLS}
    servers.keeps = timedelta(minutes=minutes)
    if is_first_run:
        offer(session, "")
    else:
        run(session, ("models", "add", "ollama", "--url", servers.url))
    assert routes_of(session)[0].get("keep_alive") == written
    assert servers.requests[-1][0].get("keep_alive") == (written and "1800s")
    assert ("in memory" in capsys.readouterr().err) == bool(written)


def test_options_decide_how_ollama_loads_a_new_model(servers, session):
    servers.ollama = {"qwen3": TOOLS}
    words = ("models", "add", "ollama", "--url", servers.url, "--replace")
    run(session, (*words, "--no-test"))
    assert servers.loaded == []
    run(session, (*words, "--num-ctx", "2048"))
    assert servers.loaded[0]["context_length"] == 2048
    run(session, (*words, "--keep-alive", "2min"))
    assert routes_of(session)[0]["keep_alive"] == "2min"


@pytest.mark.parametrize(("default", "in_use"), [(65_536, None), (65_536, 2_048), (4_096, 65_536)])
def test_offer_never_shrinks_the_window(servers, session, default, in_use):
    servers.ollama = {"qwen3": TOOLS}
    servers.window = default
    servers.loaded = [{"name": "qwen3:latest", "context_length": in_use}] if in_use else []
    assert offer(session, "")["num_ctx"] == 65_536


def test_thinking_model_gets_room_to_think(servers, session, capsys):
    servers.ollama = {"qwen3": [*TOOLS, "thinking"]}
    route = offer(session, "")
    assert (route["num_ctx"], route["max_tokens"]) == (16_384, 16_384)
    assert "reasoning_effort" in capsys.readouterr().err


def test_deepseek_suggestion_is_a_model_that_it_still_lists(servers, session, monkeypatch):
    monkeypatch.setenv("PYTHON_KEYRING_BACKEND", "keyring.backends.fail.Keyring")
    monkeypatch.setenv("DEEPSEEK_API_KEY", KEY)
    monkeypatch.setenv("DEEPSEEK_BASE_URL", f"{servers.url}/v1")
    servers.listing = listing_of("deepseek-v4-pro", "deepseek-flash", owner="deepseek")
    with patch("akshi_mesh.features.inference.trials.Trials.try_new") as trial:
        trial.return_value = RouteTest("deepseek", ok=True, seconds=0.1)
        route = offer(session, "y", "")
    assert (route["model"], "price_in" in route) == ("deepseek-flash", True)


def test_gemini_reads_the_variables_of_googles_sdks():
    environ = {"GEMINI_API_KEY": KEY, "GOOGLE_API_KEY": KEY}
    (found,) = finding.find_keys(environ).models
    assert (found.provider, found.key_variable) == ("gemini", "GOOGLE_API_KEY")
    (found,) = finding.find_keys(environ | {"GOOGLE_GEMINI_BASE_URL": "https://a.invalid/"}).models
    assert found.url == "https://a.invalid/v1beta/openai"


def test_model_that_fails_its_test_leads_to_the_next(servers, session):
    servers.ollama = {"small": TOOLS, "huge": TOOLS}
    servers.broken = ("huge",)
    assert offer(session, "7", "2", "")["model"] == "small"
    assert servers.prompted == ["huge", "small"]


@pytest.mark.parametrize(
    ("names", "answers"),
    [(["big:cloud"], [""]), (["renamed"], [""]), (["renamed", "big:cloud"], ["2", "", ""])],
)
def test_cloud_model_needs_an_explicit_yes(servers, session, capsys, names, answers):
    servers.ollama = dict.fromkeys(names, TOOLS)
    servers.remote = ("renamed",)
    refusal(session, capsys, *answers)
    assert not servers.prompted
    route = offer(session, *answers[: len(names) - 1], "y", "1", "2")
    assert (route["local"], route["price_out"], route.get("num_ctx")) == (False, "2USD", None)


def test_ollama_on_another_machine_is_not_contacted_without_a_yes(
    servers, session, capsys, monkeypatch
):
    asked = []

    async def record(_found, url):
        asked.append(url)

    monkeypatch.setattr(finding, "_find_ollama", record)
    monkeypatch.setenv("OLLAMA_HOST", "gpu.invalid")
    refusal(session, capsys, "")
    assert not asked
    refusal(session, capsys, "y")
    assert asked == ["http://gpu.invalid:11434"]


def test_key_in_the_environment_needs_a_yes_and_goes_only_to_its_server(
    servers, session, capsys, monkeypatch
):
    monkeypatch.setenv("PYTHON_KEYRING_BACKEND", "keyring.backends.fail.Keyring")
    monkeypatch.setenv("GEMINI_API_KEY", KEY)
    monkeypatch.setenv("GEMINI_BASE_URL", f"{servers.url}/v1")
    servers.listing = listing_of("imagen", "gemini-flash-latest", owner="google")
    refusal(session, capsys, "")
    assert not any(key for _, key in servers.requests)
    route = offer(session, "y", "")
    assert (route["model"], route["base_url"]) == ("gemini-flash-latest", f"{servers.url}/v1")
    assert servers.requests[-1][1] == KEY
    assert KEY not in session.home.config_path.read_text() + capsys.readouterr().err
    with terminal("lots", "2.00", "", "", ""):
        set_up_assistant(session)
    assert str(session.config().agent("assistant").spend.daily) == "2.00USD"


@pytest.fixture
def openai(servers, monkeypatch):
    monkeypatch.setenv("PYTHON_KEYRING_BACKEND", "keyring.backends.fail.Keyring")
    monkeypatch.setenv("OPENAI_API_KEY", KEY)
    monkeypatch.setenv("OPENAI_BASE_URL", f"{servers.url}/v1")
    return servers


def test_declined_key_is_named_in_the_hint(openai, session, capsys):
    assert "to use the key in OPENAI_API_KEY" in refusal(session, capsys, "")


def test_question_says_that_the_key_is_copied_into_the_vault(openai, session, capsys):
    with patch("click.confirm", return_value=False) as confirm:
        refusal(session, capsys)
    assert "vault" in confirm.call_args.args[0]


def test_only_chat_models_are_listed_for_the_assistant(openai, session, capsys):
    others = ("dall-e-3", "gpt-image-1", "tts-1", "whisper-1", "text-embedding-3-small")
    openai.listing = listing_of(*others, "gpt-4.1", "gpt-4o", owner="openai")
    with patch("click.prompt", side_effect=click.Abort) as prompt, pytest.raises(click.Abort):
        offer(session, "y")
    assert "the provider offers gpt-4.1, gpt-4o\n" in capsys.readouterr().err
    assert "assistant's model" in prompt.call_args.args[0]


def test_recommended_model_is_not_a_small_one(servers, session, capsys):
    said = refusal(session, capsys)
    assert "ollama pull qwen3:14b" in said
    assert "fails most everyday requests" in said


@pytest.mark.parametrize(
    ("size", "is_small"), [("3.2B", True), ("596.05M", True), ("14.8B", False), ("?", False)]
)
def test_small_model_is_offered_with_its_limits(servers, session, capsys, size, is_small):
    servers.ollama = {"some": TOOLS}
    servers.sizes = (("some", size),)
    assert offer(session, "")["model"] == "some"
    assert ("fails most everyday requests" in capsys.readouterr().err) == is_small


def test_llama_cpp_is_told_from_other_servers_on_its_port(servers, session, capsys):
    servers.listing = listing_of("model.gguf", owner="someone")
    refusal(session, capsys)
    servers.listing = (503, {"error": {"message": "Loading model"}})
    assert "loading" in refusal(session, capsys)
    servers.listing = listing_of("model.gguf")
    assert offer(session, "")["provider"] == "llama.cpp"


def test_chat_model_is_added_beside_an_embedding_model(servers, session):
    servers.ollama = {"llama3.2": TOOLS}
    words = ("models", "add", "ollama", "--model", "nomic-embed-text", "--no-test")
    run(session, (*words, "--url", servers.url))
    name = offer(session, "")["name"]
    assert ConfigEdit(session.home.config_path).get(("router", "default_route")) == name


def test_any_response_yields_printable_names_or_nothing(monkeypatch):
    chance = random.Random(1)
    keys = ("models", "data", "name", "id", "owned_by", "capabilities", "remote_host")
    keys += ("details", "parameter_size", "meta", "n_params")

    def value(depth):
        leaves = [None, 3, "", "a\x1b", "tools", "llamacpp", ["tools"]]
        if depth == 0 or chance.random() < 0.2:
            return chance.choice(leaves)
        if depth == 2:
            return [value(1) for _ in range(3)]
        return {key: value(depth - 1) for key in keys}

    async def get_json(*_):
        return 200, value(chance.choice((1, 3)))

    monkeypatch.setattr(finding, "get_json", get_json)
    results = [trio.run(finding.find_servers, "http://127.0.0.1:1", {}) for _ in range(200)]
    assert {model.model for found in results for model in found.models} == {"tools", "llamacpp"}


def test_unusable_notes_folder_is_asked_for_again(session):
    blocked = session.home.path / "notes"
    with terminal("", str(blocked), "/dev/null/notes", "~/a b", ""):
        set_up_assistant(session)
    folder = session.home.path.parent / "a b"
    assert session.config().agent("assistant").filesystem_writable == (str(folder),)
    assert folder.stat().st_mode & 0o077 == 0
    assert not blocked.exists()


def test_assistant_gets_no_folder_if_the_owner_declines_notes(session):
    with terminal("", "None", ""):
        set_up_assistant(session)
    assert session.config().agent("assistant").filesystem_allowed == ()
    assert not (session.home.path.parent / "akshi-notes").exists()


@pytest.mark.parametrize(("answer", "daily"), [("", None), ("2.00", "2.00EUR")])
def test_new_assistant_gets_only_a_typed_budget(servers, session, answer, daily):
    model = ("models", "add", "ollama", "--url", servers.url, "--model", "m", "--no-test", *PRICES)
    run(session, model)
    run(session, ("agents", "add", "assistant"), answer, *[""] * 4)
    spend = session.config().agent("assistant").spend
    assert (spend and str(spend.daily)) == daily


@pytest.mark.parametrize(
    "provider", [("ollama",), ("openai", "--no-key"), ("openai", "--key-env", "SOME_KEY")]
)
def test_complete_models_add_asks_nothing_and_prints_the_budget_command(
    servers, session, capsys, provider
):
    assert world.typed(session.home.path, "agents", "add", "assistant").code == 0
    model = ("--url", servers.url, "--model", "m", "--no-test", "--default", *PRICES)
    run(session, ("models", "add", *provider, *model))
    assert "agents allow assistant --budget 2.00EUR" in capsys.readouterr().err
    assert session.config().agent("assistant").spend is None


@pytest.mark.parametrize(("answer", "daily"), [("", None), ("3.00USD", "3.00USD")])
@pytest.mark.parametrize("asked", ["prices", "key"])
def test_models_add_dialog_grants_only_a_typed_budget(session, asked, answer, daily):
    assert world.typed(session.home.path, "agents", "add", "assistant").code == 0
    words = ("models", "add", "http://127.0.0.1:1/v1", "--model", "gpt-4.1", "--no-test")
    if asked == "prices":
        run(session, (*words, "--no-key"), "1USD", "2USD", answer)
    else:
        with patch("getpass.getpass", return_value=""):
            run(session, (*words, "--price-in", "1USD", "--price-out", "2USD"), answer)
    spend = session.config().agent("assistant").spend
    assert (spend and str(spend.daily)) == daily


def test_enter_in_models_add_gives_another_device_no_allowance(session, capsys):
    assert world.typed(session.home.path, "agents", "add", "assistant").code == 0
    device = Mock(approves=True, petname="laptop", scope=Mock(spend=None))
    words = ("models", "add", "http://127.0.0.1:1/v1", "--model", "gpt-4.1", "--no-test")
    with patch("identity.files.load_trust", return_value=[device]):
        run(session, (*words, "--no-key"), "1USD", "2USD", "3.00USD", "")
    assert "trust add laptop" in capsys.readouterr().err


def test_script_gives_the_assistant_no_budget(servers, session):
    model = ("models", "add", "ollama", "--url", servers.url, "--model", "m", "--no-test", *PRICES)
    assert world.typed(session.home.path, "agents", "add", "assistant").code == 0
    assert "needs a budget" in world.typed(session.home.path, *model).err
    run(session, (*model, "--replace", "--yes"))
    assert session.config().agent("assistant").spend is None


def test_short_key_is_accepted_for_a_local_server(servers, session):
    servers.key = "abc"
    servers.listing = listing_of("model.gguf")
    words = ("models", "add", "llama.cpp", "--url", servers.url)
    piped = world.typed(session.home.path, *words, stdin=b"abc\n")
    assert piped.code == 0
    scripted = routes_of(session)
    with patch("getpass.getpass", return_value="abc"):
        run(session, (*words, "--replace"), "")
    assert routes_of(session) == scripted
    assert routes_of(session)[0]["plain_key"] == "abc"
    assert world.typed(session.home.path, "models", "test").code == 0
    listed = world.typed(session.home.path, "models", "list", "--json").out
    assert "model.gguf" in listed
    assert "abc" not in listed


@pytest.mark.parametrize(
    ("url", "key"),
    [
        ("https://models.invalid", "abc"),
        ("http://127.0.0.1:1", KEY),
        ("http://127.0.0.1:1", "a\\n"),
    ],
)
def test_plain_key_must_be_short_and_stay_on_this_machine(session, url, key):
    session.home.config_path.write_text(
        f'[[router.routes]]\nname = "m"\nprovider = "openai"\nmodel = "m"\nbase_url = "{url}"\n'
        f'price_in = "0USD"\nprice_out = "0USD"\nplain_key = "{key}"\n'
    )
    checked = world.typed(session.home.path, "config", "check")
    assert checked.code == 2
    assert "plain_key" in checked.err
    assert KEY not in checked.err


@pytest.mark.parametrize("is_callable", [True, False])
def test_model_on_another_device_counts_only_if_it_answers(servers, capsys, is_callable):
    route = Mock(is_default=True, model="big", node="server")
    test = RouteTest("server.big", is_callable, 0.1, why="this node has no budget for it")
    session = Mock(call=lambda operation, *_: [test if operation is check else route])
    with nullcontext() if is_callable else pytest.raises(UsageError):
        offer_first_model(session)
    assert ("no budget" in capsys.readouterr().err) != is_callable
