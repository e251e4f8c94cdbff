"""A release's tree still applies its rulings, and its waiting tasks need one answer each."""

import json
from types import SimpleNamespace

import pytest

from tests.releases import sites_home
from tests.releases.assistant_home import scripted_model
from tests.releases.copies_home import LISTEN, dialing
from tests.releases.nodes import (
    FIXTURES,
    Node,
    has_all_of,
    oldest_and_newest,
    unpack_home,
    wait_for,
)
from tests.releases.sites_home import NOTE, stock, stored
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("processes")

RECORDED = [path.parent.name for path in FIXTURES.glob(f"*/{sites_home.FACTS}")]
RELEASES = oldest_and_newest(RECORDED, others=pytest.mark.job("night"))


@pytest.fixture(scope="module", params=RELEASES)
def upgraded(request, tmp_path_factory):
    """The three nodes on this release, with what each had when it started."""
    work = tmp_path_factory.mktemp("sites")
    recorded = json.loads((FIXTURES / request.param / sites_home.FACTS).read_text())
    unpack_home(request.param, work, sites_home.ARCHIVE, below="hq")
    nodes = {name: Node(work / name, since_ms=recorded["ended_ms"]) for name in sites_home.HOMES}
    hq, depot, laptop = nodes.values()
    with scripted_model() as model, sites_home.shop() as posts:
        config = hq.home / "runtime.toml"
        config.write_text(config.read_text().replace(recorded["model_url"], model.url))
        with (
            hq.running(*LISTEN),
            depot.running(*dialing(hq), *LISTEN),
            laptop.running(*dialing(depot)),
        ):
            found = {name: stored(node) for name, node in nodes.items()}
            yield SimpleNamespace(**nodes, recorded=recorded, found=found, model=model, posts=posts)


def approve(upgraded, agent, *, by="hq", note=""):
    """Approve the request that the release left for `agent`, and return the task's answer."""
    request = upgraded.recorded["requests"][agent]
    answer = {"ids": [request["id"]], "hashes": [request["hash"]], "decision": "approve"}
    getattr(upgraded, by).post("approvals_answer", **answer, note=note)
    return upgraded.hq.answer_without_new_request(request)


def posts_to(upgraded, path):
    return [body for posted_path, body in upgraded.posts if posted_path == path]


@pytest.mark.parametrize("node", sites_home.HOMES)
def test_sites_keep_their_records_and_positions(upgraded, node):
    recorded = upgraded.recorded[node]
    # The upgrade suspends the thief, whose removal the depot had adopted.
    trust = [
        entry | {"state": "suspended"} if entry["name"] == "thief" else entry
        for entry in recorded["trust"]
    ]
    assert (trust != recorded["trust"]) == (node == "depot")
    assert has_all_of(upgraded.found[node], recorded | {"trust": trust})
    assert "stream:stock" in str(upgraded.found[node]["trust"])  # upstream or downstream
    for check in ("journal_verify", "fsck"):
        assert getattr(upgraded, node).post(check)["ok"]


def test_hidden_copy_is_still_kept_and_the_branch_still_reads_only(upgraded):
    for node in (upgraded.depot, upgraded.laptop):
        assert "that hq has erased" in node.run("status").stderr
    refused = upgraded.laptop.run("journal", "append", "prices", "rope 0.01")
    assert "read-only" in refused.stderr


def test_edits_and_erasures_cross_the_tree_and_the_thief_stays_undone(upgraded):
    upgraded.laptop.command("records", "update", "stock", "tent", "qty:=2")
    wait_for(lambda: "tent" in stock(upgraded.hq))
    upgraded.hq.command("records", "erase", "stock", "tent", "--yes")
    wait_for(lambda: "tent" not in stock(upgraded.laptop))
    for node in (upgraded.hq, upgraded.depot, upgraded.laptop):
        assert stock(node) == {"rope": {"qty": 40}}


@pytest.mark.parametrize("agent", ["order1", pytest.param("order2", marks=needs_jail)])
def test_waiting_decision_finishes_its_task_without_repeating_the_step(upgraded, agent):
    ticket = upgraded.recorded["tickets"][agent]
    assert approve(upgraded, agent, note="urgent") == f"{ticket} urgent"
    assert upgraded.hq.texts(agent) == [ticket]
    assert posts_to(upgraded, "/reserve") == []


@pytest.mark.parametrize("agent", ["sender1", "proxy"])
def test_waiting_request_is_sent_once_after_one_approval(upgraded, agent):
    assert approve(upgraded, agent) == "200"
    assert len(posts_to(upgraded, f"/{agent}")) == 1


@needs_jail
def test_vote_from_before_the_upgrade_counts_with_that_of_another_node(upgraded):
    assert approve(upgraded, "sender2", by="depot") == "200"
    assert posts_to(upgraded, "/sender2") == ["3 x rope"]


def test_hand_written_agent_with_a_model_finishes_its_task_and_keeps_its_data(upgraded):
    assert approve(upgraded, "adviser") == NOTE
    assert posts_to(upgraded, "/adviser") == [NOTE]
    assert upgraded.model.prompts == []
    assert upgraded.hq.ask("self/adviser", "store") == NOTE
    assert upgraded.hq.ask("self/adviser", "recall") == f"{NOTE} {NOTE}"
