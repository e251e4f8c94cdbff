"""A node says which journal entries it lacks or has dropped, and erases what it removes."""

import pytest

from akshi_mesh.features.journal import operations as journal
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")


def append(node: Node, name: str, count: int) -> None:
    node.process.client.call(journal.append_batch, name, [f"line {n}" for n in range(count)])


def held(node: Node, name: str) -> int:
    return len(node.process.client.call(journal.read, name, limit=1_000)["entries"])


def shown(node: Node, command: str) -> str:
    said = node.type(command)
    return said.out + said.err


def link(one: Node, two: Node, *rights: str) -> None:
    two.trust(one, *rights, address=False)
    one.trust(two, *rights)
    one.wait_linked(two)


def assert_reports(node: Node, text: str) -> None:
    world.wait_until(lambda: "synced with gaps" in shown(node, "peers"), "a comparison")
    for command in ("status", "peers", "doctor"):
        said = shown(node, command)
        assert text in said
        assert "up to date" not in said


def limited(name: str, more: str = "") -> str:
    return f'[[journals]]\nname = "{name}"\nkeep = "10kB"\n{more}\n'


def test_offline_writer_warns_then_counts_or_spares_unsynced_entries() -> None:
    with world.directory() as path:
        config = limited("safe") + limited("local") + limited("log", "keep_unsynced = false")
        config += limited("unpaired", "keep_unsynced = true")
        ann = world.node(path, "ann", config)
        bob = world.node(path, "bob")
        with world.running(ann, bob):
            ann.trust(bob, "journal:log", "journal:safe", address=False)
            said = ann.type("journal", "append", "log", "-", "--lines", stdin=b"one\ntwo\n")
            assert "keep_unsynced" in said.err
            for command in ("status", "doctor"):
                assert "no peer has confirmed 2 entries of 'log'" in shown(ann, command)
            for name in ("safe", "local", "unpaired", "log"):
                append(ann, name, 200)
            ann.start()
            world.wait_until(lambda: held(ann, "log") < 100, "the expiry")
            lost = 202 - held(ann, "log")
            world.wait_until(lambda: "the 200 entries" in shown(ann, "status"), "the count")
            assert (held(ann, "safe"), held(ann, "unpaired")) == (200, 200)
            assert held(ann, "local") < 100
            assert "'local'" not in shown(ann, "status")

            ann.start()
            link(ann, bob, "journal:log", "journal:safe")
            world.wait_until(lambda: held(ann, "safe") < 100, "the expiry of synced entries")
            assert held(bob, "safe") == 200
            assert_reports(ann, f"keep deleted {lost} entries of 'log'")
            assert_reports(bob, f"lacks {lost} older entries of 'log'")


def test_reader_trims_the_entries_that_its_peer_refuses() -> None:
    with world.directory() as path:
        hub = world.node(path, "hub")
        shop = world.node(path, "shop", limited("log"))
        with world.running(hub, shop):
            hub.trust(shop, "reader:log", address=False)
            shop.trust(hub, "journal:log")
            shop.wait_linked(hub)
            append(shop, "log", 200)
            world.wait_until(lambda: held(shop, "log") < 100, "the expiry")
            assert "keep_unsynced" not in shown(shop, "status")


def test_guest_reports_removed_entries_and_authors_that_it_leaves_out() -> None:
    with world.directory() as path:
        host, ann, bob = (world.node(path, name) for name in ("host", "ann", "bob"))
        with world.running(host, ann, bob):
            append(host, "log", 300)
            link(ann, host, "journal:log")
            world.wait_until(lambda: held(ann, "log") == 300, "the entries")
            assert "journal refetch log" in ann.must("journal", "remove", "log", "--yes").err
            assert_reports(ann, "lacks 300 entries of 'log'")
            assert "journal refetch log" in ann.must("journal", "read", "log").err
            ann.must("journal", "refetch", "log")
            world.wait_until(lambda: held(ann, "log") == 300, "the entries again")
            assert ann.peer(host.did)["gaps"] == []
            ann.wait_indexed("log")
            assert "line 7" in ann.must("journal", "search", "log", "7").out

            append(bob, "log", 1)
            assert "not shared" in bob.type("journal", "refetch", "log").err
            link(bob, host, "journal:log")
            assert_reports(ann, f"the author {bob.did} is left out of 'log'")
            (gap,) = ann.peer(host.did)["gaps"]
            ann.must(*gap["hint"].partition("akshi-node ")[2].split())
            world.wait_until(lambda: held(ann, "log") == 301, "the other guest's entry")
            assert ann.peer(host.did)["gaps"] == []


def files_with(node: Node, word: str) -> list[str]:
    files = [*node.home.glob("node.db*"), *node.process.home.cache_path.glob("search-*")]
    return [file.name for file in files if word.encode() in file.read_bytes()]


def test_expiry_erases_the_text_from_all_files() -> None:
    with world.directory() as path:
        ann = world.node(path, "ann", limited("log"))
        with world.running(ann):
            ann.must("journal", "append", "log", "zqxjkvwpassword")
            ann.wait_indexed("log")
            assert len(files_with(ann, "xjkvwpassword")) > 1
            append(ann, "log", 50)
            world.wait_until(lambda: not files_with(ann, "xjkvwpassword"), "the erasure")
            ann.wait_indexed("log")
            assert "line 49" in ann.must("journal", "search", "log", "49").out


def test_remove_erases_the_text_from_the_index_and_from_recordings() -> None:
    with world.directory() as path:
        source = path / "counter.py"
        source.write_text(
            "import akshi\n"
            "def answer(task):\n"
            "    return str(len(akshi.journal.find('door', limit=3)))\n"
        )
        agent = f'[[agents]]\nname = "log"\nsource = "{source}"\ncapabilities.journal = true\n'
        ann = world.node(path, "ann", agent)
        with world.running(ann):
            ann.must("journal", "append", "log", "door zqxjkvwpassword")
            ann.wait_indexed("log")
            task = ann.ask("self/log", "count")
            ann.must("task", "replay", task["id"])
            ann.must("journal", "remove", "log", "--yes")
            world.wait_until(lambda: not files_with(ann, "xjkvwpassword"), "the erasure")
            assert ann.type("task", "replay", task["id"]).code


def test_full_quota_is_named_until_the_entries_arrive() -> None:
    with world.directory() as path:
        ann = world.node(path, "ann")
        bob = world.node(path, "bob", "[quota]\njournal_mb = 1\n")
        with world.running(ann, bob):
            for _ in range(15):
                ann.process.client.call(journal.append_batch, "log", ["x" * 8_000] * 10)
            link(bob, ann, "journal:log")
            assert_reports(bob, "the journal entries of ann reached their quota")
            (stored,) = bob.must("journal", "list", "--json").objects
            assert f" {150 - stored['entries']} entries of 'log'" in shown(bob, "peers")
            assert bob.must("peers", "--json").objects[0]["condition"] == "up_to_date"
            bob.must("journal", "remove", "log", "--yes")
            world.wait_until(lambda: "quota" not in shown(bob, "peers"), "the other entries")


def test_acknowledged_gap_stays_quiet_and_a_new_one_is_reported() -> None:
    with world.directory() as path:
        base, ann, bob = (world.node(path, name) for name in ("base", "ann", "bob"))

        def erase_new_entry_on_base() -> None:
            entry = ann.must("journal", "append", "log", "private").out.strip()
            world.wait_until(lambda: held(base, "log"), "the entry")
            base.must("journal", "erase", "log", entry, "--yes")

        with world.running(base, ann, bob):
            link(ann, base, "journal:log")
            erase_new_entry_on_base()
            bob.trust(ann, "journal:log", address=False)
            link(bob, base, "journal:log")
            assert_reports(bob, "lacks 1 older entry of 'log'")
            assert "journal acknowledge log" in shown(bob, "peers")
            assert bob.type("journal", "acknowledge", "unknown").code == 2
            assert "1 missing entry" in bob.must("journal", "acknowledge", "log").out
            assert bob.peer(base.did)["gaps"] == []
            assert "not here" in bob.must("journal", "read", "log").err

            bob.must("stop")
            erase_new_entry_on_base()
            bob.start()
            assert_reports(bob, "lacks 1 older entry of 'log'")
            bob.must("journal", "remove", "log", "--yes")
            assert "that it removed" in shown(bob, "peers")
            bob.must("journal", "acknowledge", "log")
            assert bob.peer(base.did)["gaps"] == []


def test_remove_names_the_consumers_whose_backlog_it_discards() -> None:
    with world.directory() as path:
        source = path / "alarm.py"
        source.write_text("def answer(task):\n    return 'ok'\n")
        ann = world.node(path, "ann")
        with world.running(ann):
            ann.must("agents", "add", str(source), "--cap", "journal:log")
            ann.must("schedule", "add", "alarm", "--on-journal", "log", "--entries")
            ann.must("agents", "stop", "alarm")
            append(ann, "log", 20)
            append(ann, "other", 1)
            assert "alarm" not in ann.must("journal", "remove", "other", "--yes").err
            for said in (ann.type("journal", "remove", "log", *yes) for yes in ([], ["--yes"])):
                assert "20 entries that the consumer alarm/" in said.err
