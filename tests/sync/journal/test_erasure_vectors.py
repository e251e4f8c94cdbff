"""The examples in docs/spec/erasures.md have the bytes and the effect that it describes."""

import hashlib
from pathlib import Path

from identity import cbor
from sync.journal import messages
from sync.journal.entry import Entry
from sync.messages import LinkUp
from tests.sync import journal_mesh
from tests.vectors.load import vectors

JOURNAL = vectors("journal")
VECTORS = vectors("erasures")
MESSAGES = {name: bytes.fromhex(data) for name, data in VECTORS["messages"].items()}
AUTHOR = bytes.fromhex(JOURNAL["author"])


def test_erasure_vectors_follow_the_specification():
    name = cbor.dumps(["akshi-mesh/log", "notes/erasures", AUTHOR, bytes(16)])
    assert VECTORS["log_id"] == hashlib.sha256(name).hexdigest()[:32]
    assert VECTORS["tombstone"] == "00" + JOURNAL["entries"][0]["leaf"]
    text = Entry.parse(bytes.fromhex(VECTORS["record"])).text
    assert text == JOURNAL["log_id"] + ":0"
    spec = (Path(__file__).parents[3] / "docs/spec/erasures.md").read_text()
    assert all(value in spec for value in (text, VECTORS["log_id"], VECTORS["tombstone"]))


def test_node_responds_to_the_erasure_vectors(monkeypatch):
    monkeypatch.setattr(journal_mesh, "NETWORK", JOURNAL["network"])
    mesh = journal_mesh.Mesh(1)
    (node,) = mesh.nodes
    node.handle(LinkUp(AUTHOR), mesh.now)

    def responses(body):
        effects = node.handle(messages.Received(AUTHOR, body), mesh.now)
        return [effect.body for effect in effects if isinstance(effect, messages.SendSync)]

    responses(bytes.fromhex(JOURNAL["messages"]["names"]))
    responses(MESSAGES["entries"])
    assert MESSAGES["want"] in responses(bytes.fromhex(JOURNAL["messages"]["digest"]))
    assert responses(MESSAGES["erasure"]) == [MESSAGES["applied"]]
    assert responses(MESSAGES["ask_applied"]) == [MESSAGES["applied"]]
    assert (node.texts(mesh.now), node.view.erased("notes")) == (["world"], 1)
