"""Commands accept values as people type and paste them, or say what to type instead."""

import json
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.commands.agents.env_files import environment_from
from akshi_mesh.errors import UsageError
from akshi_mesh.features.inference.proposals import refuse_provider_prefix
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.features.mcp.adding import permissions
from akshi_mesh.features.mcp.adding.recipe import from_json
from akshi_mesh.program.main import main
from akshi_mesh.transport.address import Address
from identity.errors import Malformed
from identity.pasted import bare_code
from identity.recovery_code import format_recovery_code, recovery_key

CODE = format_recovery_code(bytes(range(16)))
WRAPPERS = ['"{}"', "“{}”.", "`{}`", "{}.", "<{}>", "\ufeff{}\u200b"]


@pytest.fixture
def run(tmp_path, capsys, monkeypatch):
    def run(*words):
        code = main(["--home", str(tmp_path / "home"), *words])
        return code, " ".join(capsys.readouterr().err.split())

    monkeypatch.chdir(tmp_path)
    assert run("init")[0] == 0
    return run


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_pasted_codes_ignore_punctuation_and_invisible_characters(wrapper):
    typed = wrapper.format(CODE.replace("-", "\N{EN DASH}"))
    assert recovery_key(typed).public_key == recovery_key(CODE).public_key
    address = Address.parse("127.0.0.1:4820")
    invitation = Invitation(bytes(32), bytes(16), "default", (address,), ())
    assert Invitation.parse(wrapper.format("\u200b".join(str(invitation)))) == invitation


def test_recovery_code_with_a_missing_character_is_refused():
    with pytest.raises(Malformed):
        recovery_key(f'"{CODE[:-1]}"')


@settings(max_examples=100, derandomize=True)
@given(st.text())
def test_bare_code_is_idempotent(text):
    assert bare_code(bare_code(text)) == bare_code(text)


def test_budget_in_a_spelled_out_currency_gets_a_note(run):
    assert "did you mean EUR?" in run("agents", "allow", "clerk", "--budget", "2.00EURO")[1]
    assert "did you mean" not in run("agents", "allow", "clerk", "--budget", "2.00EUR")[1]


@pytest.mark.parametrize("model", ["gpt-5", "gpt-4.1"])
def test_models_add_suggests_the_model_option_for_a_provider_prefix(run, model):
    code, printed = run("models", "add", f"openai/{model}")
    assert code == 2
    assert f"models add openai --model {model}" in printed


def test_provider_prefix_is_allowed_for_a_peer_of_that_name():
    refuse_provider_prefix("ollama/llama3", lambda name: name == "ollama")
    with pytest.raises(UsageError):
        refuse_provider_prefix("ollama/llama3", lambda _: False)


@pytest.mark.parametrize(
    ("files", "copied"),
    [
        (["URL=h:${PORT:-8080}"], {"URL": "h:8080"}),
        (["PORT=1\nURL=h:${PORT:-8080}"], {"PORT": "1", "URL": "h:1"}),
        (["URL=old\nHOST=a", "URL=${HOST}/x"], {"URL": "a/x", "HOST": "a"}),
        (["FLAGS=-a", "FLAGS=${FLAGS} -b"], {"FLAGS": "-a -b"}),
        (["HOST=a\nURL=${HOST}/x", "HOST=b"], {"HOST": "b", "URL": "b/x"}),
        (["MY_TOKEN=abc", "OTHER=${MY_TOKEN:-none}"], {}),
        (["OTHER=${MY_TOKEN:-abc}"], {}),
    ],
)
def test_copy_env_expands_references_but_never_to_a_secret(tmp_path, files, copied):
    names = [f"{number}.env" for number in range(len(files))]
    for name, text in zip(names, files, strict=True):
        (tmp_path / name).write_text(text)
    assert environment_from(tmp_path, names) == copied


def test_mcp_variable_with_an_empty_default_is_empty():
    recipe = from_json('{"command": "server", "env": {"TOKEN": "${TOKEN:-}"}}', "server", {})
    dialog = SimpleNamespace(environ={})
    assert permissions.variables(recipe.env, (), dialog, optional=recipe.optional) == {"TOKEN": ""}


def test_mcp_add_offers_the_servers_of_a_file_given_as_the_name(run, tmp_path):
    servers = {"git": {"command": "a"}, "notes": {"command": "b"}}
    (tmp_path / ".mcp.json").write_text(json.dumps({"mcpServers": servers}))
    code, printed = run("mcp", "add", ".mcp.json")
    assert code == 2
    assert "git, notes" in printed
    assert "mcp add git" in printed
