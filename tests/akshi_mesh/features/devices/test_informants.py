"""Who gets a permit for a lost device's entries. Uses real trust, groups and journal engines."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

from akshi_mesh.features.devices.informants import DeviceInformants
from akshi_mesh.features.journal.device_shares import DeviceShares
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from identity.device_records import DeviceRole
from identity.errors import Malformed
from sync.journal import messages
from sync.journal.messages import Digest, LinkUp, Names, Received
from sync.journal.tables.permits import REMEMBERED_MS
from tests.akshi_mesh.features.devices.member import Member, did
from tests.device_groups import admission, departure, key, new_group, removal
from tests.sync.journal_mesh import Mesh

NAMES = ("server", "laptop", "desktop", "phone", "nas", "extra", "stranger")


class Desktop(Member):
    """A member with a journal engine."""

    def __init__(self):
        super().__init__("desktop")
        self.mesh = Mesh(1)
        (self.node,) = self.mesh.nodes
        self.node.policy = PeerPolicy({}, journals=(), me=self.node.id, trust=self.trust)
        self.node.policy.is_barred_device = self.entries.is_barred
        self.start()

    def start(self):
        self.node.start(self.mesh.now)
        self.engine = self.node.engine
        self.shares = DeviceShares(self.trust, self.engine, lambda _name: True)
        self.engine.device_journals.fill(self.shares.announced_to)
        transaction = self.node.database.transaction
        mesh = SimpleNamespace(journals=self.engine, transaction=transaction, after_commit=list)
        self.informants = DeviceInformants(self.state, self.entries, self.trust, mesh)

    def hear(self, sender, make, *names, **fields):
        with self.informants.hearing_from(key(sender)):
            self.receive(make, *names, **fields)

    def join_through(self, sponsor, group, blocks=()):
        with self.informants.hearing_from(key(sponsor), is_joining=True):
            self.join(group, set(map(key, blocks)))

    def link(self, peer):
        self.node.handle(LinkUp(key(peer)), self.mesh.now)

    def hear_journals(self, sender, *journals):
        self.link(sender)
        body = messages.encode(Names(journals, (), journals))
        self.node.handle(Received(key(sender), body), self.mesh.now)
        self.shares.join()

    def permits(self):
        """Return the permits as (informant, journal, author)."""
        names = {key(name): name for name in NAMES}
        return {
            (peer, permit.author.journal, names[permit.author.node])
            for peer in NAMES
            for permit in self.engine.store.permits.of(key(peer))
        }


@pytest.fixture
def desktop():
    desktop = Desktop().join(new_group("server", "laptop", "desktop", "phone"))
    desktop.trust.replace(desktop.trust.store.with_device_journal("notes", is_shared=True))
    return desktop


@pytest.fixture
def group():
    """A group from which the laptop is removed, and to which the desktop was then added."""
    group = new_group("server", "laptop", "phone", "nas")
    group.add(removal(group, "laptop"))
    group.add(admission(group, "server", "desktop"))
    return group


def test_sender_of_a_roster_supplies_the_removed_and_dropped_devices(desktop):
    desktop.hear("laptop", admission, "laptop", "nas")
    desktop.hear("server", removal, "laptop")
    assert desktop.permits() == {("server", "notes", "laptop"), ("server", "notes", "nas")}


def test_sender_of_a_later_roster_supplies_only_what_is_news(desktop):
    desktop.hear("server", removal, "laptop")
    desktop.hear("server", admission, "server", "extra")
    desktop.start()
    desktop.hear("phone", removal, "extra")
    assert desktop.permits() == {("server", "notes", "laptop"), ("phone", "notes", "extra")}


def test_removal_on_this_node_has_no_informant(desktop):
    desktop.receive(removal, "laptop", on="desktop")
    desktop.hear("server", removal, "phone")
    assert desktop.permits() == {("server", "notes", "phone")}


@pytest.mark.parametrize("sender", ["laptop", "nas"])
def test_lost_device_and_those_that_it_added_are_not_informants(desktop, sender):
    desktop.hear("laptop", admission, "laptop", "nas")
    desktop.trust.add(did(sender), allow=["journal:notes", "writers:notes"])
    desktop.hear(sender, removal, "laptop")
    desktop.hear_journals("server", "later")
    assert desktop.permits() == set()


def test_lost_device_is_no_informant_while_its_entry_cannot_be_deleted(desktop):
    with desktop.informants.hearing_from(key("laptop")):
        desktop.state.group.add(removal(desktop.state.group, "laptop", "phone"))
    assert desktop.permits() == set()


def test_device_that_was_blocked_here_gets_no_informant(desktop):
    desktop.block("laptop")
    desktop.hear("server", removal, "laptop")
    assert desktop.permits() == set()


def test_thief_gets_no_permit_for_a_device_that_a_blocked_one_adds(desktop):
    desktop.block("laptop")
    desktop.hear("phone", admission, "laptop", "nas")
    assert desktop.entries.is_barred(key("nas"))
    desktop.hear("phone", removal, "laptop")
    assert desktop.permits() == set()


def test_thief_gets_no_permit_for_a_restricted_device_that_leaves(desktop):
    desktop.restrict("laptop")
    desktop.hear("phone", departure, "laptop")
    assert desktop.entries.is_barred(key("laptop"))
    assert desktop.permits() == set()


def test_sender_of_a_forged_record_gets_no_permit(desktop):
    with suppress(Malformed), desktop.informants.hearing_from(key("phone")):
        desktop.receive(removal, "laptop")
        raise Malformed("device record", "forged")
    assert desktop.permits() == set()


@pytest.mark.parametrize("rights", [[], ["reader:notes"]])
def test_device_that_could_not_write_gets_no_informant(desktop, rights):
    desktop.hear("server", admission, "server", "nas", role=DeviceRole.HOST_ONLY)
    desktop.trust.add(did("nas"), allow=rights)
    if rights:
        desktop.trust.add(did("server"), allow=["writers:notes"])
    desktop.hear("server", removal, "nas")
    assert desktop.permits() == set()


@pytest.mark.parametrize("has_writers", [True, False])
@pytest.mark.parametrize("sender", ["server", "stranger"])
def test_informant_needs_writers_in_other_journals(desktop, sender, has_writers):
    desktop.trust.add(did("laptop"), allow=["journal:stock"])
    desktop.trust.add(did(sender), allow=["journal:stock"])
    if has_writers:
        desktop.trust.add(did(sender), allow=["writers:stock"])
    desktop.hear(sender, removal, "laptop")
    assert ((sender, "stock", "laptop") in desktop.permits()) is has_writers
    assert ((sender, "notes", "laptop") in desktop.permits()) is (sender == "server")


def test_permit_is_void_once_its_informant_is_removed(desktop):
    desktop.hear("phone", removal, "laptop")
    desktop.hear("server", removal, "phone")
    assert not desktop.engine.sharing.may_inform(key("phone"), "notes")


@pytest.mark.parametrize("announcer", ["server", "phone"])
def test_sponsor_is_remembered_until_the_journals_are_joined(group, announcer):
    desktop = Desktop()
    desktop.join_through("server", group, blocks=["nas"])
    desktop.hear_journals("server")  # the first `Names` on a link announces nothing
    desktop.start()
    desktop.hear_journals(announcer, "notes")
    assert desktop.permits() == {("server", "notes", "laptop"), ("server", "notes", "nas")}


def test_permit_outlives_a_digest_from_before_the_sponsor_shared_the_journal(group):
    desktop = Desktop()
    desktop.join_through("server", group)
    desktop.hear_journals("server", "notes")
    sponsor, now = key("server"), desktop.mesh.now
    desktop.link("server")
    nothing = desktop.engine.sharing.rows(desktop.engine.sharing.links[sponsor]).digest()
    for message in (Names(("notes",), (), ("notes",)), Digest(nothing)):
        desktop.node.handle(Received(sponsor, messages.encode(message)), now)
    assert desktop.permits() == {("server", "notes", "laptop")}


@pytest.mark.parametrize("has_announced", [True, False])
def test_sponsor_gets_no_permit_in_later_journals(group, has_announced):
    desktop = Desktop()
    desktop.join_through("server", group)
    if has_announced:
        desktop.hear_journals("server", "notes")
    else:
        desktop.now_ms += REMEMBERED_MS + 1
    desktop.hear_journals("server", "notes", "later")
    assert desktop.permits() == ({("server", "notes", "laptop")} if has_announced else set())


def test_sponsor_gets_no_permit_by_blocking_strangers_or_revoked_keys(group):
    desktop = Desktop()
    desktop.trust.revoke(key("nas"))
    desktop.trust.revoke(key("laptop"))
    desktop.join_through("server", group, blocks=["nas", "stranger"])
    desktop.hear_journals("server", "notes")
    assert desktop.permits() == set()


@pytest.mark.parametrize(
    ("author", "journals"), [("laptop", {"notes"}), ("phone", set()), ("stranger", set())]
)
def test_own_device_can_report_the_revocation_of_a_writer_only(desktop, author, journals):
    desktop.block("phone")
    desktop.link("server")
    assert desktop.engine.sharing.relayable(key("server"), key(author)) == journals
