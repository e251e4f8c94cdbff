"""The main job on real input: sync this repository's text while tasks carry its images."""

import hashlib
import itertools
import subprocess
import time
from collections import Counter

import pytest

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from testnet.mesh import running_mesh
from testnet.processes import COMMAND, NodeProcess, running_nodes
from tests.releases.nodes import PREVIOUS, ROOT, python_of

pytestmark = [pytest.mark.slow("night"), pytest.mark.timeout(1_800)]

PACKAGES = ("akshi_mesh", "identity", "sandbox", "sync", "testnet")
JOURNAL = '[[journals]]\nname = "text"\nscope = "mesh"\nindex = false\n'
AGENT = '[[agents]]\nname = "digest"\nsource = "digest.py"\n[agents.capabilities]\njournal = true\n'
DIGEST = """
import hashlib
import akshi

def answer(task):
    akshi.journal.append("ran", task.text)
    return hashlib.sha256(akshi.files.read(task.files[0])).hexdigest()
"""


def repository_lines():
    files = [*ROOT.glob("docs/**/*.md")]
    files += [file for package in PACKAGES for file in (ROOT / package).rglob("*.py")]
    return [line for file in sorted(files) for line in file.read_text().split("\n") if line.strip()]


def count(node):
    listed = node.client.call(journal.list_)
    return sum(info["entries"] for info in listed if info["name"] == "text")


def wait_count(node, least):
    while count(node) < least:
        time.sleep(0.5)


def texts(node, name):
    client = node.client
    found = []
    after = None
    while True:
        page = client.call(journal.read, name, after=after, limit=1_000)
        found += [entry["text"] for entry in page["entries"]]
        after = page["after"]
        if not after:
            return found


def test_repository_syncs_through_cuts_and_a_kill_while_tasks_carry_images(tmp_path):
    lines = repository_lines()
    (tmp_path / "lines").write_text("\n".join(lines))
    (tmp_path / "digest.py").write_text(DIGEST)
    (tmp_path / "runtime.toml").write_text(JOURNAL + AGENT)
    sent = []

    def send_images():
        pairs = itertools.permutations((writer, second))
        for (source, target), image in itertools.product(pairs, ROOT.glob("docs/images/*")):
            data = image.read_bytes()
            parts = [{"text": str(len(sent))}, source.client.upload(data)]
            task = source.client.call(tasks.send, f"{target.name}/digest", parts=parts)
            sent.append((source, task["id"], hashlib.sha256(data).hexdigest()))

    with running_mesh(tmp_path / "mesh", 3, config=tmp_path / "runtime.toml") as mesh:
        writer, second, third = mesh.nodes
        append = [*COMMAND, "journal", "append", "text", "-", "--lines", "--home", writer.home.path]
        with (
            (tmp_path / "lines").open() as stdin,
            subprocess.Popen(append, stdin=stdin, stdout=subprocess.DEVNULL) as appending,
        ):
            wait_count(second, len(lines) // 20)
            send_images()
            mesh.cut(writer.name)
            send_images()
            wait_count(writer, len(lines) // 2)
            assert count(second) < len(lines)
            mesh.heal()
            wait_count(second, count(second) + 1)
            mesh.kill(second.name)
            mesh.restart(second.name)
            send_images()
        assert appending.returncode == 0
        for source, task_id, digest in sent:
            while not (task := source.client.call(tasks.wait, task_id, wait_s=10))["final"]:
                pass
            assert task["text"] == digest, task["why"]
        runs = Counter(texts(writer, "digest") + texts(second, "digest"))
        assert runs == Counter(map(str, range(len(sent))))

        old = NodeProcess.create("old", tmp_path / "old", JOURNAL)
        old.command = (str(python_of(PREVIOUS)), "-I", "-m", "akshi_mesh")
        with running_nodes([old], listen="off"):
            writer.client.call(trust.add, old.did, allow=["journal:text"])
            old.client.call(trust.add, writer.did, address=writer.address, allow=["journal:text"])
            for node in (writer, second, third, old):
                wait_count(node, len(lines))
                is_same = texts(node, "text") == lines  # pytest would take minutes to diff them
                assert is_same, node.name
    print(f"{len(lines):,} entries and {len(sent)} tasks")
