"""Two owners share a journal with one command each, and nothing else leaves either node."""

from collections.abc import Iterator

import pytest

from identity.keys import SigningKey
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def nodes() -> Iterator[tuple[Node, Node]]:
    """Two nodes that trust each other, and share nothing."""
    with world.directory() as parent:
        ada = world.node(parent, "ada", '[[journals]]\nname = "secret"\nscope = "local"\n')
        bob = world.node(parent, "bob")
        with world.running(ada, bob):
            bob.trust(ada, address=False)
            ada.trust(bob)
            ada.wait_linked(bob)
            yield ada, bob


def journal(node: Node, name: str) -> dict[str, object] | None:
    found = node.must("journal", "list", "--json").objects
    return next((row for row in found if row["name"] == name), None)


def entries(node: Node, name: str) -> str:
    return node.must("journal", "read", name).out


def test_journal_is_offered_accepted_and_unshared(nodes: tuple[Node, Node]) -> None:
    ada, bob = nodes
    ada.must("journal", "append", "notes", "one")
    said = ada.must("journal", "share", "notes", "--with", "bob")
    assert said.out == "notes (1 entry) is offered to bob\n"
    assert "on bob, run: akshi-node journal accept notes" in said.err
    assert "journal:notes" in ada.must("trust", "list").out

    world.wait_until(lambda: journal(bob, "notes"), "offer")
    assert "akshi-node journal accept notes" in bob.must("journal", "list").err
    assert "notes" in bob.must("peers").out.partition("offers")[2]
    assert "offered by ada" in bob.must("status").out
    assert entries(bob, "notes") == "", "an offer gives nothing away, and takes nothing"

    assert "is shared with ada" in bob.must("journal", "accept", "notes").out
    world.wait_until(lambda: "one" in entries(bob, "notes"), "entry of ada")
    bob.must("journal", "append", "notes", "two")
    world.wait_until(lambda: "two" in entries(ada, "notes"), "entry of bob")
    assert journal(ada, "notes") == {
        "name": "notes",
        "scope": "local",
        "entries": 2,
        "logs": 2,
        "frozen": 0,
        "shares": [{"kind": "node", "name": "bob", "read_only": False}],
        "shared_with": ["bob"],
        "offered_by": [],
    }

    ada.must("journal", "unshare", "notes", "--with", "bob")
    ada.must("journal", "append", "notes", "three")
    ada.must("journal", "share", "more", "--with", "bob")  # Bob receives this offer after the entry
    world.wait_until(lambda: journal(bob, "more"), "another offer")
    assert "three" not in entries(bob, "notes")
    assert ada.type("journal", "unshare", "notes", "--with", "bob").code == 3


def test_accept_refuses_journal_that_already_has_local_entries(nodes: tuple[Node, Node]) -> None:
    ada, bob = nodes
    bob.must("journal", "append", "diary", "private")
    ada.must("journal", "share", "diary", "--with", "bob")
    world.wait_until(lambda: "diary" in bob.must("peers").out, "offer")
    refused = bob.type("journal", "accept", "diary")
    assert refused.code == 3
    assert "has entries here already, and ada would read it" in refused.err
    assert "akshi-node journal share diary --with ada" in refused.err
    assert "private" not in entries(ada, "diary")


def test_share_refuses_a_journal_that_cannot_be_shared(nodes: tuple[Node, Node]) -> None:
    ada, bob = nodes
    local = ada.type("journal", "share", "secret", "--with", "bob")
    assert (local.code, "keeps the journal 'secret' on this node" in local.err) == (3, True)
    assert (
        "no trusted node is named 'eve'" in ada.type("journal", "share", "x", "--with", "eve").err
    )
    assert "no offer found for journal 'nothing'" in bob.type("journal", "accept", "nothing").err


def test_invitation_and_offer_cannot_claim_private_journal() -> None:
    """The inviter writes the invitation, and could name any journal in it.

    A journal is private if it has entries or belongs to an agent, even before its first entry.
    """
    with world.directory() as parent:
        eve = world.node(parent, "eve")
        bob = world.node(parent, "bob", world.agent("scribe", "scribe", capabilities=["journal"]))
        with world.running(eve, bob):
            bob.must("journal", "append", "diary", "private")
            named = ("diary", "scribe", "new")
            rights = [word for name in named for word in ("--allow", f"journal:{name}")]
            joined = bob.join(eve.must("invite", *rights).out, "--name", "eve")
            assert "akshi-node journal share diary --with eve" in joined.err
            assert "akshi-node journal share scribe --with eve" in joined.err
            bob.ask("self/scribe", "private")
            eve.must("journal", "append", "new", "hello")
            world.wait_until(lambda: "hello" in entries(bob, "new"), "entry")
            assert "private" not in entries(eve, "diary") + entries(eve, "scribe")

            refused = bob.type("journal", "accept", "scribe")
            assert (refused.code, "eve would read it" in refused.err) == (3, True)


def test_full_quota_is_reported_and_raising_it_resumes_sync() -> None:
    with world.directory() as parent:
        ada = world.node(parent, "ada")
        bob = world.node(parent, "bob", "[quota]\njournal_mb = 1\n")
        with world.running(ada, bob):
            ada.trust(bob, "journal:notes", address=False)
            bob.trust(ada, "journal:notes")
            for _ in range(70):
                ada.must("journal", "append", "notes", "x" * 16_000)
            assert "raise journal_mb in [quota]" in bob.wait_event("envelope.refused")["why"]
            assert f"{ada.did} reached their quota of 1 MiB" in bob.must("status").out
            config = bob.process.config
            config.write_text(config.read_text().replace("journal_mb = 1", "journal_mb = 2"))
            bob.start()
            world.wait_until(lambda: (journal(bob, "notes") or {}).get("entries") == 70, "the rest")


def test_append_lines_writes_up_to_a_bad_line_and_says_so(nodes: tuple[Node, Node]) -> None:
    ada, _ = nodes
    command = ("journal", "append", "log", "-", "--lines")
    saved = ("größe\r\n" * 1_200 + "\x01" * 15_000 + "\r\n") + ("\x02" * 15_000 + "\r\n") * 4
    done = ada.type(*command, stdin=saved.encode("utf-16"))
    assert (done.code, done.out) == (0, "log: 1205 entries written\n")
    failed = ada.type(*command, stdin=b"one\n\ntwo\ncaf\xe9\nthree\n")
    assert failed.code == 2
    assert "line 4 is not utf-8" in failed.err
    assert "wrote 2 entries, up to line 3" in failed.err
    assert (journal(ada, "log") or {})["entries"] == 1_207
    assert ada.type("journal", "append", "log", "file.txt", "--lines").code == 2


def test_append_lines_keeps_a_cr_with_line_end_lf(nodes: tuple[Node, Node]) -> None:
    ada, _ = nodes
    command = ("journal", "append", "bars", "-", "--line-end", "lf")
    assert ada.type(*command, "--lines", stdin=b"a\rb\r").out == "bars: 1 entry written\n"
    assert ada.type(*command, stdin=b"a").code == 2
    refused = ada.type("journal", "append", "bars", "a", "--line-end", "lf")
    assert refused.err.endswith("journal append bars a\n")


def test_journal_accepted_without_index_is_searchable_once_it_is_turned_on(
    nodes: tuple[Node, Node],
) -> None:
    ada, bob = nodes
    entry_id = ada.must("journal", "append", "readings", "kettle").out.strip()
    bob.must("journal", "append", "own", "kettle")
    before = bob.process.config.read_text()
    assert bob.type("journal", "accept", "readings", "--no-index").code != 0, "there is no offer"
    assert bob.process.config.read_text() == before
    ada.must("journal", "share", "readings", "--with", "bob")
    world.wait_until(lambda: journal(bob, "readings"), "offer")

    bob.must("journal", "accept", "readings", "--no-index")
    world.wait_until(lambda: "kettle" in entries(bob, "readings"), "entry of ada")
    refused = bob.type("journal", "search", "readings", "kettle")
    assert refused.code == 2
    assert "index = true" in refused.err
    assert "kettle" in bob.must("journal", "search", "own", "kettle").out
    assert "readings" in bob.must("why", entry_id).out

    bob.process.config.write_text(
        bob.process.config.read_text().replace("index = false", "index = true")
    )
    bob.must("reload")
    assert "kettle" in bob.must("journal", "search", "readings", "kettle").out


def test_share_is_listed_while_its_peer_or_this_node_is_off() -> None:
    with world.directory() as parent:
        ada = world.node(parent, "ada")
        with world.running(ada):
            ada.must("trust", "add", str(SigningKey.from_seed(bytes(32)).did), "--name", "bob")
            ada.must("journal", "append", "notes", "one")
            ada.must("journal", "share", "notes", "--with", "bob")
            assert "notes  shared  1 entry, with bob\n" in ada.must("status").out
        row = ada.must("journal", "list").out.split()
        assert (row[:2], row[-2:]) == (["notes", "shared"], ["with", "bob"])
        assert (journal(ada, "notes") or {})["scope"] == "local"


def test_read_only_share_refuses_the_readers_entries_until_it_is_widened(
    nodes: tuple[Node, Node],
) -> None:
    ada, bob = nodes
    share = ("journal", "share", "news", "--with", "bob")
    ada.must("journal", "append", "news", "headline")
    ada.must(*share)
    assert ada.must(*share, "--read-only").out == "news (1 entry) is offered to bob, read-only\n"
    assert "with bob (read-only)" in ada.must("journal", "list").out
    world.wait_until(lambda: journal(bob, "news"), "offer")
    bob.must("journal", "share", "news", "--with", "ada")  # `accept` would refuse writes
    world.wait_until(lambda: "headline" in entries(bob, "news"), "entry of ada")
    bob.must("journal", "append", "news", "rumor")
    world.wait_until(lambda: "ada refuses" in bob.must("journal", "read", "news").err, "refusal")
    assert "refuses this node's entries in news" in bob.must("peers").out
    read = ada.must("journal", "read", "news")
    assert "rumor" not in read.out
    assert "bob may only read" in read.err
    assert "trust add" not in read.err

    ada.must(*share)
    world.wait_until(lambda: "rumor" in entries(ada, "news"), "entry of bob")
    ada.must(*share, "--read-only")
    ada.must("journal", "unshare", "news", "--with", "bob")
    assert (journal(ada, "news") or {})["shares"] == []


@pytest.mark.parametrize(
    "words",
    [
        "journal share x",
        "journal share x --with bob --devices",
        "journal share x --devices --read-only",
        "journal share x --with @tag --read-only",
        "journal unshare x --devices",
        "invite --allow reader:x",
        "grant make bob --allow reader:x --until 1h",
    ],
)
def test_unclear_share_is_refused(nodes: tuple[Node, Node], words: str) -> None:
    done = nodes[0].type(*words.split())
    assert done.code == 2
    assert "--devices" in done.err or "--read-only" in done.err or "your devices" in done.err


def test_one_command_shares_a_journal_with_present_and_later_devices() -> None:
    with world.directory() as parent:
        desk, laptop, later = (world.node(parent, name) for name in ("desk", "laptop", "later"))
        with world.running(desk, laptop, later):
            line = desk.must("devices", "add", "laptop", "--own-name", "desk").out
            assert laptop.join(line, "--accept").code == 0
            laptop.must("journal", "append", "diary", "private")
            desk.must("journal", "share", "diary", "--devices")
            desk.must("journal", "append", "notes", "from desk")
            said = desk.must("journal", "share", "notes", "--devices")
            assert said.out == "notes (1 entry) is shared with your devices: laptop\n"
            world.wait_until(lambda: "from desk" in entries(laptop, "notes"), "entry of desk")
            laptop.must("journal", "append", "notes", "from laptop")

            assert later.join(laptop.must("devices", "add", "later").out, "--accept").code == 0
            world.wait_until(lambda: entries(later, "notes").count("from") == 2, "both entries")
            later.must("journal", "append", "notes", "from later")
            world.wait_until(lambda: entries(desk, "notes").count("from") == 3, "all entries")
            assert "with own devices" in later.must("status").out
            assert "devices-shared" in later.must("audit", "tail", "--json").out

            assert (journal(laptop, "diary") or {})["shares"] == []
            assert "private" not in entries(desk, "diary")
            before = desk.must("trust", "list").out
            assert (
                desk.type("journal", "share", "notes", "--with", "later", "--read-only").code == 3
            )
            assert desk.must("trust", "list").out == before
            assert "--devices" in desk.type("journal", "unshare", "notes", "--with", "later").err
            later.must("journal", "unshare", "notes", "--devices")
            assert (journal(later, "notes") or {})["shares"] == []
