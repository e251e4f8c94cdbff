"""On real nodes: reject a thief's entries, apply that on a peer, and erase a reader's entries."""

import hashlib
import json
import shlex
import tarfile
from contextlib import suppress

import pytest

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations as records
from sync.journal.erasures import DAILY_MAX, ERASED_MAX
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device
from tests.promises import world
from tests.promises.journal_erasing import files_with, new_secret, texts, wait_texts, write
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def sites():
    with world.directory() as parent:
        top, depot = (world.node(parent, name) for name in ("top", "depot"))
        with world.running(top, depot):
            top.trust(depot)
            depot.trust(top)
            top.wait_linked(depot)
            yield top, depot


def call(node, operation, *args, **kwargs):
    return node.process.client.call(operation, *args, **kwargs)


def values(node, journal):
    return {item["id"]: item["value"] for item in call(node, records.list_, journal)["records"]}


def share(journal, first, second, *options):
    first.must("journal", "share", journal, "--with", second.name, *options)
    second.must("journal", "share", journal, "--with", first.name)


def hinted(done, word):
    """Return the arguments of the one printed command that contains `word`."""
    (line,) = (line for line in done.err.splitlines() if word in line and "hint: " in line)
    return shlex.split(line.rpartition("akshi-node ")[2])


def wait_same(first, second):
    def is_same(node, peer):
        node.must("peers")  # this starts a comparison
        info = node.peer(peer.did)
        return "up to date" in node.must("peers").out and not info["gaps"]

    wait_until(lambda: is_same(first, second) and is_same(second, first), "up to date")


def test_the_printed_commands_undo_a_theft_on_both_sites(tmp_path):
    photo = tmp_path / "photo.jpg"
    photo.write_text(secret := new_secret())
    with world.directory() as parent:
        top, depot, laptop = (world.node(parent, name) for name in ("top", "depot", "laptop"))
        with world.running(top, depot, laptop):
            for first, second in ((top, depot), (depot, laptop), (top, laptop)):
                first.trust(second, "journal:stock")
                second.trust(first, "journal:stock")
            for name in ("rice", "oil"):
                laptop.must("records", "update", "stock", name, "count:=55")
            honest = values(laptop, "stock")
            laptop.must("records", "update", "stock", "rice", "count:=95")
            laptop.must("records", "delete", "stock", "oil")
            laptop.must("records", "update", "stock", "rice", "--file", f"photo={photo}")
            for site in (top, depot):
                wait_until(lambda site=site: "photo" in str(values(site, "stock")), "the last edit")
                wait_until(lambda site=site: files_with(site, secret), "the thief's photo")
            laptop.process.stop()

            revoked = depot.must("trust", "revoked", str(laptop.home / "security/revocation.cbor"))
            listed = depot.must(*hinted(revoked, "--by-arrival"))
            lines = listed.out.splitlines()
            assert "deletes record 'oil'" in lines[3]
            assert "photo.jpg" in lines[-1]
            erase = [lines[1][:32] if word == "ID" else word for word in hinted(listed, "after ID")]
            assert depot.type(*erase).code != 0  # this only previews
            assert values(depot, "stock") != honest
            erased = depot.must(*erase, "--yes")
            assert values(depot, "stock") == honest

            apply = hinted(erased, "--from")
            wait_until(lambda: "to erase:" in top.type(*apply).err, "the erasures")
            assert "record 'oil' was deleted, and will come back" in top.type(*apply).err
            assert values(top, "stock") != honest
            assert "deletes record 'oil'" in top.must(*apply, "--yes").err
            assert values(top, "stock") == honest
            wait_same(top, depot)

            for site in (top, depot):  # undone entries stay hidden, until they are erased
                site.must("records", "erase", "stock", "rice", "--yes")
            wait_until(lambda: not files_with(top, secret) | files_with(depot, secret), "unlinking")
            wait_same(top, depot)


def test_a_node_that_got_only_tombstones_is_told_to_apply_the_erasures():
    with world.directory() as parent:
        top, depot, laptop = (world.node(parent, name) for name in ("top", "depot", "laptop"))
        with world.running(top, depot, laptop):
            depot.trust(laptop, "journal:stock")
            laptop.trust(depot, "journal:stock")
            _, stolen = write(laptop, "stock", "honest", "stolen")
            wait_texts(depot, "stock", ["honest", "stolen"])
            erased = depot.must("journal", "erase", "stock", stolen, "--everywhere", "--yes")
            assert "may still write" in erased.err

            top.trust(depot, "journal:stock", "writers:stock")
            depot.trust(top, "journal:stock")
            wait_texts(top, "stock", ["honest"])
            command = "journal erase stock --from depot"
            wait_until(lambda: command in top.must("peers").out, "the hint")
            assert "not stored here" in top.must(*command.split(), "--yes").err
            wait_same(top, depot)


def test_removing_a_device_prints_the_listing_and_its_name_still_works():
    with world.directory() as parent:
        server, laptop = (world.node(parent, name) for name in ("server", "laptop"))
        with world.running(server, laptop):
            code = add_device(server, laptop)
            share("diary", server, laptop)
            write(laptop, "diary", "stolen")
            wait_texts(server, "diary", ["stolen"])
            listing = hinted(remove(server, code, "laptop", "--yes"), "--by-arrival")
            assert "adds 'stolen'" in server.must(*listing).out
            server.must("trust", "remove", "laptop", "--undo-after", "1d", "--yes")
            assert texts(server, "diary") == []


def test_a_review_erases_only_its_own_list_in_any_number_of_batches(sites):
    top, depot = sites
    share("many", top, depot)
    stolen = [f"stolen {number}" for number in range(250)]
    ids = write(top, "many", *stolen)
    wait_until(lambda: "250 entries" in depot.must("journal", "writers", "many").out, "entries")
    review = call(depot, journals.review_entries, "many", ids)
    write(top, "many", "later")
    wait_until(lambda: "251 entries" in depot.must("journal", "writers", "many").out, "entries")

    pages = [call(depot, journals.reviewed, review["review"], skip=skip) for skip in (0, 200)]
    assert sorted(item["entry"]["text"] for page in pages for item in page) == sorted(stolen)
    assert call(depot, journals.erase_reviewed, review["review"]) == 250
    assert texts(depot, "many") == ["later"]
    with pytest.raises(NotFound):
        call(depot, journals.erase_reviewed, review["review"])


def test_others_applies_only_what_it_listed_and_only_for_a_writer(sites):
    top, depot = sites
    share("mixed", top, depot)
    write(top, "mixed", "a", "b", "c")
    wait_texts(depot, "mixed", ["a", "b", "c"])
    listing = ("journal", "read", "mixed", "--author", "top", "--by-arrival", "--json")
    places = [item["place"] for item in depot.must(*listing).objects]

    def reject(place, total):
        depot.must("journal", "erase", "mixed", place, "--everywhere", "--yes")
        preview = ("journal", "erase", "mixed", "--from", "depot")
        wait_until(lambda: top.type(*preview).err.count("to erase:") == total, "the erasure")
        return call(top, journals.review_erasures_of_others, "mixed", "depot")["review"]

    first = reject(places[0], 1)
    second = reject(places[1], 2)
    assert call(top, journals.erase_reviewed, first) == 1
    top.must("journal", "share", "mixed", "--with", "depot", "--read-only")
    with pytest.raises(Denied):
        call(top, journals.erase_reviewed, second)
    with pytest.raises(Denied):
        call(top, journals.review_erasures_of_others, "mixed", "depot")
    assert texts(top, "mixed") == ["b", "c"]


def test_from_shows_no_effect_on_records_while_unlisted_erasures_wait():
    """The preview would ignore those erasures, and so could promise a value that they remove."""
    with world.directory() as parent:
        top, depot = (world.node(parent, name) for name in ("top", "depot"))
        with world.running(top, depot):
            top.trust(depot, "journal:stock")
            depot.trust(top, "journal:stock")
            top.must("records", "update", "stock", "rice", "count:=95")
            wait_until(lambda: values(depot, "stock"), "the record")
            listing = ("journal", "read", "stock", "--author", "top", "--by-arrival", "--json")
            (patch,) = depot.must(*listing).objects
            depot.must("journal", "erase", "stock", patch["place"], "--everywhere", "--yes")
            preview = ("journal", "erase", "stock", "--from", "depot")
            wait_until(lambda: "will be gone" in top.type(*preview).err, "the effect")

            ids = write(depot, "stock", *map(str, range(DAILY_MAX + 1)))
            writers = ("journal", "writers", "stock")
            wait_until(lambda: f"{len(ids)} entries" in top.must(*writers).out, "the entries")
            depot.must("journal", "erase", "stock", *ids, "--yes")

            def has_waiting_erasures():
                with suppress(NotFound):
                    return call(top, journals.waiting_erasures, "stock", "depot")

            wait_until(has_waiting_erasures, "the daily limit")
            shown = top.type(*preview).err
            assert "to erase:" in shown
            assert "will be gone" not in shown


def test_refused_saves_and_erases_only_what_the_sharer_never_had(sites, tmp_path):
    top, depot = sites
    share("prices", top, depot)
    depot.must("records", "update", "prices", "rice", "cents:=1")
    wait_until(lambda: values(top, "prices"), "the record")
    out = tmp_path / "refused.tar.gz"
    erase = ("journal", "erase", "prices", "--refused", "--yes", "--output")
    assert "has not refused" in depot.type(*erase, str(out)).err

    top.must("journal", "share", "prices", "--with", "depot", "--read-only")
    photo = tmp_path / "photo.jpg"
    photo.write_text(secret := new_secret())
    depot.must("records", "update", "prices", "rice", "cents:=2")
    depot.must("records", "update", "prices", "rice", "--file", f"photo={photo}")
    wait_until(lambda: "2 entries by self" in depot.type(*erase[:4], "--output", "x").err, "both")
    preview = depot.type(*erase[:4], "--output", "x").err
    assert "record 'rice' will change (cents: 2 -> 1, photo: " in preview
    review = call(depot, journals.review_refused, "prices")["review"]
    with pytest.raises(BadRequest):
        call(depot, journals.erase_reviewed, review)
    for unusable in (photo, tmp_path / "missing" / "out.tar.gz"):
        assert "nothing was erased" in depot.type(*erase, str(unusable)).err
    assert photo.read_text() == secret
    assert values(depot, "prices")["rice"]["cents"] == 2

    depot.must(*erase, str(out))
    with tarfile.open(out) as archive:
        saved = [json.loads(line) for line in archive.extractfile("entries.jsonl")]
        digest = hashlib.sha256(secret.encode()).hexdigest()
        assert archive.extractfile(f"files/{digest}").read() == secret.encode()
    assert [entry["record"] for entry in saved] == ["rice", "rice"]
    assert values(depot, "prices") == values(top, "prices") == {"rice": {"cents": 1}}
    wait_until(lambda: "prices" not in depot.peer(top.did)["refused_journals"], "no refusal")
    assert call(depot, records.list_, "prices")["notes"] == []


def test_refused_lists_more_changes_than_it_can_preview(sites):
    top, depot = sites
    share("bulk", top, depot)
    depot.must("records", "update", "bulk", "rice", "cents:=0")
    wait_until(lambda: values(top, "bulk"), "the record")
    top.must("journal", "share", "bulk", "--with", "depot", "--read-only")
    for cents in range(1, ERASED_MAX + 2):
        call(depot, records.update, "bulk", "rice", {"cents": cents})

    erase = ("journal", "erase", "bulk", "--refused", "--output", "x")
    wait_until(lambda: f"{ERASED_MAX + 1} entries by self" in depot.type(*erase).err, "all")
    preview = depot.type(*erase).err
    assert "too many to show their effect" in preview
    assert "not confirmed" in preview


@pytest.mark.parametrize(
    "line",
    [
        "erase own --from depot",
        "erase own --from depot --everywhere",
        "erase own --refused",
        "erase own --refused --output -",
        "erase own --refused --output unused.tar.gz",
        "read own --by-arrival",
        "read own --author self --by-arrival --latest",
    ],
)
def test_bad_input_gets_one_error_and_erases_nothing(sites, line):
    top, _ = sites
    write(top, "own", "kept")
    before = texts(top, "own")
    done = top.type("journal", *line.split(), *(["--yes"] if line.startswith("erase") else []))
    assert done.code != 0
    assert done.err.count("error:") == 1
    assert "Traceback" not in done.err
    assert texts(top, "own") == before
