"""A device that missed the offer in `join` still gets the server's paid model, and a budget."""

import pytest

from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.devices.world import trusted_by
from tests.obedient_model import call, obedient_model, reply_to
from tests.promises import world

pytestmark = pytest.mark.slow
CLAUSE = "The notice period is seven months."
PRICES = 'price_in = "1USD"\nprice_out = "2USD"\n'


def reply(messages):
    is_assistant = "Agents:" in messages[0]["content"]
    return reply_to(messages) if is_assistant else {"content": "Seven months, by the lease."}


def check_join_creates_no_node_unasked(invitation, home):
    for options, answers in ((["--accept"], ()), ([], ("y", "n"))):
        with terminal(*answers):
            assert main(["join", invitation, *options, "--home", str(home)]) == 2
        assert not home.exists()


def test_documents_dialog_offers_the_model_and_its_last_hint_completes_the_setup(capsys):
    with world.directory() as directory, obedient_model() as model:
        model.reply_to = reply
        (folder := directory / "papers").mkdir()
        (folder / "lease.txt").write_text(CLAUSE)
        server = world.node(directory, "server", model.route + PRICES)
        desktop = world.node(directory, "desktop")
        server.must("agents", "add", "assistant", "--budget", "1USD")
        server.must("agents", "labels", "assistant", "--on")

        def add_documents(*answers):
            with terminal(str(folder), *answers):
                return main(["agents", "add", "documents", "--home", str(desktop.home)])

        with world.running(server, desktop):
            invitation = server.must("devices", "add", "desktop", "--own-name", "server").out
            check_join_creates_no_node_unasked(invitation.strip(), directory / "fresh")
            assert "models add 'server/*'" in desktop.join(invitation, "--accept").err
            assert add_documents("", "") == 2  # Enter accepts the model, but sends it no documents
            assert add_documents("y", "2.00", "y") == 0
            command = capsys.readouterr().err.rpartition("on server, run: akshi-node ")[2]
            assert "needs no approval" in server.must(*command.split()).err
            world.wait_until(lambda: trusted_by(desktop)["server"]["spend"], "the server's budget")
            question = call("ask_agent", agent="desktop/documents", message="notice period")
            assert "Seven months, by the lease." in server.ask("self/assistant", question)["text"]

            assert "research has no budget" in desktop.must("agents", "add", "research").err
