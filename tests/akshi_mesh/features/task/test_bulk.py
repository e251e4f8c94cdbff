"""Submitting and collecting many tasks, on real nodes."""

import os

import pytest

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.client import connect
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import BULK_MAX, BulkMessage
from akshi_mesh.features.trust import operations as trust
from identity.keys import SigningKey
from testnet import processes

pytestmark = pytest.mark.slow("processes")

AGENT = """
import akshi

def answer(task):
    if task.text == "fail":
        raise ValueError("bad luck")
    if task.text == "ask":
        return str(task.ask("Which?"))
    return "x" * 30_000 if task.text == "large" else task.text
"""
WAIT_S = 120.0
OFFLINE = str(SigningKey.from_seed(os.urandom(32)).did)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    path = tmp_path_factory.mktemp("bulk")
    (path / "clerk.py").write_text(AGENT)
    config = f'[clients]\nport = 0\n[[agents]]\nname = "clerk"\nsource = "{path}/clerk.py"\n'
    process = processes.NodeProcess.create("ann", path / "ann", config)
    with processes.Testnet([process]).running():
        process.client.call(trust.add, OFFLINE)
        process.client.call(trust.add, OFFLINE, tags=["away"])
        yield process.client


def message(text):
    return BulkMessage(os.urandom(8).hex(), [{"text": text}])


def send(node, *texts, target="self/clerk", **options):
    sent = node.call(tasks.send_many, target, list(map(message, texts)), **options)
    return [task["id"] for task in sent["tasks"]]


def collect(node, task_ids):
    options = {"wait_s": WAIT_S, "gather_s": WAIT_S, "count": BULK_MAX}
    return node.call(tasks.wait_many, task_ids, **options)["ended"]


def test_results_come_back_in_the_order_of_the_messages(node):
    texts = [str(number) for number in range(20)]
    assert [ended["task"]["text"] for ended in collect(node, send(node, *texts))] == texts


@pytest.mark.parametrize(
    "parts",
    [[], [{"text": "x" * 70_000}], [{"text": "\ud800"}], [{"data": {"a": float("nan")}}], [{}]],
    ids=["empty", "large", "surrogate", "nan", "shapeless"],
)
def test_bad_message_does_not_affect_its_neighbors(node, parts):
    messages = [message("a"), BulkMessage("bad", parts), message("b")]
    sent = node.call(tasks.send_many, "self/clerk", messages)["tasks"]
    assert [task["status"] for task in sent] == ["stored", "refused", "stored"]
    assert sent[1]["why"]


def test_repeated_message_is_found_sent_or_unknown(node):
    mark = node.call(tasks.send_many, "self/clerk", [])["mark"]
    parts = [{"text": "a"}]
    (first,) = node.call(tasks.send_many, "self/clerk", [BulkMessage("known", parts)])["tasks"]
    repeats = [
        BulkMessage("known", parts, since="another era"),
        BulkMessage("never stored", parts, since=mark),
        BulkMessage("maybe lost", parts, since="another era"),
    ]
    for only_known, second in ((True, "refused"), (True, "refused"), (False, "stored")):
        sent = node.call(tasks.send_many, "self/clerk", repeats, only_known=only_known)["tasks"]
        assert [task["status"] for task in sent] == ["stored", second, "unknown"]
        assert sent[0] == first


def test_outcome_says_whether_a_task_may_have_run(node):
    task_ids = [
        *send(node, "a", "fail"),
        *send(node, "a", target="@away/clerk"),
        *send(node, "a", target=f"{OFFLINE}/clerk"),
    ]
    for task_id in task_ids[2:]:
        node.call(tasks.cancel, task_id)
    assert [(ended["outcome"], ended["code"]) for ended in collect(node, task_ids)] == [
        ("completed", ""),
        ("failed", "guest-error"),
        ("unsent", "cancelled"),
        ("unsent", "cancelled"),
    ]


def test_waiting_task_delays_others_only_by_the_gather_time(node):
    task_ids = [*send(node, "a", target=f"{OFFLINE}/clerk"), *send(node, "b")]
    found = node.call(tasks.wait_many, task_ids, wait_s=86_400, count=2, gather_s=0.01)
    assert [ended["task"]["text"] for ended in found["ended"]] == ["b"]


def test_results_are_gathered_for_longer_while_the_pool_has_a_backlog(node):
    task_ids = [*send(node, "a", target="@away/clerk"), *send(node, *["b"] * 20)]
    assert len(node.call(tasks.wait_many, task_ids, wait_s=WAIT_S, count=20)["ended"]) == 20


def test_explanation_prefers_the_task_that_waits_for_a_person(node):
    task_ids = [*send(node, "a", target=f"{OFFLINE}/clerk"), *send(node, "ask")]
    asking = node.call(tasks.wait, task_ids[1], wait_s=WAIT_S)
    found = node.call(tasks.wait_many, task_ids, explain=True)
    assert (found["for_person"], found["hint"]) == (1, asking["hint"])


def test_large_results_take_several_calls(node):
    task_ids = send(node, *["large"] * 20)
    first = collect(node, task_ids)
    assert 0 < len(first) < 20
    assert len(first + collect(node, task_ids[len(first) :])) == 20


def test_client_reaches_only_its_own_agents_and_tasks(node):
    added = node.call(clients.add, "editor", allow=["a2a:self/clerk"])
    shared = message("a")
    sent = node.call(tasks.send_many, "self/clerk", [shared])
    of_owner = sent["tasks"][0]["id"]
    with connect(added.client.urls[0].partition("/a2a")[0], token=added.token) as client:
        found = client.call(tasks.wait_many, [of_owner, "0" * 64], wait_s=WAIT_S, explain=True)
        assert (found["ended"], found["missing"]) == ([], [of_owner, "0" * 64])
        repeat = BulkMessage(shared.message_id, [{"text": "b"}], since=sent["mark"])
        (own,) = client.call(tasks.send_many, "self/clerk", [repeat])["tasks"]
        task = collect(client, [own["id"]])[0]["task"]
        assert (task["text"], task["client"]) == ("b", "editor")
        with pytest.raises(NotFound):
            send(client, "a", target="@away/clerk")


def test_malformed_calls_are_refused_whole(node):
    with pytest.raises(Denied):
        send(node, at_least_once=True)
    for messages in ([BulkMessage("", [{"text": "a"}])], [message("a")] * (BULK_MAX + 1)):
        with pytest.raises(BadRequest):
            node.call(tasks.send_many, "self/clerk", messages)
    for task_ids in (["abcdef12"], ["0" * 64] * (BULK_MAX + 1)):
        with pytest.raises(BadRequest):
            node.call(tasks.wait_many, task_ids)
