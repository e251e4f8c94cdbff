"""The registrar's decisions, tested on a stopped node's files with a controlled clock."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.config.load import load_config
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.features.fleet import registrar as deciding
from akshi_mesh.features.fleet.accounts import login_key
from akshi_mesh.features.fleet.founding import FleetPlan
from akshi_mesh.features.fleet.invitation import FleetInvitation
from akshi_mesh.features.fleet.member_list import close_open_invitations
from akshi_mesh.features.fleet.messages import RegistrarAnswer, RegistrarRequest, RequestKind
from akshi_mesh.features.fleet.server_config import Certificates
from akshi_mesh.features.fleet.service import build_offline
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.transport.address import Address
from identity.keys import SigningKey
from identity.membership import open_membership
from sync.storage.database import MEMORY, Database
from testnet.processes import NodeProcess

DAY_MS = 86_400_000
A, B, C = (SigningKey(bytes([number]) * 32) for number in (1, 2, 3))


class RegistrarHarness:
    """A registrar without a broker, and helpers that send it requests."""

    def __init__(self, directory: Path, database: Database) -> None:
        self.home = NodeProcess.create("r", directory / "r", '[mesh]\nlisten = "off"\n').home
        self.database = database
        node = StoppedNode(
            home_hooks(), self.home, lambda: load_config(None, home=self.home.path), database
        )
        self.service = build_offline(node)
        urls = ["nats://broker.example"]
        self.service.init(FleetPlan("acme", "hq", (), urls, "own", (), Certificates(), "", ""))
        self.host, self.registrar = self.service._host, self.service.registrar()
        self.fleet = self.registrar.enrolment.contact.fleet
        self.now_ms = self.host.now_ms()
        self.host.now_ms = lambda: self.now_ms

    def line(self, *tags: str, uses: int = 9) -> FleetInvitation:
        until_ms = self.now_ms + DAY_MS
        return self.registrar.create_invitation(
            tags=tags, uses=uses, until_ms=until_ms, addresses=()
        )

    def ask(self, kind: RequestKind, key: SigningKey, **fields) -> RegistrarAnswer:
        login = login_key(key.seed, self.fleet).public_key
        request = RegistrarRequest(kind, key.public_key, self.now_ms, login=login)
        return self.registrar.answer(replace(request, **fields))

    def join(
        self, key: SigningKey, line: FleetInvitation, name: str = "", **fields
    ) -> RegistrarAnswer:
        fields |= {"secret": line.secret, "name": name or "host", "is_name_loose": not name}
        return self.ask(RequestKind.JOIN, key, **fields)

    def opened(self, key: SigningKey, answer: RegistrarAnswer):
        assert not answer.refusal
        network = self.registrar.enrolment.contact.network
        return open_membership(
            answer.chain, network=network, now_ms=self.now_ms, holder=key.public_key
        )

    def revoke(self, node: str | None = None, joined_by: str | None = None):
        return trio.run(lambda: self.service.revoke(node, joined_by=joined_by))

    def names(self, tag: str = "", *, with_former: bool = False) -> dict[str, str]:
        found = trio.run(lambda: self.service.members(tag, with_former=with_former))
        return {member.name: member.state for member in found}

    @property
    def revocations(self):
        return self.host.members.revocations(self.fleet)

    @property
    def revoked_logins(self) -> set[bytes]:
        return set(self.registrar.member_list.revoked_logins(self.now_ms // 1_000))


@pytest.fixture
def office(tmp_path):
    with closing(Database.open(MEMORY, schemas=())) as database:
        yield RegistrarHarness(tmp_path, database)


def test_join_assigns_tags_and_rejoin_does_not_consume_invitation(office):
    line = office.line("gpu", "ci", uses=1)
    first = office.opened(A, office.join(A, line))
    again = office.opened(A, office.join(A, line))
    assert (first.name, first.tags, first.invitation) == ("host", {"gpu", "ci"}, line.id)
    assert (again.name, again.tags) == (first.name, first.tags)
    assert [(invited.state, invited.used) for invited in office.service.lines()] == [("spent", 1)]
    assert "used up" in office.join(B, line).refusal
    assert office.names("gpu") == {"host": "member"}
    assert not office.names("gp")


@pytest.mark.parametrize("how", ["has expired", "was ended", "was revoked", "does not know"])
def test_expired_ended_or_unknown_invitation_admits_no_node(office, how):
    line = office.line()
    if how == "has expired":
        office.now_ms += DAY_MS
    elif how == "was ended":
        trio.run(office.service.end_line, str(line))
    elif how == "was revoked":
        office.revoke(joined_by=line.id.hex()[:6].upper())
    else:
        line = replace(line, secret=bytes(16))
    assert how in office.join(A, line).refusal
    assert office.names(with_former=True) == {"hq": "member"}


def test_member_stays_after_its_invitation_ends(office):
    line = office.line()
    office.join(A, line)
    trio.run(office.service.end_line, line.id.hex())
    assert office.join(A, line).chain
    assert office.ask(RequestKind.RENEW, A).chain
    assert office.revoked_logins == {line.id}


def test_member_names_are_unique_ignoring_case(office):
    line = office.line()
    assert office.opened(A, office.join(A, line)).name == "host"
    assert office.opened(B, office.join(B, line)).name == "host-2"
    for taken in ("HOST", "hq"):
        assert office.join(C, line, taken).refusal == f"another member is named {taken}"
    assert "member's name must have" in office.join(C, line, "self").refusal
    assert office.service.lines()[0].used == 2
    office.revoke("host")
    assert office.opened(C, office.join(C, line, "host")).name == "host"


def test_machines_with_same_name_get_distinct_names(office):
    line, keys = office.line(uses=12), [SigningKey(bytes([n, 1]) * 16) for n in range(12)]
    assert len({office.opened(key, office.join(key, line)).name for key in keys}) == 12


def test_node_cannot_claim_login_of_another_node(office):
    """Otherwise, revoking one node would lock the other out of the broker."""
    line = office.line()
    office.join(A, line)
    others = (
        login_key(A.seed, office.fleet).public_key,
        line.id,
        office.registrar.accounts.own_login,
    )
    for login in (*others, b""):
        assert "login" in office.join(B, line, login=login).refusal


def test_lapsed_member_can_renew(office):
    office.join(A, office.line("gpu"), "laptop")
    office.now_ms += 60 * DAY_MS
    assert office.names("gpu") == {"laptop": "lapsed"}
    assert not office.registrar.page(RegistrarRequest(RequestKind.MEMBERS, b"", tag="gpu")).members
    answer = office.ask(RequestKind.RENEW, A, addresses=(Address("laptop.example", 1),))
    assert office.opened(A, answer).until_ms == office.now_ms + 7 * DAY_MS
    assert answer.jwt
    (entry,) = office.ask(RequestKind.MEMBERS, A, name="laptop").members
    assert entry.addresses == (Address("laptop.example", 1),)


@pytest.mark.parametrize("kind", [kind for kind in RequestKind if kind is not RequestKind.JOIN])
def test_unknown_and_revoked_nodes_get_only_refusal(office, kind):
    line = office.line()
    chain = office.join(A, line, "a").chain
    office.revoke("a")
    for key, why in ((A, "was revoked"), (B, "not on the member list")):
        answer = office.ask(kind, key, chain=chain if key is A else b"")
        assert why in answer.refusal
        assert answer == RegistrarAnswer(refusal=answer.refusal, remedy=answer.remedy)
    assert office.ask(kind, B, chain=chain).refusal  # another node's chain
    assert "was revoked" in office.join(A, line).refusal


def test_replayed_join_does_not_undo_later_leave(office):
    line, joined_ms = office.line(), office.now_ms
    office.join(A, line, "a")
    office.now_ms += 1
    office.ask(RequestKind.LEAVE, A)
    assert "older" in office.join(A, line, "a", at_ms=joined_ms).refusal
    assert "clocks" in office.join(B, line, at_ms=joined_ms - 3_600_000).refusal
    assert office.names(with_former=True)["a"] == "left"
    assert "another member" in office.join(B, line, "a").refusal  # its membership is still valid
    assert office.join(A, line, "a").chain
    assert office.service.lines()[0].used == 1


def test_revoking_invitation_revokes_every_node_that_used_it(office):
    stolen, other = office.line("gpu"), office.line("ci")
    for key, lines in ((A, [stolen]), (B, [stolen, other]), (C, [other])):
        for line in lines:
            office.join(key, line, f"n{key.seed[0]}")
    result = office.revoke(joined_by=str(stolen))
    assert {member.name for member in result.revoked} == {"n1", "n2"}
    assert result.open_lines == (other.id.hex(),)
    assert (office.revocations.invitations, office.revocations.keys) == (
        {stolen.id},
        {B.public_key},
    )
    logins = {login_key(key.seed, office.fleet).public_key for key in (A, B)}
    assert office.revoked_logins == {stolen.id, *logins}
    assert office.names() == {"hq": "member", "n3": "member"}


def test_failed_revocation_changes_nothing(office, monkeypatch):
    office.join(A, office.line(), "a")
    for node, error in (("nobody", NotFound), ("hq", Denied), (None, BadRequest)):
        with pytest.raises(error):
            office.revoke(node)
    monkeypatch.setattr(deciding, "REVOKED_KEYS_MAX", 0)
    with pytest.raises(Denied, match="in a week"):
        office.revoke("a")
    assert office.names()["a"] == "member"
    assert not office.revoked_logins


def test_member_list_is_paginated(office, monkeypatch):
    monkeypatch.setattr(deciding, "PAGE_BYTES_MAX", 160)
    line = office.line("gpu")
    for key in (A, B, C):
        office.join(key, line)
    assert office.ask(RequestKind.MEMBERS, A, tag="gpu").has_more
    found = trio.run(lambda: office.service.member.look_up(tag="gpu"))
    assert [member.key for member in found] == sorted(key.public_key for key in (A, B, C))


def test_restored_registrar_recovers_later_joins_and_revocations(office):
    line = office.line("gpu")
    office.join(B, line, "b")
    office.join(C, line, "c")
    backup = office.database.image()
    chain = office.join(A, line, "a").chain
    office.revoke("b")
    accounts, now_s = office.registrar.accounts, office.now_ms // 1_000
    account = accounts.account_jwt({login_key(C.seed, office.fleet).public_key: now_s + 9}, now_s)
    office.database.restore(backup)  # the list stays in memory, as if a member had sent it
    close_open_invitations(office.database, office.now_ms)
    assert "was ended" in office.join(A, line).refusal
    assert line.id in office.revoked_logins
    assert office.opened(A, office.ask(RequestKind.RENEW, A, chain=chain)).tags == {"gpu"}
    assert accounts.revoked_in(account.replace(".", ".A", 1).encode()) == {}
    office.registrar.follow_broker(accounts.revoked_in(account.encode()))
    assert office.names("gpu", with_former=True) == {"a": "member", "b": "revoked", "c": "revoked"}
