"""The dialog of `agents add documents`, on a stopped node."""

from unittest.mock import Mock, patch

import pytest

from akshi_mesh.cli.session import Session
from akshi_mesh.commands.inference.followed_models import offer_models
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.inference.operations import RouteInfo, routes
from akshi_mesh.program.main import main
from identity.keys import SigningKey
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.inference.local_servers import TOOLS, serving
from tests.obedient_model import ROUTE
from tests.promises import world

LOCAL = ROUTE.format(port=9)
FREE = LOCAL + 'local = false\nprice_in = "0EUR"\nprice_out = "0EUR"\n'
PAID = FREE.replace("0EUR", "2EUR")


@pytest.fixture
def directory():
    with world.directory() as directory:
        (directory / "papers").mkdir()
        yield directory


def add_documents(directory, route, *answers):
    """Answer the dialog, and return the exit code and the configured agents."""
    node = world.node(directory, "ann", route)
    with terminal(str(directory / "papers"), *answers):
        code = main(["agents", "add", "documents", "--home", str(node.home)])
    return code, ConfigEdit(node.home / "runtime.toml").check().agents


def test_local_model_needs_no_consent(directory):
    code, (spec,) = add_documents(directory, LOCAL)
    assert (code, spec.spend) == (0, None)


@pytest.mark.parametrize("route", [FREE, PAID], ids=["free", "paid"])
@pytest.mark.parametrize("answer", ["", "n"])
def test_hosted_model_gets_no_documents_without_a_yes(directory, route, answer):
    assert add_documents(directory, route, answer) == (2, ())


def test_hint_after_a_refusal_leads_to_a_local_model(directory):
    home = ["--home", str(world.node(directory, "ann", FREE).home)]
    with serving() as servers:
        servers.ollama = {"llama3.2:latest": TOOLS}
        with terminal("llama3.2:latest"):
            assert main(["models", "add", "ollama", "--default", "--url", servers.url, *home]) == 0
    with terminal(str(directory / "papers")):
        assert main(["agents", "add", "documents", *home]) == 0


def test_typed_budget_is_in_the_currency_of_the_accepted_model(directory):
    code, (spec,) = add_documents(directory, PAID, "y", "2")
    assert (code, spec.spend.daily.currency) == (0, "EUR")


def test_offer_says_when_no_device_has_a_model(capsys):
    offer_models(Mock(**{"call.return_value": []}))
    assert "models add 'NODE/*'" in capsys.readouterr().err


def test_script_is_told_who_gets_the_passages_and_is_not_asked(directory):
    node = world.node(directory, "ann", PAID)
    added = node.must("agents", "add", "documents", "--cap", f"filesystem:{directory / 'papers'}")
    assert "passages of your documents go to the model local" in added.err
    assert ConfigEdit(node.home / "runtime.toml").check().agent("documents").spend is None


def test_terminal_asks_for_a_budget_if_a_followed_model_is_paid(directory):
    follow = f'[[router.follow]]\nname = "server"\nnode = "{SigningKey(bytes(32)).did}"\n'
    node = world.node(directory, "ann", follow)
    home = ["--home", str(node.home)]
    paid = RouteInfo("server.big", "openai", "big", "", "", False, False, "1EUR", "2EUR", 1, (), "")
    call = Session.call

    def with_paid_model(session, operation, *arguments, **options):
        return [paid] if operation is routes else call(session, operation, *arguments, **options)

    folder = f"filesystem:{directory / 'papers'}"
    with terminal("3"), patch.object(Session, "call", with_paid_model):
        assert main(["agents", "add", "documents", "--cap", folder, *home]) == 0
    assert str(ConfigEdit(node.process.config).check().agent("documents").spend.daily) == "3.00EUR"


def test_last_hint_lets_the_local_assistant_ask_the_agent(directory):
    node = world.node(directory, "ann", LOCAL)
    node.must("agents", "add", "assistant", "--name", "ada")
    folder = f"filesystem:{directory / 'papers'}"
    added = node.must("agents", "add", "documents", "--name", "papers", "--cap", folder)
    node.must(*added.err.rpartition("akshi-node ")[2].split())
    spec = ConfigEdit(node.home / "runtime.toml").check().agent("ada")
    assert spec.peers_allowed == ("self/papers",)
