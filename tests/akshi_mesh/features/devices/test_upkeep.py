"""Renames, retirements, and the messages and files that carry them."""

import random
from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.context.hooks import DeviceChange, RemovedDevice
from akshi_mesh.features.devices.exchange import (
    ChangeReport,
    GroupExchange,
    GroupMessage,
    ReportedChange,
    TrustedSince,
    Welcome,
)
from akshi_mesh.features.devices.review import _report
from akshi_mesh.transport.wire import SENT_BODY_BYTES_MAX
from identity.errors import BadSignature, Malformed
from identity.file_format import format_of
from identity.trust import TrustStore
from tests.akshi_mesh.features.devices.member import Member, did
from tests.device_groups import (
    GROUP,
    admission,
    key,
    member_names,
    new_group,
    removal,
    rename,
    retirement,
    retiring_roster,
    signer,
)

WELCOME = Welcome((key("laptop"),), (TrustedSince(key("desktop"), 7),))


@pytest.fixture
def server():
    return Member("server").join(new_group("server", "laptop", "desktop"))


def test_old_names_resolve_here_and_on_a_device_that_joins_later(server):
    server.receive(rename, "laptop", "work")
    server.receive(rename, "laptop", "thinkpad")
    server.receive(admission, "server", "new")
    for member in (server, Member("new").join(server.state.group)):
        store = TrustStore.from_json(member.trust.store.to_json())
        assert store.name_of(key("laptop")) == "thinkpad"
        assert store.by_petname("laptop") == store.by_petname("work") == member.entry("laptop")


def test_new_device_cannot_take_an_old_name(server):
    server.receive(rename, "laptop", "thinkpad")
    server.receive(admission, "desktop", "decoy", called="laptop")
    assert server.trust.find("laptop") == key("laptop")


def test_rename_does_not_take_the_name_of_a_local_peer(server):
    server.trust.add(did("bob"), name="bob")
    server.receive(rename, "laptop", "bob")
    assert server.trust.find("bob") == key("bob")


def test_rename_needs_the_recovery_key(server):
    with pytest.raises(BadSignature):
        server.receive(rename, "laptop", "server", by="laptop")


def test_group_is_written_in_the_newest_format_and_a_rename_is_no_removal(tmp_path):
    (tmp_path / "security").mkdir(mode=0o700)
    server = Member("server", tmp_path).join(new_group("server", "laptop", "desktop"))
    server.receive(removal, "desktop")
    assert format_of((tmp_path / "security/devices.cbor").read_bytes()) == 2
    server.receive(rename, "laptop", "thinkpad")
    assert Member("server", tmp_path).removals == []


def test_retirement_drops_nothing_and_is_not_a_loss(server):
    server.receive(admission, "laptop", "nas")
    server.receive(retirement, "laptop")
    server.receive(retiring_roster, "laptop")
    assert member_names(server.state.group) == {"server", "desktop", "nas"}
    assert server.removals == [RemovedDevice(key("laptop"), "laptop", is_lost=False)]


def test_removal_reports_lost_and_dropped_devices_once(server):
    server.receive(admission, "laptop", "nas")
    server.receive(removal, "laptop")
    server.entries.apply()
    assert sorted((device.name, device.is_lost) for device in server.removals) == [
        ("laptop", True),
        ("nas", True),
    ]


@pytest.mark.parametrize("is_joining", [False, True])
def test_every_peer_gets_renames_and_only_a_joiner_blocks(server, is_joining):
    server.receive(rename, "laptop", "thinkpad")
    sent = []
    exchange = GroupExchange(
        server.state,
        signer("server"),
        send=lambda _peer, body: sent.append(GroupMessage.decode(body)) is None,
        offer_for=None,
        on_records=None,
        welcome=lambda: WELCOME,
    )
    exchange.link_up(key("desktop"))
    request = GroupMessage(b"" if is_joining else GROUP, wants_all=True)
    exchange.receive(key("desktop"), request.encode())
    assert {record for message in sent for record in message.records} == set(
        server.state.group.records()
    )
    assert any(message.welcome for message in sent) == is_joining


async def test_joiner_asks_again_if_the_last_answer_has_no_welcome(server):
    sent = []
    exchange = GroupExchange(
        SimpleNamespace(group=None),
        signer("laptop"),
        send=lambda _peer, body: sent.append(GroupMessage.decode(body)) is None,
        offer_for=lambda _peer: None,
        on_records=None,
    )
    exchange.link_up(key("server"))
    records = tuple(server.state.group.records())

    async def answer():
        for welcome in (None, WELCOME):
            message = GroupMessage(GROUP, records, is_complete=True, welcome=welcome)
            exchange.receive(key("server"), message.encode())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        joined = await exchange.join(key("server"), GROUP)
    assert joined.welcome == WELCOME
    assert [message.wants_all for message in sent] == [True, True]


def test_largest_report_fits_in_a_message_and_counts_the_rest():
    changes = [DeviceChange("a", "x" * 901), *[DeviceChange("🙂" * 900, "y" * 900)] * 40]
    message = GroupMessage(GROUP, report=_report(key("laptop"), changes))
    assert len(message.encode()) < SENT_BODY_BYTES_MAX
    assert GroupMessage.decode(message.encode()).report.omitted == 9


def test_mutated_message_decodes_or_raises_malformed(server):
    report = ChangeReport(key("laptop"), (ReportedChange("a", "b"),), 1)
    records = (rename(server.state.group, "laptop", "work"), retirement(None, "laptop"))
    valid = GroupMessage(GROUP, records, welcome=WELCOME, review=key("laptop"), report=report)
    chance = random.Random(1)
    for _ in range(500):
        data = bytearray(valid.encode())
        data[chance.randrange(len(data))] = chance.randrange(256)
        with suppress(Malformed, BadSignature):
            message = GroupMessage.decode(bytes(data))
            assert message.encode() == data
            for record in message.records:
                assert record.open(GROUP) in [genuine.open(GROUP) for genuine in records]
