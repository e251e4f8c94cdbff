"""The document reader as an agent uses it: through the gate, in its real process and jail."""

import base64
import json
import os
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from sandbox.agents import readers
from sandbox.agents.attempt import Attempt
from sandbox.agents.readers import Readers
from sandbox.capabilities.filesystem import FilePiece
from sandbox.capabilities.reader import DocumentSource
from sandbox.errors import FaultCode
from sandbox.runtimes.native.program import NativeJail
from tests.akshi_mesh.http.world import OneSecret
from tests.sandbox.agents.scripted_guest import Guest
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.sandbox.fakes import FakeNode, spec, task
from tests.sandbox.reader.excel_files import xlsx
from tests.sandbox.reader.open_document_files import cell, ods, row
from tests.sandbox.reader.photo_files import jpeg, quarters, read_png

pytestmark = pytest.mark.slow("processes")

TOKEN = "sk-live-4f9a1c7e2b8d6053"


class Shelf:
    """An agent that may read one folder."""

    def __init__(self, root: Path, service: Readers, **changes) -> None:
        self.root, self.node, self.service = root, FakeNode(), service
        context = self.node.host_context()
        context.ports.readers = service
        context.ports.secrets = OneSecret(TOKEN, "https://example.org")
        agent = spec(**{"filesystem_allowed": (str(root),)} | changes)
        self._call = Guest(Attempt(context.agent_context(agent), task()))

    async def ask(self, what: str, **asked):
        url = f"http://reader.akshi.internal/{what}"
        request = {"url": url, "method": "POST", "body": json.dumps(asked)}
        answer = await self._call("http-fetch.fetch", json.dumps(request))
        return json.loads(json.loads(answer)["body"]) if isinstance(answer, str) else answer

    async def texts(self, name: str) -> list[str]:
        answer = await self.ask("file", path=f"/shelf/{name}")
        return [section["text"] for section in answer["sections"]]

    @property
    def process(self):
        (process,) = self.service._idle.values()
        return process


@asynccontextmanager
async def shelf_in(place: Path, jail=None, **changes):
    (place / "shelf").mkdir()
    service = Readers(jail=jail)
    async with trio.open_nursery() as nursery:
        await nursery.start(service.run)
        yield Shelf(place / "shelf", service, **changes)
        nursery.cancel_scope.cancel()


def before_start(monkeypatch, code: str) -> None:
    """Let each reader run `code` in its jail, before it serves."""
    monkeypatch.setattr(readers, "_START", readers._START.replace("main()", f"{code}\nmain()"))


async def test_reader_process_is_reused_masks_secrets_and_restarts(tmp_path) -> None:
    async with shelf_in(tmp_path) as shelf:
        (shelf.root / "a.txt").write_text(f"key={TOKEN}")
        (shelf.root / "b.html").write_text(f"<p>{TOKEN[:9]}<b>{TOKEN[9:]}</b>")
        write_pdf(shelf.root / "c.pdf", "The rent is 940.", image_bytes=2_000_000)
        assert await shelf.texts("a.txt") == [f"key={'*' * len(TOKEN)}"]
        first = shelf.process
        assert await shelf.texts("b.html") == ["*" * len(TOKEN)]
        assert await shelf.texts("c.pdf") == ["The rent is 940."]
        assert shelf.process is first
        os.kill(first._pipes.pid, signal.SIGKILL)
        await first._pipes.wait()
        assert await shelf.texts("c.pdf") == ["The rent is 940."]


async def test_long_text_is_paginated_even_when_another_file_is_read_between(tmp_path) -> None:
    async with shelf_in(tmp_path) as shelf:
        lines = [f'line {number} of "größe"' for number in range(30_000)]
        (shelf.root / "long.txt").write_text("\n".join(lines))
        (shelf.root / "short.txt").write_text("tea")
        after, got, turns = "", [], 0
        while after is not None:
            answer = await shelf.ask("file", path="/shelf/long.txt", after=after)
            got += [line for section in answer["sections"] for line in section["text"].split("\n")]
            after, turns = answer["next"], turns + 1
            if turns == 2:
                assert await shelf.texts("short.txt") == ["tea"]
        assert (got, turns > 3) == (lines, True)


async def test_gate_checks_reader_paths_like_file_reads(tmp_path) -> None:
    (tmp_path / "other.txt").write_text("tea")
    async with shelf_in(tmp_path) as shelf:
        (shelf.root / "link.txt").symlink_to(tmp_path / "other.txt")
        for asked, code in [
            ({"path": "/other/a.txt"}, FaultCode.NOT_ALLOWED),
            ({"path": "/shelf/link.txt"}, FaultCode.NOT_ALLOWED),
            ({"path": "/shelf/../other.txt"}, FaultCode.INVALID),
            ({"path": "/shelf/missing.txt"}, FaultCode.INVALID),
            ({"path": "/shelf/a.txt", "after": "-1"}, FaultCode.INVALID),
            ({"path": 7}, FaultCode.INVALID),
        ]:
            assert (await shelf.ask("file", **asked)).code is code, asked
        assert (await shelf.ask("part", url="https://example.org/a")).code is FaultCode.INVALID
        assert not shelf.service._idle


async def test_reader_without_filesystem_capability_reads_only_message_parts(tmp_path) -> None:
    async with shelf_in(tmp_path, capabilities=frozenset(), filesystem_allowed=()) as shelf:
        refusal = await shelf.ask("file", path="/shelf/a.txt")
        assert refusal.code is FaultCode.CAPABILITY_DENIED
        assert refusal.why.endswith("filesystem (for /shelf)")
        answer = await shelf.ask(
            "part", raw=base64.b64encode(b"a,b\n1,2").decode(), filename="a.csv"
        )
        assert answer["sections"] == [{"text": "1 | 2", "header": "a | b"}]


async def test_page_that_kills_the_reader_does_not_affect_other_pages(
    tmp_path, monkeypatch
) -> None:
    before_start(
        monkeypatch,
        "from sandbox.reader import kinds, pdf, serve\n"
        "serve.STEP_CPU_S, read = 0.2, pdf.PdfFile.read\n"
        "pdf.PdfFile.read = lambda self, at: sum(iter(int, 1)) if at == 2 else read(self, at)\n"
        "kinds.csv_blocks = lambda text: [bytes(2 << 30)]",
    )
    async with shelf_in(tmp_path) as shelf:
        write_pdf(shelf.root / "a.pdf", "one", "two", "three")
        answer = await shelf.ask("file", path="/shelf/a.pdf")
        assert [section["text"] for section in answer["sections"]] == ["one", "three"]
        assert [(note["page"], note["why"]) for note in answer["notes"]] == [
            (2, "it is broken, or too complex")
        ]
        (shelf.root / "b.csv").write_text("a,b")
        (note,) = (await shelf.ask("file", path="/shelf/b.csv"))["notes"]
        assert note["why"] == "it takes too much memory or time"


BOTH_JAILS = pytest.mark.parametrize(
    "jail", [None, NativeJail(None, "no landlock")], ids=["native", "worker"]
)


@BOTH_JAILS
async def test_reader_outlives_the_threads_of_the_node(tmp_path, monkeypatch, jail):
    """Trio ends a thread after ten idle seconds, and a read on a busy machine takes longer."""
    threads = []

    async def run_sync(function, *arguments, **_):
        threads.append(thread := ThreadPoolExecutor(1))
        return thread.submit(function, *arguments).result()

    def end_threads():
        while threads:
            with threads.pop() as thread:
                entry = Path(f"/proc/self/task/{thread.submit(threading.get_native_id).result()}")
            while entry.exists():  # the kernel is done with it shortly after `join`
                time.sleep(0.001)

    async def read(offset, size):
        if offset:  # the reader has started, and is in the middle of the file
            end_threads()
        return FilePiece(book[offset : offset + size], len(book), 0, "")

    picture = random.Random(0).randbytes(readers.BLOCK_BYTES * 2).hex()
    book = xlsx("<row><c><v>7</v></c></row>", more={"xl/media/a": picture})
    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)
    async with shelf_in(tmp_path, jail) as shelf:
        source = DocumentSource("a.xlsx", "", read, table_form="sheet 0")
        answer = json.loads(await shelf.service.read(None, source, 0))
    end_threads()
    assert (answer["notes"], answer["sections"]) == ([], [{"text": '[1, ["7"], "n", {}]'}])


@BOTH_JAILS
@pytest.mark.parametrize("trouble", ["no CPU", "no memory"])
async def test_overloaded_machine_is_not_blamed_on_the_file(tmp_path, monkeypatch, jail, trouble):
    ask = readers._ReaderProcess.ask

    async def overloaded(process, *arguments):
        pid = process._pipes.pid
        while children := Path(f"/proc/{pid}/task/{pid}/children").read_text():
            pid = int(children)
        os.kill(pid, signal.SIGSTOP if trouble == "no CPU" else signal.SIGKILL)
        return await ask(process, *arguments)

    async with shelf_in(tmp_path, jail) as shelf:
        write_pdf(shelf.root / "a.pdf", "one")
        with monkeypatch.context() as patch:
            patch.setattr(readers._ReaderProcess, "ask", overloaded)
            if trouble == "no CPU":
                patch.setattr(readers, "ANSWER_S_MAX", 0.01)
            fault = await shelf.ask("file", path="/shelf/a.pdf")
        assert getattr(fault, "code", fault) is FaultCode.UNAVAILABLE
        assert await shelf.texts("a.pdf") == ["one"]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGXCPU])
async def test_only_a_killed_tesseract_makes_the_read_fail(tmp_path, monkeypatch, number):
    before_start(
        monkeypatch,
        "import subprocess\nfrom sandbox.reader import ocr, pdf\n"
        f"def ended(*_): raise subprocess.CalledProcessError(-{number}, 'tesseract')\n"
        "ocr.recognise, ocr.has_tesseract = ended, lambda: True\n"
        "pdf._is_picture = lambda *_, **__: True",
    )
    async with shelf_in(tmp_path) as shelf:
        write_pdf(shelf.root / "a.pdf", "one")
        answer = await shelf.ask("file", path="/shelf/a.pdf")
    if number == signal.SIGKILL:
        assert getattr(answer, "code", answer) is FaultCode.UNAVAILABLE
    else:
        assert "tesseract" in answer["notes"][0]["remedy"]


SAMPLES = {
    "c.md": (b"# C#\n[a]: http://b\xc3\xbc.example\n\np | q\n-|-\n1 | &auml;", "'p | q'"),
    "d.html": (b"<font>10<sup>6", "10^6"),
    "e.xlsx": (xlsx('<row><c s="1"><v>46023</v></c></row>'), "2026-01-01"),
    "f.ods": (ods(Rents=row(cell("tea"))), "tea"),
    "g.eml": (b"Subject: =?iso-8859-2?q?=A3?=\nDate: 1 May 2026 10:00 +0200\n\ntea", "Ł"),
}


@BOTH_JAILS
async def test_photo_is_scaled_down_in_both_jails_and_only_on_request(tmp_path, jail):
    raw = base64.b64encode(jpeg(3_136, 64, quarters)).decode()
    async with shelf_in(tmp_path, jail) as shelf:
        (section,) = (await shelf.ask("part", raw=raw, **{"as": "image"}))["sections"]
        assert read_png(base64.b64decode(section["text"])) == (1_568, 32, "0123")
        assert (await shelf.ask("part", raw=raw))["kind"] == "other"
        assert (await shelf.ask("part", raw=raw, **{"as": "video"})).code == FaultCode.INVALID


@BOTH_JAILS
async def test_reader_works_in_both_jails_without_file_or_socket_access(
    tmp_path, monkeypatch, jail
):
    (tmp_path / "key").write_text("secret")
    tmp_path.chmod(0o755)
    before_start(
        monkeypatch,
        "import socket\nfrom sandbox.reader import kinds\n"
        "def tried(act):\n"
        "    try: return f'got {act()}'\n"
        "    except OSError: return 'refused'\n"
        "kinds.csv_blocks = lambda path: [tried(lambda: open(path)), tried(socket.socket)]",
    )
    async with shelf_in(tmp_path, jail) as shelf:
        (shelf.root / "try.csv").write_text(str(tmp_path / "key"))
        assert await shelf.texts("try.csv") == ["refused\n\nrefused"]
        write_pdf(shelf.root / "a.pdf", "The rent is 940.")
        (shelf.root / "b.txt").write_bytes("公寓的租金是每月940欧元。".encode("gbk"))
        assert await shelf.texts("a.pdf") == ["The rent is 940."]
        assert await shelf.texts("b.txt") == ["公寓的租金是每月940欧元。"]
        for name, (data, word) in SAMPLES.items():  # every library loads without file access
            (shelf.root / name).write_bytes(data)
            answer = await shelf.ask("file", path=f"/shelf/{name}")
            assert (word in str(answer["sections"]), answer["notes"]) == (True, []), name
