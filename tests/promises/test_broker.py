"""Nodes without a listen address join and work together through a broker or a shared peer."""

import time

import pytest

from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.features.node import operations as node
from akshi_mesh.features.peers import operations as peers
from akshi_mesh.features.task import operations as tasks
from testnet.broker import mesh_broker, running_broker
from tests.brokers import needs_broker
from tests.promises import world
from tests.promises.world import agent

pytestmark = pytest.mark.slow("processes")

TOKEN = "7f3c9a1e5b7d2468c0ffee42"


@needs_broker
def test_invitation_carries_broker_and_links_survive_its_restart() -> None:
    with world.directory() as directory, running_broker(directory / "nats", "trace: true") as nats:
        alice = world.node(directory, "alice", mesh_broker(nats.url) + agent("echo", "echo"))
        bob = world.node(directory, "bob")
        with world.running(alice, bob):
            alice.start(listen="off")
            assert [row["why"] for row in alice.must("peers", "brokers", "--json").objects] == [""]
            invited = alice.must("invite", "--name", "bob", "--allow", "a2a:echo")
            line = invited.out
            assert "the broker is only reachable from this machine" in invited.err
            assert "cannot be reached" in bob.join(line, "--direct").err
            assert "brokers" not in (bob.home / "runtime.toml").read_text()
            assert f"uses the broker {nats.url}" in bob.join(line, "--name", "alice").out
            assert nats.url in (bob.home / "runtime.toml").read_text()
            assert bob.must("task", "send", "alice/echo", "marzipan").out == "marzipan\n"
            assert f"through {nats.url}" in bob.must("peers").out
            assert f"linked through {nats.url}" in bob.type("doctor").out
            bob.must("reload")
            seen = (directory / "nats" / "nats.log").read_bytes()
            assert b"MSG_PAYLOAD" in seen
            assert b"marzipan" not in seen

            nats.process.kill()
            world.wait_until(
                lambda: "check that nats-server is running" in bob.must("peers").out, "hint"
            )
            assert "no connection to the broker" in bob.type("doctor").out
            with running_broker(directory / "again", listen=nats.url.removeprefix("nats://")):
                assert bob.must("task", "send", "alice/echo", "again").out == "again\n"
                alice.process.stop()
                world.wait_until(lambda: "is not at the broker" in bob.must("peers").out, "503")


@needs_broker
def test_an_invitation_waits_for_a_broker_that_was_just_added() -> None:
    with world.directory() as directory, running_broker(directory / "nats") as nats:
        alice = world.node(directory, "alice")
        with world.running(alice):
            config = alice.home / "runtime.toml"
            config.write_text(config.read_text() + mesh_broker(nats.url))
            alice.process.client.call(node.reload)
            alice.process.client.call(invite.make, until_ms=int(time.time() + 3_600) * 1_000)
            assert [row.why for row in alice.process.client.call(peers.brokers)] == [""]


@needs_broker
def test_broker_login_comes_from_secret_store_and_goes_only_to_that_broker() -> None:
    settings = f'authorization {{ token: "{TOKEN}" }}'
    with (
        world.directory() as directory,
        running_broker(directory / "one", settings) as one,
        running_broker(directory / "other", settings) as other,
    ):
        alice = world.node(directory, "alice", f'[mesh]\nbrokers = ["{one.url}", "{other.url}"]\n')
        with world.running(alice):

            def states() -> dict[str, dict[str, str]]:
                return {row["url"]: row for row in alice.must("peers", "brokers", "--json").objects}

            world.wait_until(lambda: len(states()) == 2, "first attempts")
            remedy = states()[one.url]["hint"].split()[1:]
            assert remedy[:2] == ["secrets", "set"]
            assert alice.type(*remedy, stdin=TOKEN.encode()).code == 0
            world.wait_until(lambda: not states()[one.url]["why"], "login")
            assert "the broker requires credentials" in states()[other.url]["why"]
            line = alice.must("invite", "--direct").out
            assert Invitation.parse(line).to_value().keys() == {1, 2, 3, 4, 5, 8}  # 8: its format


@needs_broker
def test_peer_is_found_by_did_through_broker_with_route_or_hint_shown() -> None:
    with world.directory() as directory, running_broker(directory / "nats") as nats:
        alice = world.node(directory, "alice", mesh_broker(nats.url) + agent("echo", "echo"))
        bob = world.node(directory, "bob", mesh_broker(nats.url))
        with world.running(alice, bob):
            assert f"trust add {alice.did}" in bob.type("--peer", alice.did).err
            bob.trust(alice, address=False)
            said = "it may not trust this node"
            world.wait_until(lambda: said in bob.type("--peer", alice.did).err, "refusal")
            alice.must("trust", "add", bob.did, "--allow", "a2a:echo")
            world.wait_until(lambda: bob.type("--peer", alice.did).code == 0, "link")
            assert f"through {nats.url}" in bob.must("--peer", alice.did).out

            alice.process.stop()
            world.wait_until(lambda: not bob.is_linked(alice.did), "end of the link")
            task = bob.process.client.call(tasks.send, "alice/echo", "later")["id"]
            for command in (("peers",), ("doctor",), ("why", task), ("--peer", alice.did)):

                def says_both(command: tuple[str, ...] = command) -> bool:
                    done = bob.type(*command)
                    parts = (f"the peer is not at the broker {nats.url}", "in [mesh] brokers")
                    return all(part in done.out + done.err for part in parts)

                world.wait_until(says_both, f"reason and remedy from {command[0]}")


def test_invitation_works_through_shared_peer() -> None:
    with world.directory() as directory:
        alice = world.node(directory, "alice", agent("echo", "echo"))
        bob, carol = world.node(directory, "bob"), world.node(directory, "carol")
        with world.running(alice, bob, carol):
            alice.start(listen="off")
            bob.trust(alice, address=False)
            alice.trust(bob)
            world.wait_until(lambda: alice.is_linked(bob.did), "link with bob")
            line = alice.must("invite", "--allow", "a2a:echo").out
            assert f"only through {bob.did}" in carol.join(line).err
            bob.trust(carol, address=False)
            carol.trust(bob)
            world.wait_until(lambda: carol.is_linked(bob.did), "link with bob")
            assert carol.join(line, "--name", "alice").code == 0
            assert carol.must("task", "send", "alice/echo", "hello").out == "hello\n"
            assert "through bob" in carol.must("peers").out
            assert "linked through bob" in carol.type("doctor").out
