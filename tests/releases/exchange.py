"""What two linked nodes must be able to do with each other, whichever releases they run."""

import random

from tests.releases.nodes import wait_for
from tests.releases.record import add_agent, trust

FILE_BYTES = 1_500_000  # more than one frame, and more than a task can hold inline
_CONFIG = """[[journals]]
name = "orders"
scope = "mesh"
[[agents]]
name = "mirror"
source = "mirror.py"
"""
_MIRROR = """import akshi

def answer(task):
    data = akshi.files.read(task.files[0])
    return [akshi.files.part(data[::-1], "mirrored.bin", "application/octet-stream")]
"""


def pair(first, second):
    """Let two stopped nodes trust each other, under the names of their homes."""
    for node, other in ((first, second), (second, first)):
        trust(node, other, other.home.name)
        (node.home / "mirror.py").write_text(_MIRROR)
        add_agent(node, _CONFIG)


def exchange(first, second, word):
    """Send a task, an entry, a record and files each way between a running `pair`."""
    for sender, receiver in ((first, second), (second, first)):
        _send(sender, receiver, f"{word}-{sender.home.name}")
    wait_for(lambda: _total(first) == _total(second) == len(first.texts("notes")))
    for node in (first, second):
        assert node.post("status")["refusals"] == {}


def _record(node, record_id):
    return node.post("records_get", journal="orders", record_id=record_id)["record"]


def _total(node):
    return _record(node, "total")["value"]["count"]


def _send(sender, receiver, text):
    file = sender.home.with_name(f"{text}.bin")
    file.write_bytes(random.Random(text).randbytes(FILE_BYTES))
    assert sender.ask(f"{receiver.home.name}/echo", text) == text
    target = f"{receiver.home.name}/mirror"
    returned = file.with_suffix(".returned")
    sender.command("task", "send", target, text, "--file", file, "--save", returned, "--timeout=5m")
    assert [path.read_bytes() for path in returned.iterdir()] == [file.read_bytes()[::-1]]

    sender.post("journal_append", journal="notes", tag="note", text=text)
    sender.command("records", "update", "orders", "total", "unit=notes", "--add", "count=1")
    sender.command("records", "update", "orders", text, "status=open", "--file", f"scan={file}")
    wait_for(lambda: text in receiver.texts("notes") and _record(receiver, text))
    assert _record(receiver, text)["value"] == _record(sender, text)["value"]
    saved = file.with_suffix(".saved")
    receiver.command("records", "save", "orders", text, "scan", "--output", saved)
    assert saved.read_bytes() == file.read_bytes()
