"""The assistant for documents in its real sandbox, with a folder as people have one."""

import os
import shutil

import pytest

from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf

pytestmark = pytest.mark.slow

NOTES = 1_500


def write_folder(folder) -> None:
    for number in range(NOTES):
        note = folder / f"year {number % 20}" / f"note {number}.md"
        note.parent.mkdir(parents=True, exist_ok=True)
        note.write_text(f"Parcel code{number} has arrived.\r\n", ("utf-8", "utf-16")[number % 2])
    (folder / "Kündigung.txt").write_bytes("Die Frist beträgt drei Monate.".encode("latin-1"))
    write_pdf(folder / "manual.pdf", "Fill it.", "Descale the boiler.", image_bytes=25_000_000)
    write_pdf(folder / "bank.pdf", "The fee is 12 crowns.", password="", algorithm="RC4-128")
    write_pdf(folder / "paper.pdf", "Otters hold hands.", password="", algorithm="AES-128")
    write_pdf(folder / "wages.pdf", "The bonus is 7 crowns.", password="", algorithm="AES-256")
    write_pdf(folder / "locked.pdf", "The fee is a secret.", password="secret")
    write_pdf(folder / "scan.pdf", "", image_bytes=300_000)
    os.truncate(shutil.copy(folder / "manual.pdf", folder / "cut.pdf"), 45_000_000)


def test_it_reads_a_large_folder_once_and_follows_its_changes() -> None:
    with world.directory() as directory:
        write_folder(folder := directory / "My Papers")
        node = world.node(directory, "host")
        with world.running(node):
            node.must("agents", "add", "documents", "--allow", f"filesystem:{folder}")

            def ask(text: str) -> str:
                return node.must("task", "send", "self/documents", text, "--timeout", "9m").out

            def pieces() -> int:
                (agent,) = node.must("agents", "show", "documents", "--json").objects
                return agent["calls"]["filesystem.read-piece"]

            assert ask("read on") == (
                f"I have read {NOTES + 8} of {NOTES + 8} files in My Papers.\n\nNot read:\n"
                "- My Papers/cut.pdf: it is broken, or no PDF\n"
                "- My Papers/locked.pdf: it is encrypted\n"
                "- My Papers/scan.pdf: it has no text, as a scan\n"
            )
            read = pieces()
            assert read < NOTES + 30
            assert "My Papers/manual.pdf, page 2:\n> Descale the boiler." in ask("descaling")
            assert "My Papers/bank.pdf, page 1:\n> The fee is 12 crowns." in ask("the fees")
            assert "My Papers/paper.pdf, page 1:\n> Otters hold hands." in ask("otters")
            assert "My Papers/wages.pdf, page 1:\n> The bonus is 7 crowns." in ask("bonus")
            assert "> Die Frist beträgt drei Monate." in ask("Wann kann ich kündigen?")
            assert "My Papers/year 17/note 777.md:\n" in ask("Where is code777?")
            (folder / "year 17" / "note 777.md").unlink()
            (folder / "year 0" / "note 0.md").write_text("Parcel code777 is lost.")
            assert ask("code777").endswith("year 0/note 0.md:\n> Parcel code777 is lost.\n")
            assert pieces() == read + 1
            assert (node.home / "node.db").stat().st_size < 10 << 20
