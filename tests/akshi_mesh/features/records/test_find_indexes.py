"""The indexes of queries arise, stay bounded, forget erased values and reveal no secret."""

import shutil
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.features.records import operations, query_upkeep, querying
from akshi_mesh.features.records.task_queries import TaskQuery
from sync.errors import StoreFull
from sync.record_tables import discard_index
from sync.records import key_store, planner
from sync.records.conditions import Query
from sync.storage import migrations
from sync.storage.database import Database
from tests.akshi_mesh.features.journal.redacting import OTHER_SECRET, PASSWORD, SECRET, set_secrets
from tests.akshi_mesh.features.journal.world import APP
from tests.akshi_mesh.features.records.desk import Desk


@pytest.fixture
def desk():
    return Desk()


def as_token(desk, name, *args, **kwargs):
    return getattr(operations, name).function(desk.records, APP, "notes", *args, **kwargs)


def count_indexes(desk):
    return desk.database.value("SELECT count(journal) FROM journal_record_indexes")


def index_bytes(desk):
    tables = ("journal_record_indexes", "journal_record_keys")
    return repr([desk.database.rows(f"SELECT * FROM {table}") for table in tables]).lower()


def pass_time(desk, ms):
    now = desk.journals.clock()
    desk.journals.clock = lambda: replace(now, wall_ms=now.wall_ms + ms)


async def fill(desk, count):
    fields = ({"n": n, "odd": n % 2, "tags": [f"t{n % 100}"]} for n in range(count))
    await desk.update_many([{"id": f"r{one['n']}", "fields": one} for one in fields])


@pytest.mark.parametrize("few_keys", [1, 2_000])
async def test_queries_parse_only_their_matches(desk, monkeypatch, few_keys):
    await fill(desk, 400)
    parsed = []
    matches = Query.matches
    monkeypatch.setattr(planner, "FEW_KEYS", few_keys)
    monkeypatch.setattr(Query, "matches", lambda *args: parsed.append(1) or matches(*args))
    page = await desk.find([["odd", "==", 1], ["n", "<", 300]], order_by="-n", limit=2)
    assert [record["id"] for record in page["records"]] == ["r299", "r297"]
    assert len(parsed) == 3
    assert (await desk.sum_("n", [["odd", "==", 1], ["tags", "has", "t7"]]))["sum"] == 628
    assert len(parsed) == 3 + 4


def count_keys(desk):
    return desk.database.value("SELECT count(*) FROM journal_record_keys")


@pytest.fixture
async def backlog(desk, monkeypatch, nursery, mock_clock):
    """Give the journal more records than a query waits for, and run the background work."""
    monkeypatch.setattr(querying, "BACKLOG_MAX", 10)
    await fill(desk, 11)
    await nursery.start(desk.records.upkeep.run)

    async def let_it_build():
        for _ in range(3):
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(query_upkeep.BUILD_DELAY_S)
        await trio.testing.wait_all_tasks_blocked()

    return let_it_build


async def test_first_query_scans_and_its_index_is_built_afterwards(desk, backlog, mock_clock):
    page = await desk.find([["n", ">", 3]], order_by="-n", limit=2)
    assert [record["id"] for record in page["records"]] == ["r10", "r9"]
    assert count_keys(desk) == 0
    await backlog()
    assert count_keys(desk) == 11
    await desk.update_many([{"id": f"s{n}", "fields": {"n": 9}} for n in range(11)])
    assert (await desk.count([["n", "==", 9]]))["count"] == 12
    assert count_keys(desk) == 11, "a later backlog is postponed too"
    await backlog()
    assert count_keys(desk) == 22


async def test_second_query_builds_the_index_instead_of_scanning_again(desk, backlog, mock_clock):
    for keys in 0, 11:
        assert (await desk.count([["n", ">", 3]]))["count"] == 7
        assert count_keys(desk) == keys


async def test_query_waits_for_a_short_backlog(desk, backlog, mock_clock, monkeypatch):
    monkeypatch.setattr(querying, "BACKLOG_MAX", 11)
    await desk.count([["n", ">", 3]])
    assert count_keys(desk) == 11


async def test_index_is_built_although_its_query_failed(desk, backlog, mock_clock, monkeypatch):
    monkeypatch.setattr(desk.records.upkeep, "in_snapshot", Mock(side_effect=TimeoutError))
    with pytest.raises(TimeoutError):
        await desk.count([["n", ">", 3]])
    await backlog()
    assert count_keys(desk) == 11


async def test_postponed_build_stores_no_key_once_a_value_is_a_secret(desk, backlog, mock_clock):
    await desk.update("r", {"n": SECRET})
    await desk.count([["n", ">", 3]])
    set_secrets(desk.journals, SECRET)
    await backlog()
    assert SECRET.lower() not in index_bytes(desk)
    assert count_indexes(desk) == 0


async def test_build_does_not_start_if_the_secrets_change_during_its_delay(
    desk, backlog, mock_clock, monkeypatch
):
    await desk.count([["n", ">", 3]])
    await trio.testing.wait_all_tasks_blocked()  # the sweep before the build is over
    set_secrets(desk.journals, SECRET)
    monkeypatch.setattr(key_store.KeyStore, "_write", write := Mock())
    await backlog()
    assert not write.called


@pytest.mark.parametrize("error", [StoreFull("node.db", "the disk is full"), Denied("keep")])
async def test_failed_build_does_not_stop_the_node(desk, backlog, mock_clock, monkeypatch, error):
    await desk.count([["n", ">", 3]])
    with monkeypatch.context() as patch:
        patch.setattr(key_store.KeyStore, "_write", write := Mock(side_effect=error))
        await backlog()
    assert write.called
    assert (await desk.count([["n", ">", 3]]))["count"] == 7
    await backlog()
    assert count_keys(desk) == 11


async def test_repeated_query_writes_nothing(desk):
    await fill(desk, 5)
    await desk.find([["n", ">", 1]])
    written = desk.database.written
    await desk.find([["n", ">", 2]])
    assert desk.database.written == written


async def test_full_journal_scans_until_an_index_is_idle(desk):
    await fill(desk, 3)
    for default in range(40):
        assert (await desk.count([["n", ">", 0]], defaults={"n": default}))["count"] == 2
    assert count_indexes(desk) == 32
    pass_time(desk, key_store.IDLE_MS)
    await desk.count([["n", ">", 0]], defaults={"n": 0})
    assert (await desk.count([["odd", "==", 1]]))["count"] == 1
    assert count_indexes(desk) == 32
    await desk.records.upkeep.sweep()
    numbers = desk.database.rows("SELECT DISTINCT idx FROM journal_record_keys ORDER BY 1")
    assert numbers == [(1,), *((number,) for number in range(3, 34))]


async def test_index_is_deleted_after_thirty_unused_days(desk, monkeypatch):
    monkeypatch.setattr(key_store, "STEP_KEYS", 2)
    await fill(desk, 5)
    await desk.find([["odd", "==", 1]], order_by="n")
    pass_time(desk, 30 * 86_400_000 - 1)
    await desk.count([["n", ">", 1]])
    await desk.records.upkeep.sweep()
    assert count_indexes(desk) == 2
    pass_time(desk, 1)
    await desk.records.upkeep.sweep()
    assert desk.database.value("SELECT count(*) FROM journal_record_indexes") == 1
    assert desk.database.value("SELECT count(*) FROM journal_record_keys") == 5


async def test_indexes_stop_growing_at_the_size_of_the_free_space(desk, monkeypatch):
    await fill(desk, 400)
    monkeypatch.setattr(querying, "_room_bytes", lambda _: 5_000)
    for name in "n", "odd":
        assert (await desk.count([[name, ">=", 0]]))["count"] == 400
    assert desk.database.value("SELECT count(*) FROM journal_record_keys") == key_store.STEP_RECORDS


async def test_list_as_a_default_takes_one_key_for_each_record(desk):
    await fill(desk, 3)
    defaults = {"sizes": list(range(100))}
    for size, count in (7, 3), (100, 0):
        assert (await desk.count([["sizes", "has", size]], defaults=defaults))["count"] == count
    assert desk.database.value("SELECT count(*) FROM journal_record_keys") == 3


def test_room_excludes_the_disks_reserve(tmp_path, monkeypatch):
    database = Database.open(str(tmp_path / "node.db"), schemas=())
    usage = shutil.disk_usage(tmp_path)._replace(total=100 << 30, free=300 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    assert querying._room_bytes(database) == 44 << 20
    database.close()


async def test_query_scans_if_its_keys_cannot_be_written(desk, monkeypatch):
    await fill(desk, 5)

    def fail(*_):
        raise StoreFull("node.db", "the disk is full")

    monkeypatch.setattr(key_store.KeyStore, "_write", fail)
    assert (await desk.sum_("n", [["odd", "==", 1]]))["sum"] == 4


async def test_erasure_deletes_keys_in_its_own_transaction(desk):
    old = await desk.update("r", {"name": "Émile Zqx", "tags": ["Zqx tag"]})
    await desk.find([["name", "prefix", "e"], ["tags", "has", "a"]], order_by="name")
    await desk.find([["name", "==", "Émile Zqx"]], defaults={"name": "Zqx default"})
    assert index_bytes(desk).count("zqx") == 4
    new = await desk.update("r", {"name": "Bob", "tags": []})  # the indexes still have the old one
    await desk.get("r")
    desk.erase_places(old["places"])
    assert "zqx" not in index_bytes(desk)
    assert (await desk.count([["name", "prefix", "b"]]))["count"] == 1
    desk.erase_places(new["places"])
    assert desk.database.value("SELECT total(size_bytes) FROM journal_record_indexes") == 0


async def test_record_is_found_again_after_a_replaced_patch_is_erased(desk):
    old = await desk.update("r", {"n": 1})
    await desk.update("r", {"n": 2})
    assert (await desk.count([["n", "==", 2]]))["count"] == 1
    desk.erase_places(old["places"])
    assert (await desk.count([["n", "==", 2]]))["count"] == 1
    assert desk.database.rows("SELECT id FROM journal_record_keys") == [("r",)]


async def test_page_is_read_again_if_an_erasure_overtakes_it(desk, monkeypatch):
    places = [(await desk.update("r", {"n": 1}))["places"]]
    in_snapshot = desk.records.upkeep.in_snapshot

    async def overtaken(ask):
        answer = await in_snapshot(ask)
        if places:
            desk.erase_places(places.pop())
        return answer

    monkeypatch.setattr(desk.records.upkeep, "in_snapshot", overtaken)
    assert (await desk.find())["records"] == []


@pytest.mark.parametrize("is_edited", [False, True])
async def test_erasure_can_reach_a_task_whose_page_an_edit_overtook(desk, monkeypatch, is_edited):
    await desk.update("r", {"n": 1})
    in_snapshot = desk.records.upkeep.in_snapshot

    async def overtaken(ask):
        answer = await in_snapshot(ask)
        await desk.update("r", {"n": 2 if is_edited else 1})
        await desk.get("r")
        return answer

    monkeypatch.setattr(desk.records.upkeep, "in_snapshot", overtaken)
    reads = Mock()
    call = TaskQuery(desk.records, reads, Mock(), desk.records.index("notes"))
    page = await call._find(Query.of("notes"), {}, {"limit": 1, "after": None})
    assert page["records"][0]["value"] == {"n": 1}
    assert reads.note_journal.called == is_edited


@pytest.mark.parametrize("discard", [discard_index, migrations.STEPS[34]])
async def test_discarding_merges_again_and_drops_the_indexes(desk, discard):
    await fill(desk, 3)
    await desk.count([["n", ">", 0]])
    with desk.database.transaction():
        discard(desk.database)
    assert index_bytes(desk) == "[[], []]"
    assert desk.database.value("SELECT count(value) FROM journal_records") == 0
    has_ranks = bool(desk.database.value("SELECT min(floor) FROM journal_records"))
    assert has_ranks == (discard is not discard_index)
    assert (await desk.count([["n", ">", 0]]))["count"] == 2


@pytest.mark.parametrize("arguments", [("find",), ("count",), ("sum_", "n")])
async def test_token_cannot_query_another_journal(desk, arguments):
    name, *rest = arguments
    caller = replace(APP, journals=frozenset({"other"}), writable_journals=frozenset())
    with pytest.raises(NotFound):
        await getattr(operations, name).function(desk.records, caller, "notes", *rest)


async def all_that_a_token_learns(secret, guesses, *, is_added_later):
    """Store `secret` wherever a record has data, then guess at it, and return every answer."""
    desk = Desk()
    fields = {"key": secret, "tags": [secret], secret: 1, "long": "x" * 180 + secret}
    fields["amount"] = int(secret) if secret.isdecimal() else secret
    await desk.update_many([{"id": name, "fields": fields} for name in ("r", secret)])
    desk.sign_in_new_log("r", f'{{"rank":1,"seen":{{}},"set":{{"{secret}":2}}}}')
    for guess in guesses:
        await desk.update(guess, {"key": guess, "long": "x" * 180 + guess, "amount": 1})

    async def ask():
        answers = []
        for guess in guesses:
            for condition in (
                *(["key", name, guess] for name in ("prefix", "<", ">=", "==")),
                ["long", "prefix", "x" * 180 + guess],
                ["tags", "has", guess],
                [guess, ">", 0],
            ):
                answers.append(await as_token(desk, "sum_", "amount", [condition]))
            answers.append(await as_token(desk, "sum_", guess))
        for order_by in "", "key", "-long", "amount":
            page = {"after": None}
            while page["after"] or len(page) == 1:
                page = await as_token(desk, "find", order_by=order_by, limit=2, after=page["after"])
                values = [(record["id"], record["value"]) for record in page["records"]]
                answers.append((values, page["after"], page["notes"]))
        return answers

    if is_added_later:
        await ask()
        assert secret.lower() in index_bytes(desk)
    set_secrets(desk.journals, secret)
    answers = await ask()
    await desk.records.upkeep.sweep()
    assert secret.lower() not in index_bytes(desk)
    return answers


@pytest.mark.parametrize("is_added_later", [False, True])
@pytest.mark.parametrize(
    ("secret", "other"),
    [(SECRET, OTHER_SECRET), ("73910458226190347", "28465019377420581")],
    ids=["text", "digits"],
)
async def test_no_answer_to_a_token_depends_on_the_secret(secret, other, is_added_later):
    guesses = [secret[:-1]]
    answers = await all_that_a_token_learns(secret, guesses, is_added_later=is_added_later)
    assert "[redacted]" in repr(answers)
    assert answers == await all_that_a_token_learns(other, guesses, is_added_later=is_added_later)


async def test_secret_that_is_only_an_id_is_in_no_key_or_cursor(desk):
    await desk.update_many([{"id": name, "fields": {"n": 1}} for name in (SECRET, "z")])
    set_secrets(desk.journals, SECRET)
    page = await as_token(desk, "find", limit=1)
    assert Query.of("notes").parse_cursor(page["after"]).place.id.startswith("[redacted]")
    assert SECRET.lower() not in index_bytes(desk)


async def test_owner_and_token_do_not_share_an_index(desk):
    set_secrets(desk.journals, SECRET)
    await desk.update("r", {"key": PASSWORD})
    for _ in range(2):
        assert (await desk.count([["key", "prefix", "[red"]]))["count"] == 1
        assert (await as_token(desk, "count", [["key", "prefix", "admin"]]))["count"] == 1
    assert count_indexes(desk) == 2
