"""Invitations round-trip as text, and corrupt ones are rejected."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.invite.invitation import (
    PREFIX,
    VERSION_MAX,
    VERSION_WITHOUT_MOVE,
    Invitation,
)
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.handshake import Initiator, Responder
from identity.trust import Right
from tests.akshi_mesh.transport.world import key_of

BLOCK = re.compile(r"(?:^ {4}\S+\n)+", re.MULTILINE)
LINE = Invitation(
    bytes(range(32)),
    b"s" * 16,
    "akshi",
    (Address("192.0.2.7", 4820), Address("2001:db8::7", 4820)),
    (Right("a2a", "clerk"), Right("journal", "notes")),
)


def test_invitation_round_trips_despite_line_breaks() -> None:
    text = str(LINE)
    assert Invitation.parse(text) == LINE
    assert Invitation.parse(f"  {text[:40]}\n{text[40:]}\n") == LINE
    assert len(text) < 250, "the QR code must fit a terminal"


@given(st.integers(len(PREFIX), len(str(LINE)) - 1), st.characters(codec="ascii"))
def test_truncated_or_modified_invitation_is_rejected(at: int, other: str) -> None:
    text = str(LINE)
    with pytest.raises(BadRequest, match="invalid invitation"):
        Invitation.parse(text[:at])
    changed = text[:at] + other + text[at + 1 :]
    if changed != text:
        with pytest.raises(BadRequest, match="invalid invitation"):
            Invitation.parse(changed)


@given(st.text() | st.text().map(PREFIX.__add__))
def test_arbitrary_text_is_rejected(text: str) -> None:
    with pytest.raises(BadRequest, match="invalid invitation"):
        Invitation.parse(text)


def test_invitation_matches_spec_example() -> None:
    page = Path(__file__).parents[4] / "docs" / "spec" / "handshake.md"
    example = page.read_text().split("## 9. Invitations")[1].split("Example:")[1]
    line, payload, message = ("".join(block.split()) for block in re.findall(BLOCK, example))
    dialler, listener = key_of(1), key_of(2)
    rights = (Right("a2a", "clerk"), Right("journal", "notes"))
    invitation = Invitation(
        listener.public_key, b"\x41" * 16, "akshi", (Address("192.0.2.7", 4820),), rights
    )
    dialling = Initiator(
        key=dialler, peer=listener.public_key, network="akshi", ephemeral_secret=b"\x31" * 32
    )
    answering = Responder(key=listener, network="akshi", ephemeral_secret=b"\x32" * 32)
    first = dialling.initiate(1_800_000_000_000_000, secret=invitation.secret)
    initiation = answering.read(first, is_trusted=lambda _: True, asks_name=lambda _: True)
    assert line == str(replace(invitation, version=VERSION_WITHOUT_MOVE))
    assert payload == initiation.encode().hex()
    assert message == (len(first).to_bytes(2, "big") + first).hex()


def test_an_invitation_moves_only_journals_that_it_shares() -> None:
    moving = replace(LINE, rights=(Right("journal", "stock"),), moves=("stock",))
    assert Invitation.parse(str(moving)) == moving
    with pytest.raises(BadRequest, match="does not share"):
        Invitation.parse(str(replace(moving, moves=("patients",))))


def test_each_format_is_read_and_a_later_one_is_refused() -> None:
    for version in range(1, VERSION_MAX + 1):
        invitation = replace(LINE, version=version)
        assert Invitation.parse(str(invitation)) == invitation
    with pytest.raises(BadRequest, match="later release"):
        Invitation.parse(str(replace(LINE, version=VERSION_MAX + 1)))
