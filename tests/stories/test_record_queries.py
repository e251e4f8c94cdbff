"""Tokens, agents and the owner query records and entries with a secret, on a real node."""

import asyncio
import base64
from types import SimpleNamespace
from uuid import uuid4

import pytest

from akshi_mesh.client import connect
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.commands.records import commands
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import Tier, out_of, wait_question

pytestmark = [pytest.mark.slow, needs_jail]

SECRET = "q7Zk2VxN9-fLp4RtB8wYc-3HjM6sDg1AeU5"
MARK = "[redacted]"
SOURCE = """
import akshi

def answer(task):
    names = {"akshi": akshi, "keys": akshi.records("keys"), "log": akshi.journal.open("log")}
    exec(task.parts[0]["text"], names)
    return {"out": names.get("out")}
"""
AGENT = """
[[agents]]
name = "plain{tier}"
source = "{source}"
tier = {tier}
journals = {{ allowed = ["keys", "log", {writable}], writable = [{writable}] }}
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        source = directory / "clerk.py"
        source.write_text(SOURCE)
        config = "[clients]\nport = 0\n"
        for name in "keys", "log", "forms", "moving1", "moving2":
            config += f'[[journals]]\nname = "{name}"\n'
        for tier in 1, 2:
            config += AGENT.format(tier=tier, source=source, writable=f'"forms", "moving{tier}"')
        node = world.node(directory, "base", config)
        with world.running(node):
            owner = node.process.client
            values = {"secret": SECRET, "below": "q6", "above": "q8"}
            owner.records("keys").update_many({name: {"key": key} for name, key in values.items()})
            owner.append("log", f"the key is {SECRET}", tag=SECRET)
            owner.append("log", "a guess", tag="q6")
            assert owner.call(journals.search, "log", "fLp4RtB8wYc", mode="hybrid")["entries"]
            assert owner.call(journals.latest, "log", tag="q7*")["entries"]
            options = ("--endpoint", "a.example", "--agent", "plain1", "--key", "file")
            assert node.type("secrets", "set", "KEY", *options, stdin=SECRET.encode()).code == 0
            yield node


@pytest.fixture(scope="module")
def token(node):
    rights = ("--allow", "journal-write:forms", "--allow", "journal:keys", "--allow", "journal:log")
    (added,) = node.must("client", "add", "app", *rights, "--json").objects
    with connect(added["mcp_url"].removesuffix("/mcp"), token=added["token"]) as client:
        yield client


@pytest.fixture(params=["owner", "token"])
def client(request, node, token):
    return token if request.param == "token" else node.process.client


@pytest.fixture(params=[1, 2])
def tier(request, node):
    return Tier(request.param, node, SimpleNamespace(server_port=0), None)


def ids(records):
    return [record.id for record in records]


def test_list_uses_what_is_shown(client):
    keys = client.records("keys")
    assert ids(keys.list(order_by="key")) == ["secret", "below", "above"]
    assert ids(keys.list(where={"key": MARK})) == ["secret"]
    assert keys.list(where={"key": SECRET}) == []
    cursor = client.call(operations.list_, "keys", order_by="key", limit=1)["after"]
    assert MARK.encode().hex() in base64.urlsafe_b64decode(cursor).decode()


def test_search_and_tags_use_what_is_shown(client):
    def tags(operation, *words, **options):
        return [
            entry["tag"] for entry in client.call(operation, "log", *words, **options)["entries"]
        ]

    assert tags(journals.search, "fLp4RtB8wYc") == []
    assert tags(journals.search, "redacted") == [MARK]
    assert tags(journals.latest) == [MARK, "q6"]
    assert tags(journals.latest, tag="q7*") == tags(journals.read, tag="q7*") == []
    assert list(client.follow("log", tag="q7*", wait=False)) == []


@pytest.fixture
def form(node):
    """The ID of a record with the secret, which the test must leave in it."""
    record_id = uuid4().hex
    forms = node.process.client.records("forms")
    forms.update(record_id, {"key": SECRET})
    yield record_id
    assert forms.update(record_id, {"key": SECRET}).fields == []


def test_form_that_is_passed_back_keeps_the_secret(client, form):
    forms = client.records("forms")
    shown = forms.get(form)
    assert forms.update(form, shown.value | {"n": 1}, version=shown.version).fields == ["n"]


def test_form_that_an_agent_passes_back_keeps_the_secret(tier, form):
    out = tier.run(f"""
        forms = akshi.records("forms")
        shown = forms.get("{form}")
        out = forms.update(shown.id, shown.value | {{"n": 1}}, version=shown.version).fields
        forms.update(shown.id, shown.value, force=True)
        out.append("q7Zk" in repr([forms.history(shown.id), forms.list()]))
    """)
    assert out == ["n", False]


def test_agent_is_not_shown_the_secret(tier):
    out = tier.run("""
        results = [keys.get("secret"), keys.list(), keys.history("secret")]
        results += [log.read(), log.latest(), log.find("key")]
        out = [("q7Zk" in repr(result), "[redacted]" in repr(result)) for result in results]
    """)
    assert out == [[False, True]] * 6


def test_agent_queries_what_it_is_shown(tier):
    out = tier.run("""
        out = [
            [record.id for record in keys.list(order_by="key")],
            [record.id for record in keys.list(where={"key": "[redacted]"})],
            log.find("fLp4RtB8wYc", mode="keyword"),
            list(log.latest("q7*")),
        ]
    """)
    assert out == [["secret", "below", "above"], ["secret"], [], []]


def test_uuid_is_an_id(node):
    orders = node.process.client.records("uuids")
    record_id = uuid4()
    write = orders.update(record_id, {"n": 1})
    assert write.id == orders.get(record_id).id == str(record_id)
    orders.update_many({record_id: {"n": 2}})
    stale = {record_id: write.version}
    assert orders.update_many({record_id: {"n": 1}}, versions=stale)[0].fields == []
    orders.delete(record_id)
    assert len(orders.history(record_id)) == 3
    assert orders.erase(record_id)["id"] == str(record_id)
    with pytest.raises(TypeError, match="ID"):
        orders.get(object())


class Moving:
    """Records that another client edits after each of the first pages of a list."""

    def __init__(self, node, monkeypatch):
        monkeypatch.setattr(operations, "PAGE_MAX", 10)
        self.records = node.process.client.records(f"j{uuid4().hex[:12]}")
        self.values = {f"r{n:02}": {"due": n, "open": n != 33} for n in range(45)}
        self.records.update_many(self.values)
        self.edits = [
            {"r44": {"due": -1}, "r01": {"due": 99}, "r02": None, "r03": {"open": False}},
            {"r43": {"due": -2}, "r33": {"due": -3, "open": True}, "r04": None, "r05": None},
        ]

    def edit(self):
        for record_id, fields in self.edits.pop(0).items() if self.edits else ():
            if fields is None:
                self.records.delete(record_id)
                del self.values[record_id]
            else:
                self.records.update(record_id, fields)
                self.values[record_id] |= fields

    def expected(self):
        matching = [item for item in self.values.items() if item[1]["open"]]
        return sorted(matching, key=lambda item: item[1]["due"])


@pytest.mark.parametrize("limit", [None, 19])
@pytest.mark.parametrize("is_async", [False, True])
def test_list_has_the_records_that_change_between_its_pages(node, monkeypatch, limit, is_async):
    moving = Moving(node, monkeypatch)
    call = RequestSender.call

    async def interleaved(self, operation, passed):
        result = await call(self, operation, passed)
        if operation is operations.list_:
            moving.edit()
        return result

    async def listed():
        async with connect(home=node.home) as client:
            return await client.records(moving.records.journal).list(**query)

    monkeypatch.setattr(RequestSender, "call", interleaved)
    query = {"where": {"open": True}, "order_by": "due", "limit": limit}
    found = asyncio.run(listed()) if is_async else moving.records.list(**query)
    assert [(record.id, record.value) for record in found] == moving.expected()[:limit]


def test_command_lists_the_records_that_change_between_its_pages(node, monkeypatch):
    moving = Moving(node, monkeypatch)
    printed = []

    def call(operation, *args, **kwargs):
        page = node.process.client.call(operation, *args, **kwargs | {"limit": 10})
        moving.edit()
        return page

    session = SimpleNamespace(call=call, rows=lambda rows, *_, **__: printed.extend(rows))
    commands.list_(session, moving.records.journal, where=["open:=true"], order_by="due")
    assert [(record["id"], record["value"]) for record in printed] == moving.expected()


def test_agent_lists_the_records_that_change_between_its_pages(tier):
    records = tier.client.records(tier.own("moving"))
    records.update_many({f"r{n:03}": {"due": n, "open": True} for n in range(250)})
    task = tier.send("""
        moving = akshi.records("movingTIER")
        moving.update("r004", {"due": 500})
        ask = moving._ask
        def pausing(verb, **fields):
            page = ask(verb, **fields)
            if not page["is_staged"]:
                moving._ask = ask
                akshi.task.ask("go?")
            return page
        moving._ask = pausing
        out = [record.id for record in moving.list(where={"open": True}, order_by="due")]
    """)
    wait_question(task, "go?")
    edits = {"r249": {"due": -1}, "r001": {"due": 999}, "r002": {"open": False}}
    records.update_many(edits | {"r004": {"note": "x"}})
    records.delete("r003")
    task.reply("yes")
    middle = [f"r{n:03}" for n in range(5, 249)]
    assert out_of(task) == ["r249", "r000", *middle, "r004", "r001"]
