"""Who can send deploy orders, how many are queued, and that old orders are rejected."""

import hashlib
import random
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.errors import Refused, Unreachable
from akshi_mesh.features.deploy import orders as orders_module
from akshi_mesh.features.deploy.installer import QUESTIONS_BURST, OrderInstaller
from akshi_mesh.features.deploy.messages import (
    DeployOrder,
    DeployReport,
    OrderKind,
    OrderState,
    PackagePiece,
)
from akshi_mesh.features.deploy.operations import CeilingWords
from akshi_mesh.features.deploy.orders import HeldOrders
from akshi_mesh.features.deploy.question import question_about
from akshi_mesh.features.deploy.receiver import NOT_FOR_YOU, DeployReceiver, Interruption
from akshi_mesh.features.deploy.rights import DeployRights
from akshi_mesh.features.deploy.sender import INSTALLING_S, SLOW_S, DeploySender
from akshi_mesh.features.deploy.transfer import PackageFetcher, PackageServer
from akshi_mesh.process.home import Home
from identity.keys import Did
from sandbox.rules.approvals import ApprovalDenied
from tests.akshi_mesh.features.trust.member_node import NOW_MS, Node
from tests.memberships import Signers, fresh_key

ORDER = DeployOrder("clerk", 10, OrderKind.INSTALL, bytes(32), 1_000)


class Bob(Node):
    """A receiver that accepts orders but does not apply them."""

    def __init__(self, home):
        super().__init__(home)
        self.rights, self.sent = DeployRights(self.database, Mock(), self.trust), []
        self.start()

    def start(self):
        self.orders = HeldOrders(self.database, Mock(), self.home / "packages")
        self.receiver = DeployReceiver(
            self.orders,
            self.rights,
            send=lambda _, report: self.sent.append(report),
            execute_order=Mock(),
            report_on=Mock(),
            withdraw=Mock(),
            sponsor_of=self.trust.sponsor_of,
            now_ms=lambda: self.now_ms,
        )

    def peer(self):
        key = fresh_key().public_key
        self.trust.add(str(Did(key)))
        return key

    def allow(self, who, tag=None):
        self.rights.allow(who, tag, CeilingWords(["*"]))

    def takes(self, peer, order=ORDER):
        self.receiver.take(peer, order)
        row = self.orders.rows.get((peer, order.agent))
        return row is not None and row.order == order


async def test_only_trusted_peer_or_authorized_member_can_send_orders(tmp_path):
    bob = Bob(tmp_path)
    member = bob.member("ci")  # of a fleet that Bob trusts but has not joined
    assert not bob.takes(fresh_key().public_key)
    assert not bob.takes(member)
    assert {report.why for report in bob.sent} == {NOT_FOR_YOU}
    assert bob.takes(bob.peer())
    bob.allow("acme", "ci")
    assert bob.takes(member)


async def test_tag_grants_deploy_right_only_in_its_fleet(tmp_path):
    bob, other, key = Bob(tmp_path), Signers(NOW_MS, name="other"), fresh_key().public_key
    bob.trust.add(other.did, name="other", tags=["ops"], allow=["a2a:clerk"])
    assert bob.book.take(key, other.chain(key, "ops")) is None
    bob.allow("acme", "ops")
    bob.allow("@ops")  # a label, since Bob is in no fleet
    assert bob.rights.of(bob.member("ops"))
    assert not bob.rights.of(key)
    assert not bob.rights.of(bob.member("ci"))


async def test_stale_order_is_refused_even_after_removal_and_restart(tmp_path):
    bob = Bob(tmp_path)
    ann = bob.peer()
    assert bob.takes(ann)
    assert bob.takes(ann, DeployOrder("clerk", 11, OrderKind.REMOVE))
    bob.start()
    assert not bob.takes(ann)
    assert not bob.takes(ann, replace(ORDER, serial=11))
    assert [(report.state, report.latest) for report in bob.sent] == [(OrderState.REFUSED, 11)] * 2


async def test_unauthorized_senders_have_small_quota_apart_from_deployers(tmp_path):
    def taken(peer, size):
        return sum(bob.takes(peer, replace(ORDER, agent=f"a{n}", size=size)) for n in range(9))

    bob = Bob(tmp_path)
    assert taken(bob.peer(), 1) == 4
    assert [taken(bob.peer(), 32 << 20) for _ in range(5)] == [2, 2, 2, 1, 0]
    assert [taken(bob.peer(), 1) for _ in range(3)] == [4, 1, 0]
    assert {report.state for report in bob.sent} == {OrderState.BUSY}
    bob.allow(str(Did(deployer := bob.peer())))
    assert taken(deployer, 1) == 4


async def test_order_rate_and_stored_orders_are_bounded(tmp_path, monkeypatch, mock_clock):
    monkeypatch.setattr(orders_module, "ROWS_MAX", 3)
    bob, taken = Bob(tmp_path), 0
    ann = bob.peer()
    for number in range(100):
        if bob.takes(ann, replace(ORDER, agent=f"a{number}")):
            row, taken = bob.orders.rows[ann, f"a{number}"], taken + 1
            bob.orders.save(replace(row, state=OrderState.REFUSED, source="/x" * (number == 0)))
    bob.start()
    assert taken == 64
    assert len(bob.orders.rows) == 3
    assert (ann, "a0") in bob.orders.rows


def wire(tmp_path, data, *, loses=lambda _: False):
    """Return a fetcher whose peer serves `data`, and the offsets of the pieces that it sends."""

    def to_receiver(peer, piece):
        offsets.append(piece.offset)
        if not loses(len(offsets)):
            trio.lowlevel.current_trio_token().run_sync_soon(fetcher.take, peer, piece)
        return True

    (tmp_path / "served").write_bytes(data or b"")
    server = PackageServer(to_receiver, lambda *_: data and tmp_path / "served")
    fetcher, offsets = PackageFetcher(server.take), []
    return fetcher, offsets


DATA = random.Random(1).randbytes(200_000)
OF_DATA = replace(ORDER, digest=hashlib.sha256(DATA).digest(), size=len(DATA))


async def test_request_is_not_repeated_while_it_is_in_transit(autojump_clock):
    asked_at = []
    fetcher = PackageFetcher(
        lambda *_: asked_at.append(trio.current_time()), lambda *_: trio.current_time() < 200
    )
    with trio.move_on_after(201):
        await fetcher._window(b"ann", OF_DATA, 0)
    assert asked_at == [0, 200]


async def test_interrupted_fetch_resumes_without_resending(tmp_path, mock_clock):
    data = DATA * 21  # three windows
    order = replace(ORDER, digest=hashlib.sha256(data).digest(), size=len(data))
    fetcher, offsets = wire(tmp_path, data)
    (tmp_path / "file.part").write_bytes(data[:150_000])
    for _ in range(2):
        await fetcher.fetch(b"ann", order, tmp_path / "file")
    assert (tmp_path / "file").read_bytes() == data
    assert offsets == list(range(150_000, len(data), 49_152))


@pytest.mark.parametrize("served", [None, DATA[:-1], DATA[::-1]], ids=["none", "short", "other"])
async def test_package_that_does_not_match_digest_is_refused(tmp_path, served):
    with pytest.raises(Refused):
        await wire(tmp_path, served)[0].fetch(b"ann", OF_DATA, tmp_path / "file")
    assert not (tmp_path / "file").exists()


async def test_fetch_retries_lost_chunk_and_times_out_on_silence(
    tmp_path, autojump_clock, monkeypatch
):
    async def at_once(function, *arguments, **_):  # the mock clock would not wait for a thread
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", at_once)
    await wire(tmp_path, DATA, loses=lambda n: n == 2)[0].fetch(b"a", OF_DATA, tmp_path / "one")
    assert (tmp_path / "one").read_bytes() == DATA
    with pytest.raises(Unreachable):
        await wire(tmp_path, DATA, loses=bool)[0].fetch(b"a", OF_DATA, tmp_path / "two")


async def carried_out(bob, peer, order, installer):
    assert bob.takes(peer, order)
    await installer.execute_order(bob.orders.rows[peer, order.agent], Interruption())
    return bob.orders.rows[peer, order.agent]


def installer_of(bob, answer):
    """Return an installer for a node that runs `clerk`. Its operations return `answer`."""
    node = Mock(trust=bob.trust, home=Home(bob.home), cleaned=str, cleaned_for_others=str)
    node.call = AsyncMock(return_value=answer)
    node.agents = {"clerk": Mock(path="/x", postgres_caps=())}
    node.config.journals, node.agent_host.infos = [], list
    node.config.agents = ()
    approvals = Mock(ask=AsyncMock(return_value=ApprovalDenied()))
    return OrderInstaller(node, bob.orders, bob.rights, AsyncMock(), approvals, Mock())


async def test_package_name_must_match_order(tmp_path):
    bob = Bob(tmp_path)
    ann = bob.peer()
    (tmp_path / "packages").mkdir()
    bob.orders.path((ann, "clerk"), ORDER.digest).write_bytes(b"package")
    row = await carried_out(bob, ann, ORDER, installer_of(bob, SimpleNamespace(name="own")))
    assert (row.state, row.why) == (
        OrderState.REFUSED,
        "the package contains a different agent than the one being deployed",
    )


@pytest.mark.parametrize(
    ("is_component", "has_jail", "reaching", "is_refused"),
    [
        (True, False, 1, True),
        (False, False, 1, False),
        (True, True, 1, False),
        (True, False, 0, False),
    ],
)
async def test_component_needs_a_jail_while_an_advisory_reaches_the_engine(
    tmp_path, monkeypatch, is_component, has_jail, reaching, is_refused
):
    monkeypatch.setattr("sandbox.kernel.seccomp.available", lambda: has_jail)
    status = SimpleNamespace(reaching=[Mock()] * reaching)
    monkeypatch.setattr("akshi_mesh.process.advisories.compare", lambda *_: status)
    bob = Bob(tmp_path)
    ann = bob.peer()
    (tmp_path / "packages").mkdir()
    bob.orders.path((ann, "clerk"), ORDER.digest).write_bytes(b"package")
    installer = installer_of(bob, SimpleNamespace(name="clerk", is_component=is_component))
    installer._review_context = AsyncMock(side_effect=Refused("reviewed"))
    row = await carried_out(bob, ann, ORDER, installer)
    assert ("no kernel jail" in row.why, row.cause == "reviewed") == (is_refused, not is_refused)


async def test_deploy_approval_requests_are_limited_in_rate_and_size(tmp_path, mock_clock):
    bob = Bob(tmp_path)
    ann, installer = bob.peer(), installer_of(bob, [])
    assert bob.takes(ann)
    bob.orders.save(replace(bob.orders.rows[ann, "clerk"], source="/x"))
    for serial in range(20, 40):
        row = await carried_out(bob, ann, DeployOrder("clerk", serial, OrderKind.REMOVE), installer)
    assert installer.approvals.ask.await_count == QUESTIONS_BURST
    assert "too many approval requests" in row.why
    with pytest.raises(Refused, match="too many permissions to display"):
        question_about(ann, ORDER, agent_did="", summary="", text="x" * 20_000)


def sender_of(bob, sent):
    return DeploySender(
        bob.database,
        Mock(),
        bob.home / "packages/sent",
        send=lambda _, message: not sent.append(message),
        is_linked=bool,
        need=Mock(),
        now_ms=lambda: NOW_MS,
    )


async def test_package_is_served_only_to_node_with_open_order(tmp_path, nursery):
    def served(peer):
        sender.server.take(peer, PackagePiece("clerk", OF_DATA.digest, 199_999))
        return sent.pop().data

    bob, sent, (first, second, other) = Bob(tmp_path), [], (fresh_key().public_key for _ in "abc")
    sender = sender_of(bob, sent)
    (tmp_path / "file").write_bytes(DATA)
    await sender.deploy("clerk", "1", tmp_path / "file", {first: "a", second: "b"})
    await nursery.start(sender.run)
    await trio.testing.wait_all_tasks_blocked()
    (order,) = sent
    assert [served(peer) for peer in (first, second, other)] == [DATA[-1:], b"", b""]
    sender.take(first, DeployReport("clerk", order.serial, OrderState.FAILED))
    assert served(first) == b""


@pytest.mark.parametrize("state", [OrderState.FETCHING, OrderState.INSTALLING])
async def test_canary_gets_more_time_while_it_installs_libraries(tmp_path, mock_clock, state):
    def canaries_after(seconds):
        mock_clock.jump(seconds)
        sender._step()
        return sum(target.serial > 0 for target in sender.rollout("clerk").targets.values())

    sent = []
    sender = sender_of(Bob(tmp_path), sent)
    first, second = (fresh_key().public_key for _ in "ab")
    (tmp_path / "file").write_bytes(DATA)
    await sender.deploy("clerk", "1", tmp_path / "file", {first: "a", second: "b"}, is_native=True)
    assert canaries_after(0) == 1
    sender.take(first, DeployReport("clerk", sent[0].serial, state))
    assert canaries_after(2 * SLOW_S) == (1 if state == OrderState.INSTALLING else 2)
    assert canaries_after(INSTALLING_S) == 2


def test_tier_2_and_mount_apply_only_to_the_names_in_their_command(tmp_path):
    bob = Bob(tmp_path)
    bob.allow("@ops")
    with pytest.raises(BadRequest, match="--agent NAME"):
        bob.rights.allow("@ops", None, CeilingWords([]), tier=2)
    with pytest.raises(BadRequest, match="--tier 2"):
        bob.rights.allow("@ops", None, CeilingWords(["stats"]), mount=True)
    bob.rights.allow("@ops", None, CeilingWords(["s*"]), tier=2)
    bob.rights.allow("@ops", None, CeilingWords(["stats"]), mount=True)
    bob.rights.allow("@ops", None, CeilingWords(["clerk"]))
    (right,) = bob.rights.listed()
    assert (right.native_agents, right.mount_agents) == (("s*",), ("stats",))
