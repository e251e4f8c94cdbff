"""Benchmark the documents agent: PDF indexing, queries over many files, and index size.

All times are CPU times of the node and its child processes. The node has no model, so answers only
quote passages. Word frequencies follow Zipf's law, as in natural language.
"""

import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Final

from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import temporary_directory, tree_cpu_s
from testnet.processes import NodeProcess, Testnet

PAGES = 300
LINES = 45
LINE_WORDS = 12
QUESTIONS = 20
VOCABULARY = 30_000
AGENT: Final = """
[[agents]]
name = "documents"
builtin = "documents"
capabilities = {{ filesystem = true, database = true, inference = true }}
filesystem = {{ allowed = ["{folder}"] }}
"""


class MadeUpLanguage:
    """Generates text from random words, with short words being the most frequent."""

    def __init__(self) -> None:
        self._rng = rng = random.Random(1)
        syllables = [
            consonant + ending
            for consonant in "bdfghklmnprstvw"
            for ending in ("a", "e", "i", "o", "un")
        ]
        lengths = (1 + min(rank.bit_length() // 4, 3) for rank in range(VOCABULARY))
        self._words = ["".join(rng.choices(syllables, k=length)) for length in lengths]
        self._weights = list(accumulate(1 / rank for rank in range(1, VOCABULARY + 1)))

    def words(self, count: int) -> list[str]:
        return self._rng.choices(self._words, cum_weights=self._weights, k=count)

    def text(self, sentences: int) -> str:
        return " ".join(f"{' '.join(self.words(15))}." for _ in range(sentences))


class RunningAssistant:
    """A running node with the documents agent, and the directory that the agent indexes."""

    def __init__(self, node: NodeProcess, folder: Path) -> None:
        self.node = node
        self.folder = folder

    def ask(self, text: str) -> tuple[str, float]:
        """Ask the agent a question, and return its answer and the CPU seconds used."""
        assert self.node.process is not None, "the node must be running"
        before_s = tree_cpu_s(self.node.process.pid)
        answer = str(self.node.client.ask("self/documents", text))
        return answer, tree_cpu_s(self.node.process.pid) - before_s

    def read(self, files: int) -> float:
        """Run the agent until it has indexed the given number of files. Return the CPU seconds."""
        total_s = 0.0
        answer = ""
        while not answer.startswith(f"I have read {files} of {files} files"):
            answer, cpu_s = self.ask("read on")
            assert "full" not in answer, answer
            total_s += cpu_s
        return total_s


@contextmanager
def assistant() -> Iterator[RunningAssistant]:
    with temporary_directory() as path:
        folder = path / "papers"
        folder.mkdir()
        (folder / "first.pdf").write_bytes(pdf(MadeUpLanguage(), pages=1))
        node = NodeProcess.create("a", path / "a", AGENT.format(folder=folder))
        with Testnet([node]).running():
            running = RunningAssistant(node, folder)
            running.read(1)
            yield running


def pdf(language: MadeUpLanguage, *, pages: int) -> bytes:
    """Return a PDF whose words are placed one by one, as in justified text."""
    kids = " ".join(f"{4 + 2 * page} 0 R" for page in range(pages))
    objects = [
        "<</Type/Catalog/Pages 2 0 R>>",
        f"<</Type/Pages/Kids[{kids}]/Count {pages}/MediaBox[0 0 595 842]>>",
        "<</Type/Font/Subtype/Type1/BaseFont/Helvetica>>",
    ]
    for page in range(pages):
        lines = (f"[({')-333('.join(language.words(LINE_WORDS))})]TJ T*" for _ in range(LINES))
        text = f"BT/F 10 Tf 16 TL 50 790 Td {' '.join(lines)} ET"
        resources = "/Resources<</Font<</F 3 0 R>>>>"
        objects.append(f"<</Type/Page/Parent 2 0 R{resources}/Contents {5 + 2 * page} 0 R>>")
        objects.append(f"<</Length {len(text)}>>stream\n{text}\nendstream")
    parts = ["%PDF-1.4\n", *(f"{at} 0 obj\n{body}\nendobj\n" for at, body in enumerate(objects, 1))]
    *starts, end = accumulate(map(len, parts))
    table = "".join(f"{start:010} 00000 n \n" for start in starts)
    trailer = f"trailer<</Size {len(parts)}/Root 1 0 R>>\nstartxref\n{end}\n%%EOF"
    return f"{''.join(parts)}xref\n0 {len(parts)}\n0000000000 65535 f \n{table}{trailer}".encode()


def measure_pdf() -> Sample:
    import pypdfium2

    data = pdf(MadeUpLanguage(), pages=PAGES)
    began_s = time.process_time()
    texts = [page.get_textpage().get_text_range() for page in pypdfium2.PdfDocument(data)]
    baseline_s = time.process_time() - began_s
    with assistant() as running:
        (running.folder / "book.pdf").write_bytes(data)
        cpu_s = running.read(2)
        assert f"book.pdf, page {PAGES}" in running.ask(texts[-1][-150:])[0]
    return Sample(cpu_s, baseline_s)


def measure_question(files: int) -> Sample:
    language = MadeUpLanguage()
    cpu_ms = list[float]()
    asked = list[str]()
    with assistant() as running:
        for first, last in ((0, files // 10), (files // 10, files)):
            for number in range(first, last):
                note = running.folder / f"month {number // 100}" / f"note {number}.txt"
                note.parent.mkdir(exist_ok=True)
                text = language.text(7)
                note.write_text(text)
                asked.append(f"What is {' '.join(text.split()[:8])}?")
            running.read(last + 1)
            answers = [running.ask(question) for question in asked[:QUESTIONS]]
            assert all("/note " in answer for answer, _ in answers)
            cpu_ms.append(sorted(cpu_s for _, cpu_s in answers)[QUESTIONS // 2] * 1e3)
    return Sample(cpu_ms[1], cpu_ms[0])


def measure_size(megabytes: int) -> Sample:
    """Measure the index size in MB, with the size of the indexed text as the baseline."""
    language = MadeUpLanguage()
    paragraphs = [language.text(6) for _ in range(20_000)]
    rng = random.Random(2)
    size = 0
    with assistant() as running:
        files = 1
        while size < megabytes * 1e6:
            text = "\n\n".join([*rng.choices(paragraphs, k=1_500), f"Parcel code{files}."])
            size += (running.folder / f"volume {files}.txt").write_text(text)
            files += 1
        running.read(files)
        assert f"volume {files - 1}.txt" in running.ask(f"Where is code{files - 1}?")[0]
        stored = sum(path.stat().st_size for path in running.node.home.databases_path.iterdir())
    return Sample(stored / 1e6, size / 1e6)


def promises(scale: float) -> tuple[Promise, ...]:
    question = partial(measure_question, max(round(20_000 * scale), 10 * QUESTIONS))
    size = partial(measure_size, round(300 * scale))
    return (
        Promise("documents_pdf_cpu_s", "s", must=5.0, stretch=3.0, measure=measure_pdf),
        Promise("documents_question_cpu_ms", "ms", must=2.0, stretch=1.5, measure=question),
        Promise("documents_index_mb", "MB", must=NO_GOAL, stretch=NO_GOAL, measure=size),
    )
