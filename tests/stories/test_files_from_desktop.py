"""The assistant on a server gets whole files from the documents agent on the owner's desktop."""

import random
from types import SimpleNamespace

import pytest

from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf

pytestmark = pytest.mark.slow("extended")


@pytest.fixture(scope="module")
def home():
    with world.directory() as directory, obedient_model() as model, fake_telegram() as telegram:
        papers = directory / "papers"
        papers.mkdir()
        write_pdf(papers / "Lease.pdf", "The notice period is three months.")
        with (papers / "Lease.pdf").open("ab") as file:
            file.write(b"%" + random.Random(1).randbytes(200_000).hex().encode())
        (papers / "bank.csv").write_text("Date;Kind;Amount\n" + "14.03.2026;Food;1,10\n" * 3_000)
        server = world.node(directory, "server", model.route)
        desktop = world.node(directory, "desktop", model.route)
        server.must("agents", "add", "assistant", "--labels")
        desktop.must("agents", "add", "documents", "--cap", f"filesystem:{papers}")
        with world.running(server, desktop):
            invitation = server.must("devices", "add", "desktop", "--own-name", "server").out
            assert desktop.join(invitation, "--accept").code == 0
            desktop.wait_linked(server)
            server.must("agents", "allow", "assistant", "a2a:desktop/documents")
            phone = TelegramPhone(telegram)
            pair(server, phone, agent="assistant")
            yield SimpleNamespace(server=server, desktop=desktop, phone=phone, papers=papers)


def test_desktop_hands_over_files_without_approval_until_it_restricts_the_server(home):
    def say(request):
        return home.server.must("task", "send", "self/assistant", request, "--timeout", "2m").out

    home.phone.send(call("find_files", query="notice") + call("send_file", path="the lease"))
    assert home.phone.see(file="Lease.pdf")["data"] == (home.papers / "Lease.pdf").read_bytes()
    total = call("total_table", path="bank", column="amount", match="food", period="March")
    assert "3300.00 in 3000 rows" in say(total)

    home.desktop.must("trust", "add", "server", "--until", "7d")
    assert "gives only excerpts" in say(call("send_file", path="lease"))
    home.desktop.process.stop()
    assert "desktop/documents is offline" in say(call("send_file", path="lease"))

    home.server.must("trust", "add", "desktop", "--until", "7d")  # this ends the rule
    home.phone.send(call("send_file", path="payslip"))
    assert "metadata" in home.phone.see("Send me this file: payslip")["text"]
