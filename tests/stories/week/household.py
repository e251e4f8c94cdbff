"""A server with the assistant, a desktop with the documents agent, and the owner's phone."""

from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import telegram

from testnet.processes import NodeProcess
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import add_channel
from tests.http_server import LoopbackServer
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.sandbox.reader.photo_files import jpeg, quarters
from tests.stories.week.website import website

LEASE = (
    "Lease for Gartenstrasse 5, Berlin. Landlord: Herr Krause. Tenant: Ann Weber.",
    "The rent is 940 euros a month. The deposit is 2820 euros.",
    "The notice period of this lease is seven months.",
)
EXPENSES = (("Food", "12.40"), ("Transport", "3.20"), ("Food", "7.35"), ("Leisure", "9.00"))


@dataclass
class Household:
    """`notes` is on the server, `papers` on the desktop, and `downloads` on the phone."""

    server: world.Node
    desktop: world.Node
    phone: TelegramPhone
    web: LoopbackServer
    notes: Path
    papers: Path
    downloads: Path

    def send_photo(self, caption, data):
        files = self.phone.server.files
        file_id = f"file{len(files)}.jpg"
        files[file_id] = data
        size = telegram.PhotoSize(file_id, file_id, 320, 240, len(data))
        return self.phone.send(caption=caption, photo=[size])


def _write_files(notes, papers, downloads):
    for folder in (notes, papers, downloads):
        folder.mkdir()
    (notes / "shopping.md").write_text("# Shopping\n\n- eggs\n- bread\n")
    write_pdf(papers / "lease.pdf", *LEASE)
    rows = [
        f"2026-{month:02}-{day:02},{category},{amount}\n"
        for month in (3, 4, 5)
        for day in range(1, 31)
        for category, amount in EXPENSES
    ]
    (papers / "expenses.csv").write_text("Date,Category,Amount\n" + "".join(rows))
    write_pdf(downloads / "bill.pdf", "Electricity bill. Pay 84.20 euros within 14 days.")
    (downloads / "photo.jpg").write_bytes(jpeg(320, 240, quarters))


@contextmanager
def household(model_url):
    """Set up both devices with the commands in the guides, and yield them."""
    with world.directory() as directory, website() as web, fake_telegram() as api:
        notes, papers, downloads = (directory / name for name in ("notes", "papers", "downloads"))
        _write_files(notes, papers, downloads)
        proxy = f'[proxy]\nurl = "{web.url}"\nresolves = true\n'
        server = world.node(directory, "server", proxy, process=NodeProcess)
        desktop = world.node(directory, "desktop", process=NodeProcess)
        model = (model_url, "--name", "main", "--model", "relay", "--no-key", "--no-test")
        for node in (server, desktop):
            node.must("models", "add", *model, "--price-in", "3.00USD", "--price-out", "15.00USD")
        options = ("--labels", "--budget", "5.00USD")
        desktop.must("agents", "add", "documents", *options, "--cap", f"filesystem:{papers}")
        server.must("agents", "add", "assistant", *options)
        server.must("agents", "web", "assistant", "--search", web.url)
        server.must("agents", "allow", "assistant", f"filesystem:{notes}", "--write")
        server.must("memory", "on", "assistant")
        with world.running(server, desktop):
            invitation = server.must("devices", "add", "desktop", "--own-name", "server").out
            assert desktop.join(invitation, "--accept").code == 0
            desktop.wait_linked(server)
            server.must("agents", "allow", "assistant", "a2a:desktop/documents")
            phone = TelegramPhone(api)
            add_channel(server, phone, TOKEN, "telegram", "--api-url", api.url)
            yield Household(server, desktop, phone, web, notes, papers, downloads)
            assert api.violations == []
