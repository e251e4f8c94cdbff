"""Reading a journal explains what is missing, and suggests a command that fixes it."""

import json
from pathlib import Path

import pytest

from akshi_mesh.cli.session import Session
from akshi_mesh.commands.journal.commands import _print
from akshi_mesh.features.agents.running.journal_adapter import read_page
from akshi_mesh.features.journal.notes import shared_notes
from akshi_mesh.features.journal.operations import EntryPage, Note
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.presentation import human
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from identity.attestation import attest
from identity.cid import wasm_cid
from identity.envelope import Author
from identity.keys import Did, SigningKey
from sync.clock import Moment
from sync.journal.entry import Checkpoint, Entry, LogName, time_at
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Batch
from sync.merkle import Frontier, leaf_hash
from tests.akshi_mesh.features.journal.world import journal_service
from tests.sync.engine_node import NOW as AT_ANN
from tests.sync.journal.forks import forked
from tests.sync.journal_mesh import NETWORK, START_MS, Mesh, Node

ANN, BOB, EVE = (bytes([number]) * 32 for number in range(1, 4))
NAMES = {ANN: "ann", BOB: "bob", EVE: "eve"}


def book(node: Node, now: Moment) -> JournalReader:
    return JournalReader(
        node.database,
        network=NETWORK,
        scopes={"notes": "mesh"},
        now_ms=now.wall_ms,
        name_of=lambda key: str(Did(key)),
    )


def said(
    *,
    is_mesh: bool = True,
    is_empty: bool = False,
    refused: dict[bytes, bytes] | None = None,
    offering: dict[bytes, bool] | None = None,
) -> list[Note]:
    return shared_notes(
        "notes",
        is_mesh=is_mesh,
        is_empty=is_empty,
        refused=refused or {},
        offering=offering or {},
        me="did:key:me",
        name_of=NAMES.__getitem__,
    )


def test_untrusted_author_is_reported_with_trust_command() -> None:
    """For an agent's entries, the node to trust is the one that hosts the agent."""
    assert said(refused={EVE: EVE, b"agent of eve": EVE}, offering={BOB: True}) == [
        {
            "text": "1 author is not trusted here: eve",
            "hint": f"akshi-node trust add {Did(EVE)} --allow journal:notes",
            "subject": f"author {Did(EVE)}",
        }
    ]


def test_journal_offered_by_peer_hints_accept_command() -> None:
    (note,) = said(is_mesh=False, offering={ANN: False, BOB: True})
    assert note == {"text": "bob offers 'notes'", "hint": "akshi-node journal accept notes"}
    assert said(is_mesh=False, offering={ANN: False}) == []


def test_empty_journal_explains_missing_peers_or_sharing() -> None:
    (unshared,) = said(is_empty=True, offering={ANN: False})
    assert "no linked peer shares 'notes' with this node" in unshared["text"]
    assert (
        unshared["hint"]
        == "on a peer that has it, run: akshi-node trust add did:key:me --allow journal:notes"
    )
    (alone,) = said(is_empty=True)
    assert alone["text"] == "no peer is connected"
    assert said(is_empty=False) == said(is_empty=True, offering={BOB: True}) == []


def test_engine_lists_refused_authors_and_offering_peers() -> None:
    mesh = Mesh(3)
    one, two, three = mesh.nodes
    three.policy.strangers.add(one.id)
    mesh.write(one, "hello")
    mesh.connect(one, two)
    mesh.connect(two, three)
    mesh.settle(30)
    assert three.texts(mesh.now) == []
    assert three.engine.peers.rejected_authors("notes") == {one.id: one.id}
    assert three.engine.peers.rejected_authors("other") == {}
    assert three.engine.peers.offered("notes") == {two.id: True}
    assert three.engine.peers.offered("other") == {two.id: False}


def test_entries_from_the_future_are_marked_and_counted() -> None:
    node = Node(1)
    node.write("early", Moment(0.0, START_MS + 3_600_000))
    page = book(node, Moment(0.0, START_MS)).read("notes", after=None, limit=10)
    assert [entry["is_in_future"] for entry in page["entries"]] == [True]
    assert page["notes"][0]["text"].startswith("1 entry is dated 60 minutes or more ahead")
    assert not page["notes"][0].get("is_held_back")


def test_append_returns_its_entry_despite_entries_from_the_future() -> None:
    """They were dated in the future when they arrived, and have since become due."""
    service = journal_service()
    eve = Author(SigningKey.from_seed(EVE), network=NETWORK, nonce=lambda: bytes(16))
    times = [time_at(AT_ANN.wall_ms + 60_000) + number for number in range(20)]
    entries = [Entry(time, bytes(16), "eve", "", "soon").encode() for time in times]
    leaves = list(map(leaf_hash, entries))
    edge = Frontier().extended(leaves)
    name = LogName("notes", eve.public_key, bytes(16))
    store = JournalStore(service.database, network=NETWORK)
    with service.database.transaction():
        log = store.create(name, None, None)
        signed = Checkpoint(name, edge.size, edge.root).sealed(eve, AT_ANN)
        store.extend(log, Batch(times, entries, leaves, edge), signed)
    assert service.append("notes", "now", tag="")["text"] == "now"


def test_read_and_verify_report_a_fork_until_it_is_accepted() -> None:
    mesh = Mesh(3)
    _, _, author = forked(mesh, common=0, ones=1, twos=1)
    mesh.connect_all()
    mesh.settle(40)
    third = mesh.nodes[2]
    shown = book(third, mesh.now)
    accept, proof = shown.read("notes", after=None, limit=10)["notes"]
    assert "signed two versions of its log: entries from number 0 on are hidden" in accept["text"]
    assert accept["hint"] == f"akshi-node trust accept-fork {Did(author)}"
    assert proof["hint"] == "akshi-node journal proof notes --output fork.tar.gz"
    report = shown.verify("notes")
    assert not report["ok"]
    assert "signed two versions" in report["findings"][-1]["why"]
    assert shown.checked("notes")["ok"], "nothing is damaged"
    with third.database.transaction():
        third.engine.accept_fork(author)
    assert shown.verify("notes")["ok"]
    assert shown.read("notes", after=None, limit=10)["notes"] == []


NOW = Moment(1.0, START_MS + 1_000)
VICTIM = str(SigningKey.from_seed(b"v" * 32).did)
AGENT = SigningKey.from_seed(b"a" * 32)
DAY_MS = 24 * 3600 * 1000


def written(originator: str = VICTIM) -> Node:
    """Two entries that claim another originator: one by the node, and one by its agent."""
    node = Node(1)
    node.keys[AGENT.public_key] = Author(AGENT, network=NETWORK, nonce=lambda: bytes(16))
    node.start(NOW)
    word = attest(
        node.key,
        AGENT,
        name="scribe",
        wasm_cid=wasm_cid(bytes(32)),
        capabilities=[],
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=NOW.wall_ms,
        until_ms=NOW.wall_ms + DAY_MS,
    )
    with node.database.transaction():
        node.engine.introduce(AGENT.public_key, node=node.id, attestation=word)
        for author in (node.id, AGENT.public_key):
            node.engine.append("notes", author, tag="t", text="pay", originator=originator, now=NOW)
        node.engine.flush(NOW)
    return node


def read(node: Node, *, now_ms: int = NOW.wall_ms) -> EntryPage:
    book = JournalReader(
        node.database,
        network=NETWORK,
        scopes={},
        now_ms=now_ms,
        name_of=lambda key: "mallory" if key == node.id else str(Did(key)),
    )
    return book.read("notes", after=None, limit=10)


def test_writer_comes_from_signing_key_not_claimed_originator(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = read(written())
    entries = page["entries"]
    assert [entry["writer"] for entry in entries] == ["mallory", "mallory/scribe"]
    assert {entry["originator"] for entry in entries} == {VICTIM}
    _print(Session(Home(tmp_path), None, as_json=False, wiring=wiring), page, empty="", ids=False)
    for line in capsys.readouterr().out.splitlines():
        assert f"  for {VICTIM}  " in line, "a claim, and said to be one"
        assert f"{human.when(NOW.wall_ms)}  mallory" in line


def test_originator_has_its_local_name() -> None:
    ours = str(Did(Node(1).id))
    assert {entry["originator_name"] for entry in read(written(ours))["entries"]} == {"mallory"}


def test_originator_that_is_not_a_did_is_quoted() -> None:
    assert {entry["originator_name"] for entry in read(written("mallory"))["entries"]} == {
        "'mallory'"
    }


def test_expired_attestation_leaves_writer_unnamed() -> None:
    late = read(written(), now_ms=NOW.wall_ms + 2 * DAY_MS)["entries"]
    assert [entry["writer"] for entry in late] == ["mallory", str(AGENT.did)]


def test_agent_reads_an_entry_from_the_future_with_its_mark() -> None:
    node = Node(1)
    node.write("now", Moment(0.0, START_MS))
    node.write("early", Moment(0.0, START_MS + 3_600_000))
    page = read_page(node.view, "notes", bytes(32), after="", limit=10, now_ms=START_MS)
    marks = [(entry["text"], entry.get("is_in_future")) for entry in json.loads(page)["entries"]]
    assert marks == [("now", None), ("early", True)]
