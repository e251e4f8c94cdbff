"""What `invite --read-only` and `--all-writers` store, and which flags they refuse."""

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.features.invite.journal_rights import without_old_positions
from identity.trust import Right, Trusted
from sync.errors import JournalError
from tests.akshi_mesh.features.invite import world

WRITES = ["journal:prices"]
READS = ["prices"]


def make(node, **options):
    defaults = {"name": None, "allow": (), "caps": (), "addresses": ()}
    return node.invite.make(until_ms=node.now_ms + world.HOUR_MS, **defaults | options)


def test_flags_change_the_stored_rights_and_not_the_invitation(tmp_path):
    plain, flagged = (world.InvitingNode(tmp_path / name, b"a") for name in "12")
    line = make(
        flagged, allow=["journal:sales"], read_only=READS, all_writers=True, equal=True
    ).line
    assert line == make(plain, allow=[*WRITES, "journal:sales"]).line
    assert Right("journal", "prices") in Invitation.parse(line).rights
    # An older release grants exactly this column, so it must not contain `journal:prices`.
    stored = flagged.database.value("SELECT rights FROM invitations")
    assert stored == "journal:sales reader:prices writers:sales"
    assert flagged.invite.listed()[0].allow == tuple(stored.split())


@pytest.mark.parametrize(
    "options",
    [
        {"read_only": READS, "allow": WRITES},
        {"read_only": READS, "allow": ["journal:p*"]},
        {"read_only": ["p*"]},
        {"read_only": ["journal:prices"]},
        {"read_only": [""]},
        {"read_only": [f"j{number}" for number in range(17)]},
        {"read_only": ["devices"], "approves": True},
        {"read_only": READS, "all_writers": True},
        {"allow": ["a2a:echo"], "all_writers": True},
    ],
)
def test_contradictory_flags_create_no_invitation(tmp_path, options):
    node = world.InvitingNode(tmp_path, b"a")
    node.trust.replace(node.trust.store.with_device_journal("devices", is_shared=True))
    with pytest.raises((BadRequest, JournalError)):
        make(node, **options)
    assert node.invite.listed() == []


@pytest.mark.parametrize(
    ("options", "offered"),
    [
        ({}, ["downstream:prices", "downstream:sales"]),
        ({"equal": True}, []),
        ({"approves": True}, []),
    ],
)
def test_invitation_offers_a_position_in_each_journal_that_it_names(tmp_path, options, offered):
    node = world.InvitingNode(tmp_path / "1", b"a")
    make(node, allow=["journal:sales", "journal:team-*"], read_only=READS, **options)
    (listed,) = node.invite.listed()
    assert [right for right in listed.allow if right.startswith("downstream:")] == offered
    assert listed.caps == ()


@pytest.mark.parametrize("held", ["journal:sales", "journal:*", "reader:sales", "upstream:sales"])
def test_invitation_gives_no_position_in_a_journal_that_a_peer_already_has(held):
    rights = [Right("downstream", "sales"), Right("downstream", "news"), Right("journal", "sales")]
    kept = without_old_positions(rights, Trusted(bytes(32), rights=frozenset([Right.parse(held)])))
    assert Right("downstream", "sales") not in kept
    assert Right("journal", "sales") in kept
    assert (Right("downstream", "news") in kept) == (held != "journal:*")
