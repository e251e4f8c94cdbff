"""Promises 1, 4 and 6 over the life of trust: names, expiry, removal, revocation and dialing."""

import secrets
import signal
from collections.abc import Iterator

import pytest

from identity.attestation import seal_revocation
from identity.keys import SigningKey
from tests import forks
from tests.forging import one_bit_off
from tests.forks import Fork
from tests.patient import PATIENT
from tests.promises import world
from tests.promises.raw_peer import NETWORK, RawPeer, fresh_key, now_us
from tests.promises.world import HOSTILE, Node, agent

pytestmark = pytest.mark.slow("processes")

MADE_UP = 400
FOREVER = "fuel = 1_000_000_000_000_000\nwall_clock_s = 3600"


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Node, Node]]:
    with world.directory() as directory:
        alice = world.node(directory, "alice")
        bob = world.node(
            directory,
            "bob",
            agent("echo", "echo") + agent("spin", HOSTILE / "hostile.wasm", limits=FOREVER),
        )
        bob.process.command = PATIENT
        with world.running(alice, bob):
            yield alice, bob


@pytest.fixture
def alice(pair: tuple[Node, Node]) -> Iterator[Node]:
    """Yield Alice, linked to Bob and allowed all his agents. All trust is removed afterward."""
    alice, bob = pair
    bob.trust(alice, "a2a:*", address=False)
    alice.trust(bob)
    world.wait_until(lambda: linked(alice, bob), "link")
    yield alice
    for node, other in (pair, pair[::-1]):
        node.type("trust", "remove", other.did)


@pytest.fixture
def bob(pair: tuple[Node, Node]) -> Node:
    return pair[1]


def linked(one: Node, other: Node) -> bool:
    return one.is_linked(other.did) and other.is_linked(one.did)


def test_trust_removal_closes_link_and_stops_peers_tasks(alice: Node, bob: Node) -> None:
    """Promise 1: a removed peer's tasks stop, and its link closes."""
    task = alice.must("task", "send", "bob/spin", "spin", "--no-wait").out.strip()
    world.wait_until(lambda: running(bob, "spin") == 1, "spinning task")
    workers = set(bob.workers())
    bob.must("trust", "remove", "alice")
    world.wait_until(lambda: running(bob, "spin") == 0, "end of the task")
    world.wait_until(lambda: not workers <= set(bob.workers()), "end of its worker")
    world.wait_until(lambda: not bob.is_linked(alice.did), "end of the link")
    world.wait_until(lambda: "canceled" in bob.must("task", "get", task).out, "stored end")
    (killed,) = (line for line in audit(bob, "spin") if line["event"] == "killed")
    assert killed["task_id"] == task
    world.wait_until(lambda: not alice.is_linked(bob.did), "end of the link at the other side")
    assert bob.peer(alice.did) is None
    assert "alice (removed)/spin" in bob.must("task", "list").out
    assert "self/spin for alice (removed)" in bob.must("task", "get", task).out
    # Once it is trusted again, the peer can read the task's outcome.
    bob.trust(alice, "a2a:*", address=False)
    world.wait_until(lambda: "canceled" in alice.must("task", "get", task).out, "result")
    assert "no longer trusted" in alice.must("task", "get", task).out


def running(node: Node, name: str) -> int:
    agents = node.must("agents", "list", "--json").objects
    return int(next(a["tasks_running"] for a in agents if a["name"] == name))


def audit(node: Node, name: str) -> list[dict[str, object]]:
    return node.must("audit", "tail", "--agent", name, "-n", "1000", "--json").objects


def test_trust_expires_at_until_time(alice: Node, bob: Node) -> None:
    """Promise 1: after `--until` the link closes and tasks wait or are refused."""
    assert alice.must("task", "send", "bob/echo", "in time").out == "in time\n"
    bob.must("trust", "add", alice.did, "--until", "1s")
    world.wait_until(lambda: not bob.is_linked(alice.did), "end of the link")
    world.wait_until(lambda: not alice.is_linked(bob.did), "end of the link at the other side")
    assert "expired" in bob.must("trust", "show", "alice").out
    refused = bob.type("task", "send", "alice/echo", "hello")
    assert refused.code == 3
    assert f"hint: akshi-node trust add {alice.did}" in refused.err
    waiting = alice.type("task", "send", "bob/echo", "too late", "--timeout", "1s")
    assert waiting.code == 4
    bob.must("trust", "add", alice.did, "--until", "1h")
    task = waiting.err.split("task ", 1)[1].split()[0]
    world.wait_until(lambda: "completed" in alice.must("task", "get", task).out, "late answer")


def test_peer_names_are_local_and_unique(alice: Node, bob: Node) -> None:
    """Promise 6: a name is local to this node, and refers to only one peer."""
    other = str(fresh_key().did)
    taken = alice.type("trust", "add", other, "--name", "bob")
    assert (taken.code, alice.peer(other)) == (3, None)
    assert f"the name 'bob' belongs to {bob.did}" in taken.err
    for wrong in ("self", "a/b", "", "x" * 65, ".."):
        assert alice.type("trust", "add", other, "--name", wrong).code == 2
    alice.must("trust", "add", bob.did, "--name", "robert")
    assert alice.must("task", "send", "robert/echo", "hello").out == "hello\n"
    assert alice.type("task", "send", "bob/echo", "hello").code == 2
    alice.must("trust", "add", bob.did, "--name", "bob")


def test_peer_option_refuses_untrusted_did(alice: Node) -> None:
    """Promise 1: `--peer` never adds trust. An untrusted DID aborts the start with a hint."""
    with world.directory() as directory:
        node = world.node(directory, "new")
        at_home = ["--home", str(node.home), "--listen", "127.0.0.1:0"]
        peer = f"{alice.did}@{alice.address}"
        for arguments in (["run", *at_home, "--peer", peer], [*at_home, "--peer", alice.did]):
            done = forks.run([*node.process.command, *arguments], timeout=world.WAIT_S)
            assert done.returncode == 3, done
            assert f"akshi-node: error: not trusted: {alice.did}" in done.stderr
            hint = f"akshi-node: hint: akshi-node --home {node.home} trust add {alice.did}"
            assert hint in done.stderr
            assert done.stdout == ""
        assert alice.events("link.up", did=node.must("whoami").out.strip()) == []


def test_peer_option_without_a_command_runs_a_node(pair: tuple[Node, Node]) -> None:
    """`akshi-node --peer did:key:…` is a node; SIGTERM ends it with 0."""
    bob = pair[1]
    with world.directory() as directory:
        node = world.node(directory, "laptop")
        did = node.must("whoami").out.strip()
        node.must("trust", "add", bob.did)
        bob.must("trust", "add", did)
        command = [*node.process.command, "--home", str(node.home), "--listen", "off", "--peer"]
        process = Fork([*command, f"{bob.did}@{bob.address}"])
        try:
            world.wait_until(lambda: bob.is_linked(did), "link")
        finally:
            process.send_signal(signal.SIGTERM)
            assert process.wait(world.WAIT_S) == 0


def test_peer_option_uses_the_running_node(alice: Node, bob: Node) -> None:
    """A home has one node; a second `--peer` asks that node to connect."""
    alice.must("trust", "remove", "bob")
    alice.must("trust", "add", bob.did, "--name", "bob")
    assert not alice.is_linked(bob.did)
    unknown = alice.type("--peer", bob.did)
    assert (unknown.code, "no known address for" in unknown.err) == (2, True)
    dials = alice.must("--peer", f"{bob.did}@{bob.address}")
    assert dials.out == f"linked: bob, {bob.address}\n"
    assert alice.is_linked(bob.did)


def test_key_revocation_spreads_and_is_permanent(alice: Node, bob: Node) -> None:
    """Promise 4: one operator imports the proof, peers receive it, and it survives restarts."""
    pair = (alice, bob)  # already linked, so the link does not go through the lost node
    with world.directory() as directory:
        lost = world.node(directory, "lost", agent("echo", "echo"))
        lost.process.command = PATIENT
        with world.running(lost):
            for node in pair:
                lost.trust(node, "a2a:*", address=False)
                node.trust(lost, "a2a:*")
                node.wait_linked(lost)
            proof = lost.home / "security" / "revocation.cbor"
            forged = directory / "forged.cbor"
            forged.write_bytes(one_bit_off(proof.read_bytes()))
            assert alice.type("trust", "revoked", str(forged)).code != 0
            assert linked(alice, lost)
            said = alice.must("trust", "revoked", str(proof)).out
            assert lost.did in said
            for node in pair:
                node.wait_event("trust.revoked", did=lost.did)
                world.wait_until(lambda node=node: not node.is_linked(lost.did), "end of the link")  # type: ignore[misc]
            assert linked(alice, bob), "nobody else is touched"
            bob.process.kill()
            bob.start(listen=bob.address)
            assert "revoked" in bob.must("trust", "show", lost.did).out
            again = bob.type("trust", "add", lost.did)
            assert again.code == 3
            assert "revocation is permanent" in again.err
            assert not bob.is_linked(lost.did)
            assert lost.type("task", "send", "bob/echo", "hello", "--timeout", "1s").code == 4


def test_revocations_of_unknown_keys_do_not_fill_the_trust_file(
    pair: tuple[Node, Node],
) -> None:
    """Promise 4: gossip about keys that this node does not know is bounded."""
    bob = pair[1]
    key = fresh_key()
    bob.must("trust", "add", str(key.did))
    with RawPeer.at(bob, key) as raw_peer:
        before = len(bob.must("trust", "list", "--json").objects)
        for _ in range(MADE_UP):
            raw_peer.say(revocation(fresh_key()))
        trusted = fresh_key()
        bob.must("trust", "add", str(trusted.did))
        raw_peer.say(revocation(trusted))
        bob.wait_event("trust.revoked", did=str(trusted.did))
        assert len(bob.must("trust", "list", "--json").objects) == before + 1
        assert bob.type("trust", "add", str(trusted.did)).code == 3
        assert raw_peer.is_open


def revocation(key: SigningKey) -> bytes:
    nonce = secrets.token_bytes(16)
    return seal_revocation(key, network=NETWORK, nonce=nonce, issued_ms=now_us() // 1_000)


def test_node_starts_although_a_configured_peer_has_revoked_its_key() -> None:
    """A peer whose trust ended gives a warning and is not dialed. One never trusted is an error."""
    key = fresh_key()
    proof = seal_revocation(key, network=NETWORK, nonce=bytes(16), issued_ms=now_us() // 1_000)
    with world.directory() as directory:
        node = world.node(directory, "carol", f'[mesh]\npeers = ["{key.did}"]\n')
        node.must("trust", "add", str(key.did))
        (directory / "proof").write_bytes(proof)
        node.must("trust", "revoked", str(directory / "proof"))
        with world.running(node):
            (status,) = node.must("status", "--json").objects
            assert f"a configured peer is no longer trusted: {key.did}" in status["warnings"]
