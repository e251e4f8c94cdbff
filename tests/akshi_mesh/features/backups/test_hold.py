"""A restored node lets nobody in, and uses no secret or money, until its owner confirms."""

import json
import select
import shutil
import socket
from contextlib import closing

import httpx
import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.directory import operations as directory_operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.trust import operations as trust_operations
from akshi_mesh.storage.hold import CONFIRM, AccessKind, place_hold, read_hold
from identity.keys import SigningKey
from sync.storage.database import Database
from testnet.broker import mesh_broker, running_broker
from tests.akshi_mesh.assistant.channels.fake_telegram import fake_telegram
from tests.akshi_mesh.assistant.channels.world import start_pairing
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.brokers import needs_broker
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import wait_until
from tests.stories.mail_helpers import send, task, wait_for
from tests.stories.notes_journal import append, texts

pytestmark = pytest.mark.slow

ECHO = world.agent("echo", "echo")
BOB = str(SigningKey.from_seed(bytes(32)).did)
KEY = "k3y-8f1c0a77d2e94b56"
COMPLETED = "TASK_STATE_COMPLETED"


@pytest.fixture
def server():
    """A web server, which keeps the path and the `Authorization` header of each request."""

    class Handler(QuietHandler):
        def do_GET(self):
            body = self.read_body()
            httpd.seen.append((self.path, self.headers["Authorization"], body.decode()))
            self.send_body(200, b"")

        do_POST = do_GET

    with LoopbackServer(Handler) as httpd:
        httpd.seen = []
        yield httpd


def restore(run, node, *options):
    node.process.stop()
    shutil.rmtree(node.home)
    assert run(node.home, "restore", str(node.home.with_name("backup")), *options) == 0


def hold_of(node):
    return node.process.client.call(node_operations.status)["hold"]


def task_ids(node):
    return {row["id"] for row in node.must("task", "list", "--json").objects}


@needs_broker
@pytest.mark.parametrize("is_confirmed", [False, True])
def test_removed_peer_gets_nothing_by_link_or_mail_unless_confirmed(directory, run, is_confirmed):
    with running_broker(directory / "nats") as nats:
        hub, friend, thief = (
            world.node(directory, name, mesh_broker(nats.url) + ECHO)
            for name in ("hub", "friend", "thief")
        )
        with world.running(hub, friend, thief):
            for peer in (friend, thief):
                hub.trust(peer, "journal:notes", "a2a:echo")
                peer.trust(hub, "journal:notes", "a2a:echo")
            append(hub, 1, prefix="old")
            wait_until(lambda: texts(thief) == texts(friend) == ["old 0"], "the first entry")
            for node in (hub, friend, thief):
                wait_until(lambda: "a mailbox at" in node.type("doctor").out, "its mailbox")  # noqa: B023
            assert run(hub.home, "backup", str(directory / "backup")) == 0
            hub.must("trust", "remove", "thief")
            address = hub.address
            restore(run, hub)

            hub.start(listen=address)
            hub.start(listen=address)  # the hold outlasts a restart
            append(hub, 1, prefix="new")
            to_peers = {name: send(hub, f"{name}/echo", "new") for name in ("friend", "thief")}
            assert thief.type("peers", "ping", "hub").code != 0
            to_hub = {peer.name: send(peer, "hub/echo", "hello") for peer in (thief, friend)}
            for peer in (thief, friend):
                wait_for(peer, to_hub[peer.name], delivery="posted")
            wait_until(lambda: hub.peer(thief.did)["hint"] == CONFIRM, "the refused dial")
            assert CONFIRM in hub.must("why", to_peers["friend"]).err
            assert task_ids(hub) == set(to_peers.values())
            assert task_ids(thief) | task_ids(friend) == set(to_hub.values())
            assert texts(thief) == texts(friend) == ["old 0"]

            hub.must("trust", "confirm", *([] if is_confirmed else ["--except", "peer:thief"]))
            for peer in (friend, thief) if is_confirmed else (friend,):
                wait_for(hub, to_peers[peer.name], state=COMPLETED)
                wait_for(peer, to_hub[peer.name], state=COMPLETED)
                wait_until(lambda: "new 0" in texts(peer), "the new entry")  # noqa: B023
            if not is_confirmed:
                # The thief's mail was ahead of the friend's, so the hub has read it by now.
                assert thief.type("peers", "ping", "hub").code != 0
                assert texts(thief) == ["old 0"]
                assert task_ids(thief) == {to_hub["thief"]}
                assert task_ids(hub) == {*to_peers.values(), to_hub["friend"]}
                assert not task(thief, to_hub["thief"])["final"]


def test_task_that_needs_a_secret_waits_while_local_work_goes_on(directory, run, server):
    source = directory / "buyer.py"
    source.write_text(
        "import akshi\n\ndef answer(task):\n    akshi.http.fetch(task.text)\n    return 'done'\n"
    )
    rules = f'endpoints.allowed = ["private {server.url}"]\nlabels = false'
    rules += "\napproval.http_fetch = false"
    buyer = world.agent("buyer", source, capabilities=["http_fetch"], settings=rules)
    node = world.node(directory, "office", f'[notify]\nwebhook = "{server.url}/n"\n{ECHO}{buyer}')
    options = ("--endpoint", f"{server.url}/shop", "--agent", "buyer", "--key", "file")
    assert node.type("secrets", "set", "shop", *options, stdin=KEY.encode()).code == 0
    assert run(node.home, "backup", str(directory / "backup")) == 0
    restore(run, node)
    assert CONFIRM in node.type("status").err
    with world.running(node):
        node.wait_agents_ready()
        assert hold_of(node)["kinds"] == ["agents", "money", "peers", "secrets", "tokens"]
        assert CONFIRM in node.must("status").err
        assert CONFIRM in node.type("doctor").err
        waiting = send(node, "self/buyer", f"{server.url}/shop")
        short = send(node, "self/buyer", f"{server.url}/shop/late", "--expires", "1s")
        assert node.ask("self/echo", "local")["text"] == "local"
        wait_for(node, short, final=True)
        wait_until(lambda: any("on hold" in body for *_, body in server.seen), "the notification")
        assert CONFIRM in node.must("why", waiting).err
        assert {path for path, *_ in server.seen} == {"/n"}

        node.must("trust", "confirm")
        assert wait_for(node, waiting, final=True)["state"] == COMPLETED
        assert [seen for seen in server.seen if seen[0] != "/n"] == [("/shop", f"Bearer {KEY}", "")]
        assert hold_of(node) is None


def test_kept_token_and_the_node_itself_use_no_money_or_secret(directory, run, server):
    def ask_model():
        body = {"model": "paid", "messages": [{"role": "user", "content": "hello"}]}
        headers = {"Authorization": f"Bearer {made['token']}"}
        return httpx.post(url, json=body, headers=headers, timeout=world.WAIT_S, trust_env=False)

    route = (
        f'[[router.routes]]\nname = "paid"\nprovider = "openai"\nbase_url = "{server.url}/v1"\n'
        'model = "m"\nprice_in = "1.00EUR"\nprice_out = "1.00EUR"\n'
    )
    node = world.node(directory, "office", f'[notify]\nwebhook = "{server.url}/n"\n{route}')
    options = ("--endpoint", f"{server.url}/n", "--agent", "notify", "--key", "file")
    assert node.type("secrets", "set", "ntfy", *options, stdin=KEY.encode()).code == 0
    with world.running(node):
        add = ("client", "add", "app", "--allow", "inference:paid", "--budget", "1.00EUR")
        (made,) = node.must(*add, "--json").objects
    assert run(node.home, "backup", str(directory / "backup")) == 0
    restore(run, node, "--keep-tokens")
    with world.running(node):
        (other,) = node.must("client", "add", "other", "--allow", "a2a:*", "--json").objects
        url = other["mcp_url"].removesuffix("mcp") + "v1/chat/completions"
        assert "uses no secrets" in node.type("notify", "test").err
        assert "uses no money" in ask_model().text
        assert not server.seen

        node.must("trust", "confirm")
        node.must("notify", "test")
        ask_model()
        assert {path for path, *_ in server.seen} == {"/n", "/v1/chat/completions"}


@pytest.fixture
def office(directory, run):
    """A stopped node with each kind of access, whose backup is beside its home."""
    rules = 'endpoints.allowed = ["example.org", "example.net"]\nlabels = false'
    agent = world.agent("echo", "echo", capabilities=["http_fetch"], settings=rules)
    node = world.node(directory, "office", agent)
    node.must("trust", "add", BOB, "--name", "bob", "--approves")
    node.must("deploy", "allow", "bob", "--agent", "clerk")
    node.must("agents", "allow", "echo", "--budget", "1.00EUR")
    options = ("--endpoint", "https://example.org", "--key", "file")
    assert node.type("secrets", "set", "shop", *options, stdin=KEY.encode()).code == 0
    with world.running(node):
        node.must("client", "add", "editor", "--allow", "a2a:*")
        node.must("grant", "make", BOB, "--allow", "a2a:echo", "--until", "1d")
    assert run(node.home, "backup", str(directory / "backup")) == 0
    return node


def held_names(node):
    return node.must("trust", "confirm", "--dry-run", "--json").objects[0]["held"]


def test_each_listed_name_withdraws_its_access_on_a_stopped_node(office, run):
    restore(run, office)
    names = held_names(office)
    kinds = "peer approves grant deploy token secret payments agent agent budget"
    assert [name.partition(":")[0] for name in names] == kinds.split()
    assert office.type("trust", "confirm", "--except=payments", "--except=peer:bib").code == 2
    assert held_names(office) == names

    office.must("trust", "confirm", *(f"--except={name}" for name in names))
    assert not (office.home / "node.hold").exists()
    assert office.type("trust", "confirm", "--except=payments").code == 2
    (office.home / "node.hold").write_text("damaged")
    assert held_names(office) == []


def test_node_without_a_budget_or_a_paid_model_lists_no_payments(directory, run):
    node = world.node(directory, "laptop", ECHO)
    node.must("trust", "add", BOB, "--name", "bob")
    assert run(node.home, "backup", str(directory / "backup")) == 0
    restore(run, node)
    assert held_names(node) == ["peer:bob"]


def test_flag_confirms_everything_and_an_unreadable_marker_holds_everything(office, run):
    def is_suspended():
        return office.must("client", "list", "--json").objects[0]["is_suspended"]

    restore(run, office, "--keep-access")
    assert not is_suspended()
    assert held_names(office) == []
    (office.home / "node.hold").write_text("")
    with world.running(office):
        assert len(hold_of(office)["kinds"]) == 5
        assert is_suspended()
        office.must("trust", "confirm")
        assert not is_suspended()


@pytest.mark.parametrize("answer", ["", "peer:bob"])
def test_restore_asks_once_and_enter_keeps_the_hold(directory, monkeypatch, answer):
    (passphrase := directory / "passphrase").write_text("correct horse")
    passphrase.chmod(0o600)
    monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
    node = world.node(directory, "office")
    node.must("trust", "add", BOB, "--name", "bob")
    node.must("backup", str(directory / "backup"))
    shutil.rmtree(node.home)
    with Terminal("restore", str(directory / "backup"), "--home", str(node.home)) as terminal:
        terminal.see("peer:bob")
        terminal.say("yes", at="What have you withdrawn")
        terminal.see("'yes' is not in the list")
        terminal.say(answer, at="What have you withdrawn")
        while terminal.read():
            pass
    assert (node.home / "node.hold").exists() == ("bob" in node.must("trust", "list").out)
    assert (node.home / "node.hold").exists() == (not answer)


def test_flag_does_not_answer_for_a_hold_that_was_already_there(directory, run):
    node = world.node(directory, "laptop")
    path = node.home / "node.hold"
    assert run(node.home, "backup", str(directory / "backup")) == 0
    restore(run, node)
    node.must("fsck", "--repair", "--keep-access")
    assert path.exists()

    path.unlink()
    place_hold(path, [AccessKind.SECRETS], "it was restored long ago")
    (directory / "backup").unlink()
    assert run(node.home, "backup", str(directory / "backup")) == 0
    restore(run, node, "--keep-access")
    assert read_hold(path).why.startswith("it was restored long ago, and then it was restored")


def test_each_loss_of_the_database_needs_one_confirmation(directory):
    node = world.node(directory, "laptop")
    node.must("trust", "add", BOB, "--name", "bob")
    for _ in range(2):
        (node.home / "node.db").unlink()
        assert "no longer on hold" in node.must("trust", "confirm").out
        assert "is not on hold" in node.must("trust", "confirm").out


def hold(node, *kinds):
    """Put a stopped node on hold for only `kinds`, as a repair does."""
    (node.home / "node.hold").unlink(missing_ok=True)
    place_hold(node.home / "node.hold", kinds, "its database was repaired")


# It could use the network, so a hold delays its tasks.
ONLINE = world.agent("echo", "echo", capabilities=["http_fetch"], settings="labels = false")


def test_suspended_token_gets_its_push_only_once_it_is_confirmed(directory, run, server):
    config = f'[clients]\nport = 0\npush = ["private {server.url}"]\n{ONLINE}'
    node = world.node(directory, "office", config)
    hold(node, AccessKind.AGENTS)
    with world.running(node):
        (made,) = node.must("client", "add", "app", "--allow", "a2a:echo", "--json").objects
        url = made["mcp_url"].removesuffix("mcp")
        headers = {"Authorization": f"Bearer {made['token']}", "A2A-Version": "1.0"}
        with httpx.Client(base_url=url, headers=headers, trust_env=False) as app:
            message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hello"}]}
            push = {"taskPushNotificationConfig": {"url": f"{server.url}/push"}}
            body = {"message": message, "configuration": push | {"returnImmediately": True}}
            sent = app.post("a2a/self/echo/message:send", json=body, timeout=world.WAIT_S)
            refused = app.post("api/trust.confirm", json={}, timeout=world.WAIT_S)
        assert "no such operation: trust.confirm" in refused.text
        assert hold_of(node)
    assert run(node.home, "backup", str(directory / "backup")) == 0
    restore(run, node)
    server.seen.clear()
    with world.running(node):
        node.must("task", "cancel", sent.json()["task"]["id"])
        node.must("client", "add", "other", "--allow", "a2a:*")  # it waits for the gateway
        assert not server.seen
        node.must("trust", "confirm")
        wait_until(lambda: any("CANCELED" in body for *_, body in server.seen), "the push")


def test_node_asks_no_server_of_an_agent_until_the_hold_ends(directory, server):
    config = f'[[agents]]\nname = "far"\nurl = "{server.url}"\n'
    node = world.node(directory, "office", f'{config}endpoints.allowed = ["private {server.url}"]')
    hold(node, AccessKind.AGENTS)
    with world.running(node):
        task_id = send(node, "self/far", "hello")
    with closing(Database.open(str(node.home / "node.db"), schemas=())) as database:
        request = json.dumps({"url": f"{server.url}/cancel", "method": "POST"})
        with database.transaction():  # as if the task had begun before the hold
            sql = "INSERT INTO task_cancel_requests VALUES (?, ?)"
            database.execute(sql, (bytes.fromhex(task_id), request))
    with world.running(node):
        node.must("task", "cancel", task_id)
        wait_for(node, task_id, final=True)
        node.process.client.call(directory_operations.agents, "self")
        assert not server.seen
        node.must("trust", "confirm")
        wait_until(lambda: "/cancel" in {path for path, *_ in server.seen}, "the cancellation")


def test_pairing_a_chat_is_refused_while_its_token_is_on_hold(directory):
    node = world.node(directory, "office", ECHO)
    hold(node, AccessKind.SECRETS)
    with world.running(node), fake_telegram() as api:
        with pytest.raises(BadRequest) as refusal:
            start_pairing(node, api, agent="echo")
        assert refusal.value.hint == CONFIRM
        node.must("trust", "confirm")
        assert start_pairing(node, api, agent="echo").link


def test_pool_places_no_task_on_an_agent_that_is_on_hold(directory):
    node = world.node(directory, "office", ONLINE)
    node.must("trust", "add", "self", "--tag", "desks")
    hold(node, AccessKind.AGENTS)
    with world.running(node):
        node.wait_agents_ready()
        task_id = send(node, "@desks/echo", "hello")
        wait_until(lambda: "lacking" in str(node.type("why", task_id)), "the member's refusal")
        node.must("trust", "confirm")
        wait_for(node, task_id, state=COMPLETED)


@pytest.fixture
def fleet(directory):
    """A running registrar and its member, which may send it tasks."""
    hq, member = world.node(directory, "hq", ONLINE), world.node(directory, "member")
    with world.running(hq, member):
        hq.must("fleet", "init", "--no-broker")
        assert member.join(hq.must("fleet", "invite").out, "--name", "member").code == 0
        (status,) = hq.must("fleet", "status", "--json").objects
        hq.must("trust", "add", status["fleet"], "--tag", "*", "--allow", "a2a:echo")
        member.trust(hq)
        yield hq, member


def test_task_of_a_member_outlasts_the_hold_of_members(fleet):
    hq, member = fleet
    address = hq.address
    hq.process.stop()
    hold(hq, AccessKind.AGENTS)  # this only keeps the task from starting
    hq.start(listen=address)
    task_id = send(member, f"{hq.did}/echo", "hello")
    wait_until(lambda: task_id in task_ids(hq), "the task's arrival")
    member.process.stop()
    hq.process.stop()
    hold(hq, AccessKind.MEMBERS)
    hq.start(listen=address)
    assert hq.ask("self/echo", "local")["text"] == "local"
    assert not task(hq, task_id)["final"]
    hq.must("trust", "confirm")
    wait_for(hq, task_id, state=COMPLETED)


def test_held_member_neither_renews_nor_looks_up_a_name(fleet):
    hq, member = fleet
    port = int(hq.address.rpartition(":")[2])
    member.process.stop()
    hq.process.stop()
    hold(member, AccessKind.PEERS)
    with socket.create_server(("127.0.0.1", port)) as registrar:
        member.start()
        assert CONFIRM in member.type("task", "send", "nobody/echo", "hello").err
        assert not select.select([registrar], [], [], 0)[0]
        member.process.client.call(trust_operations.confirm)
        assert select.select([registrar], [], [], world.WAIT_S)[0]


def test_exception_that_fails_leaves_the_node_on_hold(fleet):
    hq, _ = fleet
    hq.process.stop()  # only a running registrar can revoke
    hold(hq, AccessKind.MEMBERS)
    assert hq.type("trust", "confirm", "--except", "member:member").code
    assert "member:member" in held_names(hq)


@pytest.mark.parametrize("kind", [AccessKind.MONEY, AccessKind.SECRETS])
def test_task_waits_for_the_key_and_the_budget_of_a_model(directory, server, kind):
    route = (
        f'[[router.routes]]\nname = "paid"\nprovider = "openai"\nbase_url = "{server.url}/v1"\n'
        'model = "m"\nprice_in = "1.00EUR"\nprice_out = "1.00EUR"\n'
    )
    thinker = world.agent("thinker", "echo", capabilities=["inference"])
    node = world.node(directory, "office", route + thinker + ECHO)
    options = ("--endpoint", f"{server.url}/v1", "--agent", "route.paid", "--key", "file")
    assert node.type("secrets", "set", "key", *options, stdin=KEY.encode()).code == 0
    hold(node, kind)
    with world.running(node):
        waiting = send(node, "self/thinker", "hello")
        assert node.ask("self/echo", "local")["text"] == "local"
        assert CONFIRM in node.must("why", waiting).err
        node.must("trust", "confirm")
        wait_for(node, waiting, state=COMPLETED)
