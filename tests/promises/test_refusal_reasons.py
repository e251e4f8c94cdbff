"""Promise 6: a known peer or agent that is refused gets the reason and a command that fixes it."""

from collections.abc import Iterator

import pytest

from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.transport import handshake
from akshi_mesh.transport.errors import DialFailed
from tests.patient import PATIENT
from tests.promises import world
from tests.promises.raw_peer import (
    RawPeer,
    answer_to,
    connected,
    dialling,
    framed,
    fresh_key,
    message,
    now_us,
)
from tests.promises.world import Node, agent

pytestmark = pytest.mark.slow("processes")

NOTES = '[[journals]]\nname = "notes"\nscope = "mesh"\n'


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Node, Node]]:
    """Yield two nodes. Each test sets their permissions."""
    with world.directory() as directory:
        alice = world.node(
            directory,
            "alice",
            NOTES + agent("relay", "relay", capabilities=["a2a"], peers=["bob/*"]),
        )
        bob = world.node(directory, "bob", NOTES + agent("echo", "echo") + agent("other", "echo"))
        bob.process.command = PATIENT
        with world.running(alice, bob):
            yield alice, bob


@pytest.fixture
def alice(pair: tuple[Node, Node]) -> Iterator[Node]:
    yield pair[0]
    for node, other in (pair, pair[::-1]):
        node.type("trust", "remove", other.did)


@pytest.fixture
def bob(pair: tuple[Node, Node]) -> Node:
    return pair[1]


def meet(
    alice: Node, bob: Node, *, of_alice: tuple[str, ...] = (), of_bob: tuple[str, ...] = ()
) -> None:
    """Make both trust each other. `of_alice` are the permissions that Alice gives Bob."""
    bob.trust(alice, *of_bob, address=False)
    alice.trust(bob, *of_alice)
    world.wait_until(lambda: alice.is_linked(bob.did) and bob.is_linked(alice.did), "link")


@pytest.fixture
def strangers() -> Iterator[tuple[Node, Node]]:
    """Yield a separate pair, because log lines about strangers are rate-limited across tests."""
    with world.directory() as directory:
        alice = world.node(directory, "alice", NOTES)
        bob = world.node(directory, "bob", NOTES + agent("echo", "echo"))
        with world.running(alice, bob):
            yield alice, bob


def test_one_sided_trust_has_a_hint(strangers: tuple[Node, Node]) -> None:
    """Promise 6: both operators see the command to run on the distrusting node."""
    alice, bob = strangers
    alice.trust(bob)
    command = f"akshi-node trust add {alice.did}"
    world.wait_until(lambda: command in alice.must("peers").out, "reason in peers")
    assert alice.wait_event("link.unreached", did=bob.did)["hint"].endswith(command)
    assert bob.wait_event("link.stranger", did=alice.did)["hint"] == command
    waiting = alice.type("task", "send", "bob/echo", "hello", "--timeout", "1s")
    assert waiting.code == 4
    assert f"akshi-node: hint: on the other machine: {command}" in waiting.err
    task = waiting.err.split("task ", 1)[1].split()[0]
    shown = alice.must("task", "get", task)
    assert command in shown.err
    assert "queued" in shown.out
    assert command in alice.must("why", task).err
    doctor = alice.type("doctor")
    assert command in doctor.out + doctor.err
    bob.trust(alice, "a2a:echo", address=False)
    world.wait_until(lambda: "completed" in alice.must("task", "get", task).out, "answer")


def test_missing_permission_has_a_hint(alice: Node, bob: Node) -> None:
    """Promises 1 and 6: the sender sees the missing permission, and both operators see
    the command.
    """
    meet(alice, bob, of_bob=("a2a:other",))
    command = f"akshi-node trust add {alice.did} --allow a2a:echo"
    refused = alice.type("task", "send", "bob/echo", "hello")
    assert refused.code == 3
    assert (
        f'refused: bob says "no right a2a:echo; if the agent exists, on its node, run: {command}"'
        in refused.err
    )
    assert f"`; if it has an agent 'echo', on the other machine: {command}" in refused.err
    task = refused.err.split("task ", 1)[1].split()[0]
    assert alice.process.client.call(task_operations.get, task)["refused_sender"] == str(alice.did)
    why = alice.must("why", task)
    assert command in why.out
    assert command in why.err
    assert "the peer refused it" in why.out
    world.wait_until(
        lambda: any(
            line["why"].endswith(command) for line in bob.events("envelope.refused", did=alice.did)
        ),
        "refusal in the log",
    )
    assert command in bob.must("status").out
    there = bob.must("why", task)
    assert command in there.out
    # The refused task stays refused, and a new one succeeds.
    bob.must("trust", "add", alice.did, "--allow", "a2a:echo")
    assert alice.must("task", "send", "bob/echo", "hello").out == "hello\n"
    assert "rejected" in alice.must("task", "get", task).out


def test_unknown_agent_has_a_hint(alice: Node, bob: Node) -> None:
    """Promise 6: only a peer with permission learns that the agent does not exist."""
    meet(alice, bob, of_bob=("a2a:nob*",))
    refused = alice.type("task", "send", "bob/nobody", "hello")
    assert refused.code == 3
    assert "no agent 'nobody' on this node" in refused.err
    for name in ("echo", "elsewhere"):
        unknown = alice.type("task", "send", f"bob/{name}", "hello")
        assert unknown.code == 3
        assert f"no right a2a:{name};" in unknown.err, "the same words, whether it is there or not"
        assert "hint: check the name with `agents list bob`; " in unknown.err
        assert f"; if it has an agent '{name}', on the other machine: " in unknown.err
    task = unknown.err.split("task ", 1)[1].split()[0]
    assert bob.must("why", task).err == "akshi-node: hint: akshi-node agents list\n"


def test_refused_agent_gets_the_reason(alice: Node, bob: Node) -> None:
    """Promise 6 also covers agents: a guest whose task a peer refused gets the reason."""
    meet(alice, bob)
    relayed = alice.ask("self/relay", "bob/echo hello")
    assert relayed["state"] == "TASK_STATE_FAILED"
    assert f"akshi-node trust add {alice.did} --allow a2a:echo" in relayed["why"]


def test_untrusted_peer_has_a_hint(alice: Node, bob: Node) -> None:
    """Promise 6: sending to or dialing an untrusted node fails immediately, with a
    command to run.
    """
    hint = f"akshi-node: hint: akshi-node trust add {bob.did}"
    for refused in (
        alice.type("task", "send", f"{bob.did}/echo", "hello"),
        alice.type("--peer", f"{bob.did}@{bob.address}"),
    ):
        assert refused.code == 3
        assert f"akshi-node: error: not trusted: {bob.did}" in refused.err
        assert hint in refused.err
    unnamed = alice.type("task", "send", "bob/echo", "hello")
    assert unnamed.code == 2
    assert "no trusted node is named 'bob'" in unnamed.err


def test_incompatible_versions_are_reported(bob: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise 6: a trusted key always gets a response, here with the supported versions."""
    key = fresh_key()
    bob.must("trust", "add", str(key.did))
    monkeypatch.setattr(handshake, "VERSIONS", (2, 9))
    with pytest.raises(DialFailed, match="the peer speaks versions 1 to 1, this node 9"):
        with RawPeer.at(bob, key):
            pass
    assert bob.wait_event("link.refused", did=str(key.did))["why"] == "refused: version"


def make_noise(bob: Node) -> None:
    """Connect more strangers than the log accepts in a minute."""
    for _ in range(15):
        assert answer_to(bob, framed(dialling(fresh_key(), bob).initiate(now_us()))) == b""
    assert len(bob.events("link.stranger")) <= 20, "at most ten a minute"


def test_banned_peer_is_told_ban_duration(bob: Node) -> None:
    """Promise 6: three forged signatures close the link, and the next dial gets the ban's
    duration.
    """
    key = fresh_key()
    bob.must("trust", "add", str(key.did))
    make_noise(bob)  # strangers cannot suppress log lines about peers
    with RawPeer.at(bob, key) as raw_peer:
        for _ in range(3):
            raw_peer.forge(bob)
        world.wait_until(lambda: not raw_peer.is_open, "end of the link")
    began = dialling(key, bob)
    with connected(bob) as stream:
        stream.sendall(framed(began.initiate(now_us())))
        with pytest.raises(DialFailed) as refused:
            began.settle(message(stream), now_us() // 1_000)
    assert "banned" in str(refused.value)
    assert 0 < refused.value.pause_s <= 600
    bob.wait_event("peer.misbehaved", did=str(key.did))
    assert bob.wait_event("link.refused", did=str(key.did))["why"] == "refused: banned"


def test_one_sided_journal_permission_shares_nothing(alice: Node, bob: Node) -> None:
    """Promises 1 and 6: mutual trust is not enough. Both sides must agree to share a journal."""
    meet(alice, bob, of_alice=("journal:notes",))
    alice.must("journal", "append", "notes", "for those who may")
    bob.must("journal", "append", "notes", "bob's own")
    synced = fresh_exchange(alice, bob)
    assert synced
    assert notes(alice) == {"for those who may"}
    assert notes(bob) == {"bob's own"}
    bob.must("trust", "add", alice.did, "--allow", "journal:notes")
    both = {"for those who may", "bob's own"}
    world.wait_until(lambda: notes(alice) == notes(bob) == both, "one view")


def notes(node: Node) -> set[str]:
    return {entry["text"] for entry in node.type("journal", "read", "notes", "--json").objects}


def fresh_exchange(alice: Node, bob: Node) -> bool:
    """Send a task each way, so that any pending sync between the two has happened."""
    bob.must("trust", "add", alice.did, "--allow", "a2a:echo")
    for number in range(3):
        alice.must("task", "send", "bob/echo", f"{number}")
    return True
