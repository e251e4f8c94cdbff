"""``testnet demo``: a distributed search over files that stay on their nodes.

Every node runs a `reader` agent over its share of the files. The `librarian` agent on node-1
queries the readers in two rounds, first for term statistics and then for their best passages by
BM25. It records the question and the answer in a journal that all nodes replicate.

Only regular UTF-8 files of up to 1 MiB are used, and the rest are counted as skipped. Files are
assigned round-robin in path order, so a directory is always split the same way.
"""

import json
import os
import stat
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from akshi_mesh.api.shapes import TaskCounts
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.presentation.human import plural
from testnet.processes import NodeProcess, Testnet, agent, mesh_journal

FILE_BYTES_MAX = 1024 * 1024  # A file of this size can be read with one host call.
ANSWERS = 5
ANSWER_S = 60.0  # Timeout for the whole search, which normally takes a second or two.
CONVERGED_S = 60.0
POLL_S = 0.05
_JOURNAL = "librarian"
_CORPUS = "specify a directory of text files: akshi-node testnet demo --corpus DIR"


@dataclass(frozen=True, slots=True)
class Corpus:
    """The readable files below `root`, as sorted relative paths."""

    root: Path
    files: tuple[str, ...]
    skipped: int

    def part(self, number: int, parts: int) -> tuple[str, ...]:
        """Split the files into `parts` shares, and return the share with index `number`."""
        return self.files[number::parts]


@dataclass(frozen=True, slots=True)
class DemoReport:
    """The demo's search results, and its checks that no task was lost and all journals match."""

    nodes: int
    corpus: Corpus
    tasks: TaskCounts
    conserved: bool
    converged: bool
    answers: list[dict[str, Any]]
    seconds: float

    def as_json(self) -> dict[str, Any]:
        return {
            "nodes": self.nodes,
            "files": len(self.corpus.files),
            "skipped": self.corpus.skipped,
            "tasks": dict(self.tasks),
            "conserved": self.conserved,
            "journals_converged": self.converged,
            "answers": self.answers,
            "seconds": round(self.seconds, 3),
        }

    @property
    def is_good(self) -> bool:
        return self.conserved and self.converged


def run_demo(
    directory: Path,
    *,
    nodes: int,
    corpus: Path,
    question: str,
    on_step: Callable[[str], None],
) -> DemoReport:
    """Run the search demo with the nodes' homes in `directory`.

    Raises:
        UsageError: `corpus` contains no readable text file.
        CommandFailed: The nodes did not start or connect, or the search failed.
    """
    if not corpus.is_dir():
        raise UsageError(f"{corpus}: no such directory", hint=_CORPUS)
    surveyed = survey(corpus)
    if not surveyed.files:
        raise UsageError(f"{corpus} contains no UTF-8 text file of 1 MiB or less", hint=_CORPUS)
    members = [_member(directory, surveyed, number, nodes) for number in range(nodes)]
    files = plural(len(surveyed.files), "file")
    on_step(f"{files} distributed to {plural(nodes, 'node')}, {surveyed.skipped} skipped")
    with Testnet(members).running(on_step) as testnet:
        began_s = time.monotonic()
        answers = _ask(testnet, question)
        seconds = time.monotonic() - began_s
        on_step("search finished, comparing journals")
        converged = _wait_converged(testnet)
        tasks = testnet.counts()
        conserved = tasks["sent"] == sum(
            (tasks["acknowledged"], tasks["queued"], tasks["expired"], tasks["refused"])
        )
        return DemoReport(nodes, surveyed, tasks, conserved, converged, answers, seconds)


def _member(directory: Path, corpus: Corpus, number: int, nodes: int) -> NodeProcess:
    name = f"node-{number + 1}"
    # Agents cannot read a node's home, so the files have to be outside it.
    files = directory / "files" / name
    config = mesh_journal(_JOURNAL) + agent(
        "reader", capabilities=["filesystem"], files=[str(files)]
    )
    if number == 0:
        readers = [f"node-{other + 1}/reader" for other in range(1, nodes)]
        config += agent(
            "librarian",
            capabilities=["a2a", "journal"],
            peers=["self/reader", *readers],
            wall_clock_s=ANSWER_S,
        )
    copy_files(corpus, corpus.part(number, nodes), files)
    return NodeProcess.create(name, directory / name, config)


def _ask(testnet: Testnet, question: str) -> list[dict[str, Any]]:
    first, *others = testnet.nodes
    readers = ["self/reader", *(f"{node.name}/reader" for node in others)]
    request = {"question": question, "readers": readers, "k": ANSWERS, "timeout_s": int(ANSWER_S)}
    client = first.client
    sent = client.call(
        task_operations.send, "self/librarian", json.dumps(request, ensure_ascii=False)
    )
    ended = client.call(task_operations.wait, sent["id"], wait_s=ANSWER_S)
    if ended["state"] != "TASK_STATE_COMPLETED":
        raise CommandFailed(
            f"the librarian agent did not complete the search: {ended['why'] or ended['state']}"
        )
    result = json.loads(ended["text"])
    if result["failed"] or result["unread"]:
        raise CommandFailed(
            f"some nodes could not read their files: {result['failed'] or result['unread']}"
        )
    answers: list[dict[str, Any]] = result["answers"]
    return answers


def _wait_converged(testnet: Testnet) -> bool:
    """Wait until all nodes have the same journal.

    Return False on timeout or failed verification.
    """
    until = time.monotonic() + CONVERGED_S
    while time.monotonic() < until:
        views = [journal_entries(node, _JOURNAL) for node in testnet.nodes]
        if views[0] and all(view == views[0] for view in views):
            return all(node.client.call(journals.verify, _JOURNAL)["ok"] for node in testnet.nodes)
        time.sleep(POLL_S)
    return False


def journal_entries(node: NodeProcess, journal: str) -> list[tuple[str, str, int, str]]:
    """Return (author, epoch, sequence number, text) for a journal's first 1,000 entries."""
    page = node.client.call(journals.read, journal, after=None, limit=1_000)
    return [(e["author"], e["epoch"], e["seq"], e["text"]) for e in page["entries"]]


def survey(root: Path) -> Corpus:
    """Find the readable text files under `root`, without following symbolic links.

    Raises:
        OSError: `root` or a subdirectory could not be listed.
    """
    files: list[str] = []
    skipped = 0

    def stop(error: OSError) -> None:
        raise error

    for folder, _, names in os.walk(root, onerror=stop):
        for name in names:
            path = Path(folder, name)
            if _is_readable_text(path):
                files.append(path.relative_to(root).as_posix())
            else:
                skipped += 1
    return Corpus(root, tuple(sorted(files)), skipped)


def copy_files(corpus: Corpus, names: tuple[str, ...], target: Path) -> None:
    """Copy the named corpus files into `target`, preserving their relative paths."""
    target.mkdir(parents=True, exist_ok=True)
    for name in names:
        copy = target / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes((corpus.root / name).read_bytes())


def _is_readable_text(path: Path) -> bool:
    try:
        facts = path.lstat()
        if not stat.S_ISREG(facts.st_mode) or facts.st_size > FILE_BYTES_MAX:
            return False
        path.read_bytes().decode("utf-8")
    except OSError, UnicodeDecodeError:
        return False
    return True
