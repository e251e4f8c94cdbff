"""Deployment permissions, with Ann deploying to Bob. Each test uses its own agent names."""

import random
import tomllib
from urllib.parse import urlsplit

import httpx
import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.client import connect
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents.packages.format import WantedLimits, WantedSchedule
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.deploy import operations
from akshi_mesh.process.config_change import changing
from tests.akshi_mesh.features.deploy.packing import BROKEN, package, states
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world

pytestmark = pytest.mark.slow

FREE_PORT = "[clients]\nport = 0\n"


@pytest.fixture(scope="module")
def nodes():
    with world.directory() as parent:
        ann = world.node(parent, "ann")
        bob = world.node(parent, "bob", world.agent("own", "echo"))
        with world.running(ann, bob):
            bob.trust(ann, address=False)
            ann.trust(bob)
            world.wait_until(lambda: ann.is_linked(bob.did), "link")
            yield ann, bob


def deploy(ann, file):
    done = ann.type("agents", "deploy", file, "--to", "bob", "--json")
    assert done.objects, done
    return done.objects[0]["targets"][0] | {"code": done.code}


def wait_state(ann, name, state):
    def now():
        return ann.process.client.call(operations.status, name)[0].targets[0]

    world.wait_until(lambda: now().state == state, f"state {state}")
    return now()


def question(bob, name):
    def is_one():
        found[:] = bob.must("approvals", "list", "--agent", name, "--json").objects
        return len(found) == 1

    found = []
    world.wait_until(is_one, "single question")
    return found[0]


def section(node, name):
    agents = tomllib.loads(node.process.config.read_text()).get("agents", [])
    return next((info for info in agents if info["name"] == name), None)


def codes(node, name):
    lines = node.must("audit", "tail", "-n", "1000", "--json").objects
    ours = (line for line in lines if line["facts"].get("subject") == name)
    return [record["code"] for record in ours if record["code"].startswith("deploy-")]


def test_deployment_without_permission_needs_approval_and_is_audited_on_both_nodes(nodes, tmp_path):
    ann, bob = nodes
    wishes = {"limits": WantedLimits(workers=2), "schedule": WantedSchedule(every="30d")}
    large = random.Random(1).randbytes(150_000)  # more than one link message holds
    wants = ("journal", "filesystem", "inference")
    file = package(tmp_path, "asked", "1", *wants, daily="1.00USD", padding=large, **wishes)
    assert deploy(ann, file)["state"] == "waiting"
    asked = question(bob, "asked")
    for line in ("version: 1", "sent by: ann", "(unknown here)", "gets: journal", "1.00USD a day"):
        assert line in asked["request"]
    assert "gets only by your command: filesystem" in asked["request"]
    assert "gets: the schedule every '30d'" in bob.must("approvals", "show", asked["id"]).out
    assert not bob.must("approvals", "list", "--capability", "a2a", "--json").objects
    assert bob.type("approvals", "always", asked["id"], "--yes").code == 3
    assert section(bob, "asked") is None
    bob.must("approvals", "approve", asked["id"])
    target = wait_state(ann, "asked", "running")
    assert section(bob, "asked")["capabilities"] == {"inference": True, "journal": True}
    assert section(bob, "asked")["spend"] == {"daily": "1.00USD"}
    assert section(bob, "asked")["limits"] == {"workers": 2, "fuel": 5 * 10**10}
    assert "default_limits" not in section(bob, "asked")
    bob.must(*target.hint.split()[1:])
    assert ann.ask("bob/asked", "hi")["text"] == "version 1"
    shown = ann.must("deploy", "status", "asked")
    assert ("trust add" in shown.err, "lacks its model" in shown.out) == (False, True)
    steps = {"deploy-waiting", "deploy-running"}
    assert {"deploy-received", "deploy-installing", *steps} <= {*codes(bob, "asked")}
    assert {"deploy-started", "deploy-ordered", *steps} <= {*codes(ann, "asked")}


def test_require_labels_applies_to_new_agents_and_new_versions(nodes, tmp_path):
    ann, bob = nodes
    bob.must("deploy", "allow", "ann", "--agent", "tagged*")
    assert deploy(ann, package(tmp_path, "tagged", "1"))["state"] == "running"
    assert "labels" not in section(bob, "tagged")
    with changing(bob.process.config) as edit:
        edit.set(("deploy", "require_labels"), True)
    bob.must("reload")
    for name in ("tagged", "tagged2"):
        assert deploy(ann, package(tmp_path, name, "2"))["state"] == "running"
        assert section(bob, name)["labels"] == {}
    with changing(bob.process.config) as edit:
        edit.remove(("deploy",))
    bob.must("reload")
    bob.must("deploy", "deny", "ann")


def test_agent_gets_the_default_limits_unless_its_deploy_permission_is_lower(nodes, tmp_path):
    ann, bob = nodes

    def deployed(name):
        assert deploy(ann, package(tmp_path, name, "1"))["state"] == "running"
        spec = ConfigEdit(bob.process.config).check().agent(name)
        return spec.memory_mb, spec.fuel

    allow = ("deploy", "allow", "ann", "--agent", "sized*")
    bob.must(*allow)
    assert deployed("sized") == (256, 5 * 10**10)
    bob.must(*allow, "--limit", "memory_mb=64", "--limit", f"fuel={10**10}")
    assert deployed("sized2") == (64, 10**10)
    bob.must("deploy", "deny", "ann")


def test_deploy_permission_limits_capabilities_and_total_budget(nodes, tmp_path):
    ann, bob = nodes
    allow = ("deploy", "allow", "ann", "--agent", "shop*", "--cap", "inference")
    bob.must(*allow, "--cap", "http_fetch:*.example.org", "--budget", "3USD")
    first = package(tmp_path, "shop", "1", "inference", "http_fetch:a.example.org", daily="2.00USD")
    assert deploy(ann, first)["state"] == "running"
    second = package(tmp_path, "shop2", "1", "inference", daily="2.00USD")
    assert "with the other agents" in deploy(ann, second)["why"]
    wider = deploy(ann, package(tmp_path, "shop", "2", "http_fetch:b.example.com"))
    assert (wider["state"], wider["version"]) == ("waiting", "1")
    assert "loses: http_fetch:a.example.org" in question(bob, "shop")["request"]
    bob.must(*allow, "--cap", "http_fetch:b.example.com")  # this resolves the approval request
    wait_state(ann, "shop", "running")
    assert section(bob, "shop")["endpoints"] == {"allowed": ["b.example.com"]}
    assert "spend" not in section(bob, "shop")
    assert not bob.must("approvals", "list", "--agent", "shop", "--json").objects
    assert question(bob, "shop2")  # the first agent's possible spending today still counts
    ann.must("agents", "remove", "shop2", "--to", "bob", "--yes")
    assert not bob.must("approvals", "list", "--agent", "shop2", "--json").objects


def test_deploy_permission_cannot_replace_or_remove_owners_agent(nodes, tmp_path):
    ann, bob = nodes
    bob.must("deploy", "allow", "ann", "--agent", "own", "--agent", "OWN")
    before = section(bob, "own")
    waits = deploy(ann, package(tmp_path, "own", "1"))
    assert (waits["state"], waits["why"]) == ("waiting", "")
    asked = question(bob, "own")
    assert "it replaces your own agent" in asked["request"]
    bob.must("approvals", "deny", asked["id"], "--note", "mine")
    assert wait_state(ann, "own", "refused").why == "the node's owner denied the deployment"
    assert deploy(ann, package(tmp_path, "own", "2"))["state"] == "waiting"
    ann.must("agents", "remove", "own", "--everywhere", "--yes")
    other_case = deploy(ann, package(tmp_path, "OWN", "1"))
    assert (other_case["state"], other_case["code"]) == ("refused", 5)
    assert "agent OWN already exists" in bob.must("deploy", "received").out
    assert section(bob, "own") == before


def test_broken_version_changes_nothing_and_owner_changes_take_precedence(nodes, tmp_path):
    ann, bob = nodes
    bob.must("deploy", "allow", "ann", "--agent", "desk")
    assert deploy(ann, package(tmp_path, "desk", "1"))["state"] == "running"
    before = section(bob, "desk")
    failed = deploy(ann, package(tmp_path, "desk", "2", source=BROKEN))
    assert (failed["state"], failed["version"], failed["code"]) == ("failed", "1", 5)
    assert "nothing_like_it" in failed["why"]
    assert section(bob, "desk") == before
    starved = package(tmp_path, "desk", "2.1", limits=WantedLimits(memory_mb=1))
    assert deploy(ann, starved)["state"] == "failed"
    assert section(bob, "desk") == before
    assert bob.ask("self/desk", "hi")["text"] == "version 1"
    assert "agents rollback desk --everywhere" in ann.type("agents", "rollback", "desk").err
    assert "no trusted node" in ann.type("agents", "remove", "desk", "--to=cy", "-y").err
    bob.must("agents", "stop", "desk")
    assert ann.must("agents", "rollback", "desk", "--to", "bob").out.split()[-2:] == [
        "stopped",
        "1",
    ]
    removal = ann.must("agents", "remove", "desk", "--to", "bob", "--yes", "--json").objects[0]
    assert states(removal) == {"bob": "waiting 1"}
    assert "you have stopped this agent" in question(bob, "desk")["request"]
    bob.must("agents", "start", "desk")
    bob.must("agents", "update", package(tmp_path, "desk", "3"), "--no-trial")
    bob.must("approvals", "approve", question(bob, "desk")["id"])
    assert "owner changed or removed" in wait_state(ann, "desk", "refused").why
    assert section(bob, "desk")["version"] == "3"


def test_deployment_needs_approval_to_gain_secret_or_after_local_change(nodes, tmp_path):
    ann, bob = nodes
    bob.must("deploy", "allow", "ann", "--agent", "web", "--cap", "http_fetch:keys.example")
    secret = ("secrets", "set", "webkey", "--endpoint", "https://keys.example")
    assert bob.type(*secret, stdin=b"kq83hd7sLw02mZpa91Xc").code == 0
    assert deploy(ann, package(tmp_path, "web", "1", "http_fetch:keys.example"))["why"] == ""
    first = question(bob, "web")
    assert "carry your secret webkey" in first["request"]
    bob.must("agents", "add", package(tmp_path, "web", "0"), "--no-trial")
    bob.must("approvals", "approve", first["id"])
    assert "it replaces your own agent" in question(bob, "web")["request"]
    ann.must("agents", "remove", "web", "--everywhere", "--yes")


def test_dashboard_shows_pending_deployment_and_removal_is_reported(nodes, tmp_path):
    ann, bob = nodes
    file = str(tmp_path / "parrot.akshi")
    ann.must("agents", "add", str(world.EXAMPLES / "echo.wasm"), "--name", "parrot")
    ann.must("agents", "pack", "parrot", "--out", file)
    deploy(ann, file)
    asked, url = question(bob, "parrot"), bob.process.client.call(dashboard.open_).url
    origin = f"http://127.0.0.1:{urlsplit(url).port}"
    with httpx.Client(
        base_url=origin, headers={"host": urlsplit(url).netloc}, trust_env=False
    ) as web:
        cookie = web.get(urlsplit(url).path).headers["set-cookie"].partition(";")[0]
        listed, page = (
            web.get(path, headers={"cookie": cookie}, timeout=60).text
            for path in ("/approvals", f"/approvals/self/{asked['id']}")
        )
    assert "the deployment of version 0.0.0 by ann" in listed
    assert f"{ann.did} (ann)" in page
    assert 'href="/tasks/' not in page  # a deployment is not a task
    bob.must("approvals", "approve", asked["id"])
    wait_state(ann, "parrot", "running")
    assert "hello" in bob.ask("self/parrot", "hello")["text"]
    bob.must("agents", "remove", "parrot", "--yes")

    def told():
        return states(ann.must("deploy", "status", "parrot", "--json").objects[0])

    world.wait_until(lambda: told() == {"bob": "refused"}, "news of the removal")
    ann.must("deploy", "remove-record", "parrot")
    assert "has not deployed" in ann.type("deploy", "status", "parrot").err


def test_deploy_permission_ends_with_trust_and_bad_arguments_are_explained(tmp_path):
    cy, dee = world.node(tmp_path, "cy"), world.node(tmp_path, "dee")
    did = dee.must("whoami", "--json").objects[0]["did"]
    assert "is not trusted here" in cy.type("deploy", "allow", did, "--agent", "a").err
    cy.must("trust", "add", did, "--name", "dee")
    assert "--agent NAME" in cy.type("deploy", "allow", "dee").err
    for wrong in ("--cap=root", "--cap=a2a", "--cap=filesystem:/", "--limit=x=1", "--budget=much"):
        assert cy.type("deploy", "allow", "dee", "--agent", "a", wrong).code == 2
    cy.must("deploy", "allow", "dee", "--agent", "a")
    cy.must("deploy", "deny", "dee")
    assert not cy.must("deploy", "rights", "--json").objects
    cy.must("deploy", "allow", "dee", "--agent", "a")
    cy.must("trust", "remove", "dee")
    assert not cy.must("deploy", "rights", "--json").objects


def test_deployment_approval_is_notified_and_client_token_cannot_grant_it(tmp_path):
    notices = []

    class Webhook(QuietHandler):
        def do_POST(self):
            notices.append(self.read_json())
            self.send_response(204)
            self.end_headers()

    with LoopbackServer(Webhook) as server, world.directory() as parent:
        notify = f'[notify]\nwebhook = "{server.url}/"\n'
        ann, bob = world.node(parent, "ann"), world.node(parent, "bob", notify + FREE_PORT)
        with world.running(ann, bob):
            bob.trust(ann, address=False)
            ann.trust(bob)
            world.wait_until(lambda: ann.is_linked(bob.did), "link")
            deploy(ann, package(tmp_path, "clerk", "1"))
            world.wait_until(lambda: notices, "notification")
            assert "the deployment of version 1 by ann" in notices[0]["text"]
            made = bob.must("client", "add", "bot", "--allow", "approvals:answer", "--json")
            url, token = made.objects[0]["mcp_url"], made.objects[0]["token"]
            asked = question(bob, "clerk")
            hashes = [bytes.fromhex(asked["hash"])]
            with (
                connect(url.removesuffix("/mcp"), token=token) as bot,
                pytest.raises(Denied, match="only the owner"),
            ):
                bot.call(approvals.answer, [asked["id"]], hashes=hashes, decision="approve")
            assert question(bob, "clerk")["state"] == "pending"


def test_reusing_removed_agents_name_needs_approval_to_inherit_callers(nodes, tmp_path):
    ann, bob = nodes
    bob.must("deploy", "allow", "ann", "--agent", "diary")
    bob.must("agents", "add", package(tmp_path, "diary", "0"), "--no-trial")
    bob.trust(ann, "a2a:diary", address=False)
    bob.must("agents", "remove", "diary", "--purge", "--yes")
    waits = deploy(ann, package(tmp_path, "diary", "1"))
    assert (waits["state"], waits["why"]) == ("waiting", "")
    asked = question(bob, "diary")
    assert "ann has the permission a2a:diary" in asked["request"]
    bob.must("approvals", "approve", asked["id"])
    wait_state(ann, "diary", "running")


def test_deployer_removal_deletes_code_and_agent_can_be_redeployed(nodes, tmp_path):
    ann, bob = nodes
    bob.must("deploy", "allow", "ann", "--agent", "guest", "--cap", "journal")
    assert deploy(ann, package(tmp_path, "guest", "1"))["state"] == "running"
    assert deploy(ann, package(tmp_path, "guest", "2", "journal"))["state"] == "running"
    bob.trust(ann, "a2a:guest", address=False)
    bob.must("agents", "deny", "guest", "journal")
    removed = ann.must("agents", "remove", "guest", "--everywhere", "--yes")
    for said in (removed.err, bob.must("deploy", "received").out):
        assert "akshi-node agents remove guest --purge" in said
    assert not list((bob.home / "packages" / "guest").glob("*/"))
    assert deploy(ann, package(tmp_path, "guest", "3", "journal"))["state"] == "running"
    assert "capabilities" not in section(bob, "guest")


def test_unpacked_agent_and_misspelled_tag_give_hints(nodes, tmp_path):
    ann, bob = nodes
    for file in ("own", "own.py"):
        hint = bob.type("agents", "deploy", file, "--to", "ann").err
        assert hint.endswith(" agents pack own\n")
    bob.must("agents", "pack", "own", "--out", str(tmp_path / "own.akshi"))
    refused = ann.type("agents", "deploy", str(tmp_path / "own.akshi"), "--to", "@gup")
    assert refused.err.endswith(" trust add PEER --tag gup\n")
    waits = ann.type("agents", "deploy", package(tmp_path, "unasked", "1"), "--to", "bob")
    assert "on bob, run: akshi-node approvals list" in waits.err


def test_rules_that_require_approval_outlive_a_removal_but_not_a_purge(nodes, tmp_path):
    ann, bob = nodes
    bob.must("deploy", "allow", "ann", "--agent", "guarded", "--cap", "journal")

    def redeploy(version):
        file = package(tmp_path, "guarded", version, "journal")
        assert deploy(ann, file)["state"] == "running", bob.must("deploy", "received").out
        return section(bob, "guarded")

    redeploy("1")
    with changing(bob.process.config) as edit:
        rules = {"journal": {"allow": ["append"]}, "database": False, "decision": True}
        edit.set((*edit.agent("guarded"), "approval"), rules)
        edit.set((*edit.agent("guarded"), "labels"), {"allow": ["POST https://a.example"]})
    bob.must("reload")
    for version in ("2", "3"):
        ann.must("agents", "remove", "guarded", "--everywhere", "--yes")
        settings = redeploy(version)
        assert (settings["approval"], settings["labels"]) == ({"journal": {"when": "always"}}, {})
    bob.must("agents", "remove", "guarded", "--purge", "--yes")
    assert not {"approval", "labels"} & redeploy("4").keys()
