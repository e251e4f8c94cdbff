"""An agent's patches and files meet other writers, approvals, kills and erasures on a real node."""

import hashlib
import json
import secrets
from types import SimpleNamespace

import pytest

from akshi_mesh.client import Add, File, NotCompleted
from akshi_mesh.features.schedule import operations as schedules
from tests.promises import world
from tests.promises.journal_erasing import new_secret, wait_purged
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import Tier, out_of, wait_question

pytestmark = [pytest.mark.slow, needs_jail]

SOURCE = """
import akshi

def fault(call, *arguments, **named):
    try:
        call(*arguments, **named)
    except akshi.Fault as refused:
        return getattr(refused, "reason", str(refused))

def answer(task):
    names = globals() | {"task": task, "orders": akshi.records("orders")}
    for text in [entry.text for entry in task.entries] or [task.parts[0]["text"]]:
        exec(text, names)
    return {"out": names.get("out")}
"""
AGENT = """
[[agents]]
name = "{name}{tier}"
source = "{source}"
tier = {tier}
journals = {{ allowed = ["orders", "inbox"], writable = ["orders"] }}
{rule}
"""
RULES = {"plain": "", "strict": 'approval.journal = true\nrates.journal = "20/h"'}


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        source = directory / "clerk.py"
        source.write_text(SOURCE)
        config = '[[journals]]\nname = "orders"\n[[journals]]\nname = "inbox"\n'
        for tier in 1, 2:
            for name, rule in RULES.items():
                config += AGENT.format(name=name, tier=tier, source=source, rule=rule)
        node = world.node(directory, "base", config)
        with world.running(node):
            yield node


@pytest.fixture
def tier(node, request):
    return Tier(getattr(request, "param", 1), node, SimpleNamespace(server_port=0), None)


def orders(tier):
    return tier.client.records("orders")


def waiting(tier, before, after=""):
    task = tier.send(f"{before}; task.ask('go?'); {after}")
    wait_question(task, "go?")
    return task


def kill(node):
    node.process.kill()
    node.process.launch(listen=node.process.address)
    node.process.wait_ready()
    node.wait_agents_ready()


def consumer(tier):
    return tier.client.call(schedules.list_)[0]


@pytest.fixture
def consuming(node):
    options = ("--on-journal", "inbox", "--entries", "--from-now", "--on-failure", "set-aside")
    node.must("schedule", "add", "plain1", *options)
    yield
    node.must("schedule", "remove", "plain1")


def test_later_change_becomes_a_conflict_and_other_tasks_wait(tier, consuming):
    task = waiting(tier, "orders.update('c', {'a': 1})")
    assert orders(tier).get("c") is None
    orders(tier).update("c", {"a": 2})
    busy, free = tier.run("out = fault(orders.get, 'c'), fault(orders.update, 'free', {'a': 1})")
    assert (busy.split(":")[0], free) == ("unavailable", None)
    tier.client.append("inbox", "orders.update('c', {'b': 1})")
    wait_until(lambda: consumer(tier).waits_for == "outage", "a waiting consumer")
    task.reply("go")
    out_of(task)
    tier.node.type("schedule", "run", "plain1")
    wait_until(lambda: "b" in orders(tier).get("c").value, "the consumer's patch")
    assert {rival.value for rival in orders(tier).get("c").conflicts["a"]} == {1, 2}
    assert consumer(tier).set_aside == 0


def test_version_is_checked_again_after_an_approval(tier):
    task = tier.send("out = fault(orders.update, 's', {'a': 1}, version='')", "strict")
    wait_until(tier.pending_approvals, "the request")
    orders(tier).update("s", {"a": 2})
    tier.decide("approve")
    assert out_of(task) == "stale"


@pytest.mark.parametrize(
    "tier", [2, pytest.param(1, marks=pytest.mark.job("night"))], indirect=True
)
def test_kill_during_an_approval_loses_and_repeats_nothing(tier, tmp_path):
    record_id = tier.own("k")
    photo = tmp_path / "roof.jpg"
    photo.write_bytes(secrets.token_bytes(6_000_000))
    code = """
        orders.update("kTIER", {"n": 1, "note": akshi.File(b"note")})
        orders.update("kTIER", {"n": 2, "photo": akshi.File(task.files[0])})
    """
    task = tier.send(code, "strict", files=[photo])
    tier.decide("approve")
    wait_until(tier.pending_approvals, "the second request")
    (request,) = tier.pending_approvals()
    shown = json.loads(json.loads(request["request"])[2])[record_id]["photo"]
    facts = {"roof.jpg", 6_000_000, hashlib.sha256(photo.read_bytes()).hexdigest()}
    assert facts < set(shown.values())
    kill(tier.node)
    tier.decide("approve")
    out_of(tier.client.task(task.id))
    assert orders(tier).open(record_id, "photo").read() == photo.read_bytes()
    assert orders(tier).open(record_id, "note").read() == b"note"
    assert len(orders(tier).history(record_id)) == 4
    tier.run("orders.update('kTIER', {'n': 3})")
    assert orders(tier).get(record_id).conflicts == {}
    wait_until(lambda: not any(tier.node.home.glob("**/incoming/*")), "no unused upload")


@pytest.mark.job("night")
def test_patch_in_a_new_log_replaces_the_agents_earlier_one(tier):
    tier.run("orders.update('log', {'a': 1, 'b': akshi.File(b'roof')})")
    before = "orders.update('log', {'a': 2}); out = orders.open('log', 'b').read().decode()"
    task = waiting(tier, before)
    kill(tier.node)
    task = tier.client.task(task.id)
    task.reply("go")
    assert out_of(task) == "roof"
    assert (orders(tier).get("log").value["a"], orders(tier).get("log").conflicts) == (2, {})


def test_erasure_ends_the_tasks_that_hold_the_record(tier):
    secret = new_secret()
    orders(tier).update("e", {"a": secret, "b": File(secret.encode())})
    orders(tier).update("kept", {"a": 1})
    tier.run("orders.open('e', 'b').read()")
    reads = ("list()", "history('e')", "get('e')", "update('e', {'c': orders.get('e').value['b']})")
    tasks = [waiting(tier, f"orders.{read}") for read in reads]
    other = waiting(tier, "out = orders.get('kept').id")
    orders(tier).erase("e")
    for task in tasks:
        with pytest.raises(NotCompleted, match="erased"):
            out_of(task)
    other.reply("go")
    assert out_of(other) == "kept"
    assert tier.run("out = fault(orders.update, 'e', {'a': 1}, force=True)") == "erased"
    wait_purged(tier.node, secret)


@pytest.mark.parametrize("additions", [3, 300])
def test_erasure_of_an_older_addition_ends_the_tasks_that_read_the_total(tier, additions):
    name = f"counter{additions}"
    places = [orders(tier).update(name, {"n": Add(1)}).places[0] for _ in range(additions)]
    reads = (
        f"get('{name}')",
        f"list(where=dict(n={additions}))",
        f"find(('n', '==', {additions}))",
    )
    tasks = [waiting(tier, f"orders.{read}") for read in reads]
    adder = waiting(tier, f"orders.update('{name}', dict(n=akshi.Add(1))); out = 'added'")
    tier.node.must("journal", "erase", orders(tier).journal, places[1], "--yes")
    for task in tasks:
        with pytest.raises(NotCompleted, match="erased"):
            out_of(task)
    adder.reply("go")
    assert out_of(adder) == "added"


def test_file_with_a_secret_is_neither_read_nor_attached(tier):
    secret = secrets.token_urlsafe(30)
    orders(tier).update("key", {"a": File(secret.encode())})
    binding = ("--endpoint", "https://a.example", "--agent", "plain1")
    stored = tier.node.type("secrets", "set", "key", *binding, stdin=secret.encode())
    assert stored.code == 0, stored.err
    code = f"""
        data = bytes(240 * 1024 - 9) + bytes({list(secret.encode())})
        out = fault(orders.open, "key", "a"), fault(orders.update, "key", dict(b=akshi.File(data)))
    """
    assert ["secret" in why for why in tier.run(code)] == [True, True]
    assert list(orders(tier).get("key").value) == ["a"]


@pytest.mark.job("night")
@pytest.mark.parametrize("tier", [1, 2], indirect=True)
def test_file_of_200_mb_is_copied_within_the_default_limits(tier):
    record_id = tier.own("large")
    orders(tier).update(record_id, {"a": File(secrets.token_bytes(1_000_000) * 200)})
    task = tier.send("orders.update('largeTIER', {'b': akshi.File(orders.open('largeTIER', 'a'))})")
    task.result(wait_s=300)
    value = orders(tier).get(record_id).value
    orders(tier).erase(record_id)
    assert value["a"] == value["b"]


def test_owner_skips_an_entry_whose_file_is_lost(tier, consuming):
    def stored():
        return [path for path in tier.node.home.glob("entry-files/*") if path.stat().st_size == 777]

    orders(tier).update("lost", {"a": File(bytes(777))})
    wait_until(stored, "the file")
    stored()[0].unlink()
    tier.client.append("inbox", "orders.open('lost', 'a')")
    wait_until(lambda: consumer(tier).waits_for == "file", "a waiting consumer")
    tier.client.append("inbox", "orders.update('after', {'a': 1})")
    tier.node.must("schedule", "run", "plain1", "--skip")
    wait_until(lambda: orders(tier).get("after"), "the next entry")
    assert consumer(tier).set_aside == 0


def attach_damaged(tier, record_id, size_bytes):
    """Attach a file to a record, change one byte on disk, and return the file's path."""

    def stored():
        paths = tier.node.home.glob("entry-files/*")
        return [path for path in paths if path.stat().st_size == size_bytes]

    orders(tier).update(record_id, {"a": File(bytes(size_bytes))})
    wait_until(stored, "the file")
    (path,) = stored()
    with path.open("r+b") as file:
        file.write(b"x")
    return path


@pytest.mark.parametrize("tier", [1, 2], indirect=True)
@pytest.mark.parametrize("order", ["", "file.seek(-1, 2); file.read(); file.seek(0); "])
def test_agent_cannot_read_all_of_a_damaged_file(tier, order):
    size_bytes = 1_500_000 + tier.number + len(order)
    path = attach_damaged(tier, str(size_bytes), size_bytes)
    code = (
        f"def read(file): {order}file.read()\nout = fault(read, orders.open('{size_bytes}', 'a'))"
    )
    assert "is damaged" in tier.run(code)
    assert path.with_suffix(".damaged").exists()


def test_consumer_waits_for_a_damaged_file(tier, consuming):
    attach_damaged(tier, "rotten", 1_600_000)
    tier.client.append("inbox", "orders.open('rotten', 'a').read()")
    wait_until(lambda: consumer(tier).waits_for == "file", "a waiting consumer")
    assert consumer(tier).set_aside == 0
    tier.node.must("schedule", "run", "plain1", "--skip")
