"""`recall` finds the owner's conversations in any script, and no other sender's."""

import json
import random
from contextlib import closing
from datetime import UTC, date, datetime
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.assistant.memory import recall, recall_index, recall_indexer, recall_search
from akshi_mesh.assistant.memory.service import TABLES
from sandbox.errors import MalformedInput
from sandbox.ports import TaskRun
from sandbox.rules.labels import LabelRules
from sandbox.rules.origins import UNTYPED
from sync.clock import DAY_MS
from sync.storage.database import Database
from sync.tasks.conversations import (
    KEPT_MS,
    MESSAGES_MAX,
    Conversation,
    ConversationTable,
    StoredMessage,
    received_key,
    sent_conversation,
)
from sync.tasks.device_context import DeviceContext
from sync.tasks.dialogue import compact
from sync.tasks.schema import SCHEMA

ME, LAPTOP, TABLET, RETIRED, LOST, PEER = (name.encode() for name in "mltrxp")
NOW_MS = int(datetime(2027, 3, 3, 12, tzinfo=UTC).timestamp() * 1_000)
OLD_MS = NOW_MS - 30 * DAY_MS


class World:
    """A recall service on real files. `TABLET` is a restricted device."""

    def __init__(self, database, path):
        self.database = database
        self.path = path
        self.table = ConversationTable(database)
        self.devices = {LAPTOP, TABLET}
        self.received = None
        self.is_owner = True
        self.creator = None
        self.node = SimpleNamespace(
            me=ME,
            home=SimpleNamespace(cache_path=path),
            database=database,
            config=SimpleNamespace(
                agents=[SimpleNamespace(name=name, memory=True) for name in ("assistant", "other")]
            ),
            trust=SimpleNamespace(
                is_own_device=self.devices.__contains__,
                store=SimpleNamespace(own_devices=lambda: self.devices),
                former_devices=lambda: {RETIRED: "old", LOST: "stolen"},
            ),
            devices=SimpleNamespace(
                is_retired=lambda key: key == RETIRED,
                is_unrestricted=lambda key: key == LAPTOP,
            ),
            schedule=SimpleNamespace(creator_of=lambda _: self.creator),
            ports=SimpleNamespace(permissions=SimpleNamespace(is_owner=lambda _: self.is_owner)),
            tasks=SimpleNamespace(received=SimpleNamespace(get=lambda _: self.received)),
        )
        self.service = recall.RecallService(self.node)
        self.table.on_change.fill(lambda key: self.service.indexer.note_change(key))  # noqa: PLW0108

    def restart(self):
        self.service.indexer._close()
        self.service = recall.RecallService(self.node)

    def say(self, text, answer="Noted.", *, name=None, device=ME, at_ms=OLD_MS, **options):
        name = name or f"chat {random.random()}"
        agent = options.get("agent", "assistant")
        key = options.get("key") or received_key(device, agent, name, options.get("chain", ()))
        task_id = random.randbytes(32)
        parts = {"task": {"text": text, **options.get("part", {})}, "answer": {"text": answer}}
        messages = [
            StoredMessage(task_id, kind, at_ms, compact({"parts": [part]}))
            for kind, part in parts.items()
        ]
        with self.database.transaction():
            self.table.add(Conversation(key, "account", device, agent, name), messages)
        return key

    async def search(self, query, *, sender=ME, starter=None, facts=(), timezone="UTC"):
        self.received = SimpleNamespace(peer=sender, context=DeviceContext(starter or sender, "c"))
        task = TaskRun(b"task", "assistant", "", "", (), "{}", 0)
        return await self.service.search(task, query, facts=list(facts), timezone=timezone)

    async def found(self, query, **options):
        """Return the first message of each passage."""
        passages = (await self.search(query, **options))["passages"]
        return [passage["messages"][0]["text"] for passage in passages]

    def index_bytes(self):
        return b"".join(file.read_bytes() for file in self.path.glob("search-*"))


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr(recall, "wall_ms", lambda: NOW_MS)
    with closing(Database.open(str(tmp_path / "node.db"), schemas=[*SCHEMA, *TABLES])) as database:
        world = World(database, tmp_path)
        yield world
        world.restart()


SCRIPTS = {
    "我们决定下个月终止租约": "租约",
    "来週の会議は東京で行います": "東京の会議",
    "เราจะยกเลิกสัญญาเช่าเดือนหน้า": "สัญญาเช่า",
    "계약을 해지하기로 했어요": "계약",
    "Мы расторгаем ДОГОВОР аренды": "договором",
    "Το ΣΥΜΒΟΛΑΙΟ λήγει τον Μάιο": "συμβόλαιο",
    "قررنا إنهاء العَقْد": "عقد",
    "हमने किराया बढ़ाया": "किराये",
    "Die Kündigung für das Café": "cafe",
    "We decided on the blue sofa": "what did we decide?",
    "The trip is planned": "plan",
}


async def test_words_are_found_in_any_script_case_and_inflection(world):
    for text in SCRIPTS:
        world.say(text)
    assert {(await world.found(query))[0]: query for query in SCRIPTS.values()} == SCRIPTS
    assert await world.found("what is the zebra?") == []


async def test_old_message_with_a_rare_word_beats_many_with_a_common_one(world, monkeypatch):
    monkeypatch.setattr(recall_index, "MATCHES_MAX", 20)
    world.say("The lease needs notice")
    world.say("A notice about parking")
    for _ in range(30):
        world.say("The lease again")
    assert (await world.found("lease notice zebra"))[0] == "The lease needs notice"


async def test_hit_has_its_local_date_and_the_messages_around_it(world):
    for text in ("one", "two", "the notice", "four", "five"):
        world.say(text, f"after {text[-4:]}", name="c", at_ms=NOW_MS + 3_600_000 * 4)
    (passage,) = (await world.search("notice", timezone="Asia/Tokyo"))["passages"]
    assert passage["date"] == "Thursday, 2027-03-04 01:00"
    assert [(message["role"], message["text"]) for message in passage["messages"]] == [
        ("assistant", "after two"),
        ("user", "the notice"),
        ("assistant", "after tice"),
        ("user", "four"),
    ]


async def test_result_is_short_and_shows_the_matching_part_of_long_messages(world):
    filler = "lorem ipsum " * 500
    for _ in range(20):
        world.say(f"{filler} the deposit is 940 euros {filler}", filler, name="long")
    found = await world.search("deposit")
    assert json.dumps(found).count("deposit is 940 euros") >= recall_search.PASSAGES_MAX
    assert len(json.dumps(found, ensure_ascii=False)) < 5_000


@pytest.mark.parametrize(
    "query", ["What did we decide yesterday?", "昨天我们说了什么", "2027-03-02"]
)
async def test_day_finds_messages_that_share_no_word_with_the_query(world, query):
    world.say("We decided on tea")
    world.say("Take the blue one", at_ms=NOW_MS - DAY_MS)
    world.say("Good morning", at_ms=NOW_MS)
    found = await world.found(query)
    assert found[0] == "Take the blue one"
    assert "Good morning" not in found


async def test_day_is_that_of_the_assistants_zone(world):
    world.say("Late", at_ms=NOW_MS - 13 * 3_600_000)
    assert await world.found("yesterday") == ["Late"]
    assert await world.found("yesterday", timezone="Europe/Berlin") == []


def test_last_week_and_impossible_dates():
    today = date(2027, 3, 3)
    assert recall_search.days_in("last week", today) == (date(2027, 2, 22), date(2027, 2, 28))
    assert recall_search.days_in("on Wednesday", today) == (date(2027, 2, 24),) * 2
    assert recall_search.days_in("2027-02-30", today) is None


def test_last_and_week_apart_do_not_mean_last_week():
    assert recall_search.days_in("the last thing I said this week", date(2027, 3, 3)) is None


def test_day_before_yesterday_is_two_days_ago():
    days = recall_search.days_in("the day before yesterday", date(2027, 3, 3))
    assert days == (date(2027, 3, 1),) * 2


async def test_any_query_is_text(world):
    world.say("NEAR the door")
    world.say("secret", device=PEER)
    pieces = [*"\"'*^():-+{}@~_ \0\n\u0301\u200b½ǆ租ก", "NEAR", "OR", "terms:", "2999-12-31", "é"]
    rng = random.Random(1)
    for _ in range(100):
        query = "".join(rng.choices(pieces, k=rng.randrange(8)))
        assert set(await world.found(query)) <= {"NEAR the door"}, query
    assert await world.found('NEAR("') == ["NEAR the door"]


async def test_all_private_facts_are_returned_or_else_the_matching_and_newest(world):
    assert (await world.search("Geburtstag", facts=["born in May"]))["facts"] == ["born in May"]
    facts = ["allergic to nuts", *(f"fact {number} {'x' * 90}" for number in range(50))]
    found = await world.search("allergies", facts=facts)
    assert found["facts"][:2] == [facts[0], facts[-1]]
    assert 0 < found["facts_left_out"] == len(facts) - len(found["facts"])


async def test_only_the_owners_conversations_with_this_agent_are_found(world):
    owners = {"mine": ME, "laptop": LAPTOP, "tablet": TABLET, "retired": RETIRED}
    for name, device in owners.items():
        world.say(f"lease {name}", device=device)
    world.say("lease 11aa", device=LOST)
    world.say("lease 22aa", device=PEER)
    world.say("lease 33aa", agent="other")
    world.say("lease 44aa", chain=["did:key:z/client.app"])
    world.say("lease 55aa", name="helper-0123456789ab")
    world.say("lease 66aa", name="c", key=sent_conversation(ME, "assistant", "c", None).key)
    world.say("lease 77aa", name="ab" * 32, part={"metadata": UNTYPED})
    assert await world.found(" ".join(f"{digit}{digit}aa" for digit in range(1, 8))) == []
    for sender in (ME, LAPTOP):
        assert set(await world.found("lease", sender=sender)) == {f"lease {n}" for n in owners}


@pytest.mark.parametrize(("sender", "starter"), [(TABLET, TABLET), (TABLET, ME), (ME, TABLET)])
async def test_restricted_device_finds_only_its_own(world, sender, starter):
    world.say("lease mine", at_ms=NOW_MS)
    world.say("lease tablet", device=TABLET)
    assert await world.found("lease today", sender=sender, starter=starter) == ["lease tablet"]


@pytest.mark.parametrize("change", [{"is_owner": False}, {"creator": ME}])
async def test_other_senders_and_scheduled_runs_find_no_conversations(world, change):
    world.say("lease")
    vars(world).update(change)
    found = await world.search("lease", facts=["a fact"])
    assert (found["passages"], found["facts"]) == (None, ["a fact"])


def _delete(world, key):
    world.table.delete(key)


def _expire(world, _key):
    world.table.purge(OLD_MS + KEPT_MS + 1)


def _trim(world, _key):
    for _ in range(MESSAGES_MAX // 2):
        world.say("more", name="c", device=LAPTOP)


def _lose(world, _key):
    world.devices.remove(LAPTOP)


def _turn_off(world, _key):
    world.node.config.agents = []


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("remove", [_delete, _expire, _trim, _lose, _turn_off])
async def test_removed_text_is_not_found_and_leaves_the_index(world, remove, is_stopped):
    key = world.say("zqx12345", name="c", device=LAPTOP)
    assert await world.found("zqx12345") == ["zqx12345"]
    assert b"zqx12345" in world.index_bytes()
    with world.database.transaction():
        remove(world, key)
    if is_stopped:
        world.restart()
    await world.service.indexer.flush()
    assert b"zqx1" not in world.index_bytes()
    assert await world.found("zqx12345") == []


async def test_reused_message_number_does_not_keep_the_old_words(world):
    key = world.say("apple")
    assert await world.found("apple") == ["apple"]
    with world.database.transaction():
        world.table.delete(key)
    world.say("pear")
    assert (await world.found("apple"), await world.found("pear")) == ([], ["pear"])


async def test_backlog_is_reported_and_indexed_in_the_background(world, monkeypatch):
    world.say("lease")
    world.restart()
    with monkeypatch.context() as patch:
        patch.setattr(recall_indexer, "SLICE_S", 0)
        assert (await world.search("lease"))["is_indexing"]
    monkeypatch.setattr(recall_indexer, "DELAY_S", 0)
    async with trio.open_nursery() as nursery:
        await nursery.start(world.service.indexer.run)
        world.say("zqx12345")
        with trio.fail_after(20):
            while not all(word in world.index_bytes() for word in (b"leas", b"zqx12345")):
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()


async def test_damaged_index_is_rebuilt(world):
    world.say("lease")
    await world.service.indexer.flush()
    world.restart()
    (world.path / recall_index.FILE_NAME).write_bytes(b"damage" * 2_000)
    assert (await world.search("lease"))["is_indexing"]
    assert await world.found("lease") == ["lease"]


@pytest.mark.parametrize("key", ["trusted", "public"])
def test_nobody_can_vouch_for_conversations(key):
    with pytest.raises(MalformedInput):
        LabelRules(**{key: ("conversations",)})
