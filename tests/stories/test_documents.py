"""The documents agent in its real sandbox, with a realistic folder."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.sandbox.builtin.documents_fixtures import topics
from tests.sandbox.builtin.pdf_files import write_pdf

pytestmark = pytest.mark.slow

NOTES = 100
AT_ONCE = 3


@contextmanager
def models():
    """Run a server that returns embeddings, and responds only once AT_ONCE prompts are waiting."""
    together = threading.Barrier(AT_ONCE, timeout=world.WAIT_S)

    class Handler(QuietHandler):
        def do_POST(self) -> None:
            asked = self.read_json()
            if "input" in asked:
                answer = {"embeddings": list(map(topics, asked["input"]))}
                kind, body = "application/json", json.dumps(answer)
            elif "messages" in asked:
                together.wait()
                choice = {"delta": {"content": "It has arrived."}, "finish_reason": "stop"}
                chunk = json.dumps({"choices": [{"index": 0, **choice}]})
                kind, body = "text/event-stream", f"data: {chunk}\n\ndata: [DONE]\n\n"
            else:
                self.send_error(404)
                return
            self.send_body(200, body, kind)

    with LoopbackServer(Handler) as server:
        yield f"{server.url}/v1"


def write_folder(folder) -> None:
    for number in range(NOTES):
        note = folder / f"year {number % 20}" / f"note {number}.md"
        note.parent.mkdir(parents=True, exist_ok=True)
        note.write_text(f"Parcel code{number} has arrived.\r\n", ("utf-8", "utf-16")[number % 2])
    (folder / "lease.txt").write_text("Pets are not permitted.")
    write_pdf(folder / "manual.pdf", "Fill it.", "Descale the boiler.", image_bytes=5_000_000)
    write_pdf(folder / "locked.pdf", "The fee is a secret.", password="secret")


def test_documents_agent_indexes_answers_concurrently_and_forgets_denied_folder() -> None:
    with world.directory() as directory, models() as url:
        write_folder(folder := directory / "My Papers")
        node = world.node(directory, "host")

        def ask(text: str) -> str:
            return node.process.client.ask("self/documents", text)

        def wait_reading(words: str) -> None:
            show = ("agents", "show", "documents")
            world.wait_until(lambda: words in node.must(*show).out, words)

        with world.running(node):
            node.must("agents", "add", "documents", "--cap", f"filesystem:{folder}")
            wait_reading(f"{NOTES + 3} of {NOTES + 3} files read, 1 unreadable or incomplete")
            assert "\n\nNot read:\n- My Papers/locked.pdf: " in ask("status")
            assert "My Papers/manual.pdf, page 2:\n> Descale the boiler." in ask("descaling")
            (folder / "year 17" / "note 77.md").unlink()
            (folder / "year 0" / "note 0.md").write_text("Parcel code77 is lost.")
            assert "year 0/note 0.md:\n> Parcel code77 is lost.\n\nNot read" in ask("code77")

            node.must("models", "add", "ollama", "--model", "nomic-embed-text", "--url", url)
            wait_reading(f"embeddings for {NOTES + 2} of {NOTES + 2} passages")
            node.must("models", "add", url, "--model", "talker", "--name", "talker", "--no-test")
            with ThreadPoolExecutor(AT_ONCE) as pool:
                answers = list(pool.map(ask, ("May I keep a dog?", "code5", "code6")))
            assert all(answer.startswith("It has arrived.") for answer in answers), answers
            assert "- My Papers/lease.txt" in answers[0]

            node.must("agents", "deny", "documents", f"filesystem:{folder}")
            wait_reading("0 of 0 files read")
            files = (node.home / "agents").glob("documents.db*")
            assert not any(b"boiler" in file.read_bytes() for file in files)
