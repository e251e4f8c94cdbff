"""How a group's records become trust entries, and how both survive a restart."""

import shutil
from unittest.mock import AsyncMock, MagicMock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from akshi_mesh.features.devices.contacts import dialable
from akshi_mesh.features.devices.entries import GroupEntries
from akshi_mesh.features.devices.exchange import BLOCKS_MAX, GroupExchange, GroupMessage, Welcome
from akshi_mesh.features.devices.service import DevicesService, build
from akshi_mesh.features.devices.state import FILE_NAME, GroupState
from akshi_mesh.features.trust.service import TrustService
from akshi_mesh.program.main import main
from identity import cbor
from identity.device_records import DeviceContact, DeviceRole, DeviceRoster
from identity.errors import BadSignature, Malformed, NewerFormat, TrustRefused
from identity.trust import DailySpend
from sandbox.rules.budget import Money
from sync.errors import StoreFull
from tests.akshi_mesh.features.devices.member import Member
from tests.device_groups import (
    GROUP,
    admission,
    departure,
    device,
    key,
    new_group,
    removal,
    signed,
    signer,
)


class Server:
    def __init__(self, home):
        self.home = home
        self.path = home / "security" / FILE_NAME
        self.path.parent.mkdir(mode=0o700)
        self.budget = None
        self.announced = []
        self.withdrawn = []
        self.restart()
        self.state.group = new_group("server", "laptop", "desktop")
        self.entries.apply(is_joining=True)

    def restart(self):
        self.trust = TrustService(
            self.home,
            now_ms=lambda: 1,
            network=str,
            withdraw=self.withdrawn.append,
            pass_on=None,
            has_forked=None,
        )
        self.state = GroupState(self.path, me=key("server"))
        self.entries = GroupEntries(
            self.state,
            self.trust,
            me=key("server"),
            budget=lambda: self.budget,
            reserved_names=lambda: ["auditor"],
            announce=self.announced.append,
        )
        self.trust.add_check(self.entries.refuse_removed)
        self.entries.apply()

    def receive(self, make, *names, **fields):
        assert self.state.group.add(make(self.state.group, *names, **fields))
        self.entries.apply()

    def entry(self, name):
        return self.trust.store.get(key(name))


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path)


def did(name):
    return str(signer(name).did)


def test_only_a_full_member_is_an_own_device(server):
    server.trust.add(did("rented"), allow=["a2a:*", "journal:notes"], approves=True)
    server.receive(admission, "laptop", "rented", role=DeviceRole.HOST_ONLY)
    assert server.trust.is_own_device(key("laptop"))
    assert server.entry("laptop").covers("inference", "big")
    assert not server.trust.is_own_device(key("rented"))
    assert list(map(str, server.entry("rented").rights)) == ["journal:notes"]
    assert server.announced == ["laptop added rented to your devices"]


@pytest.mark.parametrize("name", ["desktop", "server", "bob", "auditor"])
def test_a_new_device_cannot_take_over_a_name(server, name):
    server.trust.add(did("bob"), name="bob")
    server.trust.remove("desktop")
    server.receive(admission, "laptop", "extra", called=name)
    assert server.entry("extra").petname == f"{name}-{did('extra')[-8:]}"


@pytest.mark.parametrize("way", ["removed", "revoked", "left"])
def test_a_distrusted_member_cannot_return_through_new_keys(server, way):
    match way:
        case "removed":
            server.trust.remove("laptop")
        case "revoked":
            server.trust.revoke(key("laptop"))
        case "left":
            server.receive(departure, "laptop")
    server.restart()
    server.receive(admission, "laptop", "extra")
    server.receive(admission, "extra", "another")
    server.receive(admission, "another", "laptop", added_ms=1)
    assert [entry.petname for entry in server.trust.store] == ["desktop"]


def test_a_removal_also_ends_trust_that_did_not_come_from_the_group(server):
    server.trust.add("laptop", allow=["journal:notes"])
    server.trust.add(did("older"), approves=True)
    server.receive(removal, "laptop", "older", "grantee")
    assert server.entry("laptop") is server.entry("older") is None
    assert key("grantee") in server.withdrawn
    server.restart()
    assert server.entries.former_devices() == {key("laptop"): "laptop"}
    with pytest.raises(TrustRefused):
        server.trust.add(did("laptop"))


def test_a_removal_applies_even_if_the_records_cannot_be_saved(server, monkeypatch):
    def fail(*_):
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr("akshi_mesh.features.devices.state.write_private", fail)
        with pytest.raises(StoreFull):
            server.receive(removal, "laptop")
    server.restart()
    assert server.entry("laptop") is None


def test_device_budget_follows_agents_unless_owner_set_one(server):
    server.trust.add("desktop", spend="1.00EUR/day")
    for amount in ("5.00EUR/day", "2.00EUR/day"):
        server.budget = DailySpend.parse(amount)
        server.restart()
        assert server.entry("laptop").scope.spend == server.budget
    assert str(server.entry("desktop").scope.spend) == "1.00EUR/day"


@pytest.mark.parametrize("event", ["agent added", "reload"])
def test_device_budget_changes_without_waiting_for_the_background_task(server, event):
    node = MagicMock(me=key("server"), trust=server.trust, agents={}, agent_added=[])
    node.home.security = server.path.parent
    build(node)
    node.agents["documents"] = MagicMock(spend=MagicMock(daily=Money.parse_written("2.00EUR")))
    if event == "reload":
        (on_reload,) = node.follow.call_args.args
        on_reload(node.config)
    else:
        (on_added,) = node.agent_added
        on_added("documents")
    assert str(server.entry("laptop").scope.spend) == "2.00EUR/day"


@pytest.mark.parametrize(("content", "error"), [({1: 3}, NewerFormat), ({1: 1}, Malformed)])
def test_an_unreadable_file_is_reported(server, content, error):
    server.path.write_bytes(cbor.dumps(content))
    with pytest.raises(error):
        server.restart()


def test_non_member_gets_no_records_or_countersignature(server):
    sent = []
    exchange = GroupExchange(
        server.state,
        signer("server"),
        send=lambda _peer, body: sent.append(GroupMessage.decode(body)) is None,
        offer_for=lambda _peer: None,
        on_records=None,
    )
    exchange.link_up(key("bob"))
    offer = admission(server.state.group, "bob", "server")
    exchange.receive(key("bob"), GroupMessage(GROUP, wants_all=True, offer=offer).encode())
    assert sent == [GroupMessage(is_complete=True)]


async def test_a_join_is_refused_if_the_sponsor_answers_for_another_group(server):
    exchange = GroupExchange(
        server.state, signer("new"), send=None, offer_for=None, on_records=None
    )

    async def answer():
        await wait_all_tasks_blocked()
        records = tuple(new_group("bob", "new").records())
        exchange.receive(key("bob"), GroupMessage(GROUP, records, is_complete=True).encode())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        assert await exchange.join(key("bob"), key("expected group")) is None


def test_a_forged_record_does_not_delay_a_removal_in_the_same_message(server):
    exchange = GroupExchange(
        server.state,
        signer("server"),
        send=None,
        offer_for=None,
        on_records=lambda _has_new_members: server.entries.apply(),
    )
    genuine = removal(server.state.group, "laptop", on="desktop")
    forged = signed(DeviceRoster((device("laptop"),)), "laptop")
    with pytest.raises(BadSignature):
        exchange.receive(key("laptop"), GroupMessage(GROUP, (genuine, forged)).encode())
    assert [entry.petname for entry in server.trust.store] == ["desktop"]


async def test_joining_through_an_outdated_sponsor_does_not_undo_a_removal(server):
    records = tuple(server.state.group.records())
    outdated = GroupMessage(GROUP, records, is_complete=True, welcome=Welcome((), ()))
    server.receive(removal, "laptop")
    node = MagicMock(me=key("server"), key=signer("server"), trust=server.trust, agents={})
    node.home.security = server.path.parent
    service = DevicesService(node)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.join, key("desktop"), GROUP)
        await wait_all_tasks_blocked()
        service.exchange.receive(key("desktop"), outdated.encode())
    server.restart()
    assert server.state.removed == {key("laptop")}
    assert server.entry("laptop") is None


async def test_join_lists_the_trusted_non_members_that_the_sponsor_blocks(tmp_path):
    new = Member("laptop")
    for name in ("server", "rented"):
        new.trust.replace(new.trust.store.add(key(name), petname=name))
    node = MagicMock(me=key("laptop"), key=signer("laptop"), trust=new.trust, agents={})
    node.name_of = new.trust.name_of
    node.home.security = tmp_path
    service = DevicesService(node)
    welcome = Welcome((key("rented"), key("stranger")), ())
    service.exchange.join = AsyncMock(return_value=(new_group("server", "laptop"), welcome))
    (note,) = (await service.join(key("server"), GROUP)).notes
    assert new.entry("rented") is None
    assert note.startswith("rented is no longer trusted here, because server blocks it")


async def test_join_says_that_a_full_welcome_may_lack_blocks(tmp_path):
    new = Member("laptop")
    new.trust.replace(new.trust.store.add(key("server"), petname="server"))
    node = MagicMock(me=key("laptop"), key=signer("laptop"), trust=new.trust, agents={})
    node.name_of = new.trust.name_of
    node.home.security = tmp_path
    service = DevicesService(node)
    welcome = Welcome(tuple(key(f"gone-{number}") for number in range(BLOCKS_MAX)), ())
    service.exchange.join = AsyncMock(return_value=(new_group("server", "laptop"), welcome))
    (note,) = (await service.join(key("server"), GROUP)).notes
    assert note.startswith("server may block more former devices")


@pytest.mark.parametrize(
    ("command", "hint"), [("memory", "on the device that runs it"), ("models", "'NODE/*'")]
)
def test_empty_list_mentions_other_devices_only_in_a_group(tmp_path, capsys, command, hint):
    def output():
        assert main(["--home", str(home), command, "list"]) == 0
        return " ".join(capsys.readouterr().err.split())

    home = tmp_path / "home"
    main(["--home", str(home), "init"])
    assert hint not in output()
    member = Server(tmp_path)
    shutil.copy(member.path, home / "security")
    assert hint in output()


def test_removed_host_only_device_is_not_listed_as_former_own_device(server):
    server.receive(admission, "laptop", "rented", role=DeviceRole.HOST_ONLY)
    server.receive(removal, "rented")
    assert server.entries.former_devices() == {}


def test_unsafe_addresses_in_a_contact_are_filtered_out():
    unsafe = ("127.0.0.1:1", "[::ffff:7f00:1]:1", "[fe80::1]:1", "0.0.0.0:1", "a.example:1", "?")
    contact = DeviceContact(key("laptop"), 1, bytes(16), (*unsafe, "192.0.2.1:4820"), ())
    assert list(map(str, dialable(contact, hostnames=False, loopback=False))) == ["192.0.2.1:4820"]


@pytest.mark.parametrize("way", ["blocked", "lost", "left"])
def test_entries_of_a_blocked_or_lost_device_may_not_be_relayed(server, way):
    if way == "blocked":
        server.trust.remove("laptop")
    else:
        server.receive(removal if way == "lost" else departure, "laptop")
    server.restart()
    assert server.entries.is_barred(key("laptop")) == (way != "left")
    assert not any(server.entries.is_barred(key(name)) for name in ("desktop", "stranger"))
