"""Commands find a code in the text around it, and refuse to choose between two."""

import base64
import io
import textwrap
from contextlib import suppress

import base58
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.cli.recovery import read_recovery_key
from akshi_mesh.commands.invite.commands import _read_invitation
from akshi_mesh.errors import UsageError
from akshi_mesh.features.fleet.operations import LINE_PREFIX
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.presentation import pasted
from akshi_mesh.program.main import main
from akshi_mesh.transport.address import Address
from identity import cbor
from identity.errors import Malformed
from identity.grants import TEXT_PREFIX
from identity.keys import Did
from identity.recovery_code import format_recovery_code, recovery_key
from tests.strategies import key_of


def did(number):
    return str(key_of(number).did)


def recovery_code(number):
    return format_recovery_code(bytes([number]) * 16)


def find_recovery_code(text):
    found = pasted.find_recovery_code(text)
    return text if found == text else "-".join(textwrap.wrap(found, 4))


def invitation(number):
    addresses = (Address.parse("127.0.0.1:4820"),)
    return str(Invitation(key_of(number).public_key, bytes(16), "default", addresses, ()))


def fleet_invitation(number):
    return LINE_PREFIX + base58.b58encode_check(key_of(number).public_key * 9).decode()


def grant(number):
    chain = cbor.dumps([key_of(number).public_key * 9])
    return TEXT_PREFIX + base64.urlsafe_b64encode(chain).decode().rstrip("=")


def quoted_mail(code, width=60):
    head, colon, body = code.rpartition(":")
    lines = textwrap.wrap(body, width, break_on_hyphens=False)
    quoted = head + colon + "\r\n> > ".join(lines)
    return f"Hello Zoë,\r\n{'> some more text' * 600}\r\n> > {quoted}\r\n> > Thanks\r\n> > Ada\r\n"


WRAPPED_KINDS = [
    (find_recovery_code, recovery_code),
    (pasted.find_invitation, invitation),
    (pasted.find_invitation, fleet_invitation),
    (pasted.find_grant, grant),
]
KINDS = [*WRAPPED_KINDS, (pasted.find_did, did)]
SENTENCES = [
    "{0}",
    "{0}.",
    "akshi-node: note: recovery code: {0}\nakshi-node: note: keep this safe",
    "Use {0} when you get there",
    "It starts with akshi: and is “\u200b{0}\u200b”, I think",
    "代码是{0}。",
    '{{"line": "{0}"}}',
    "{0}\n\n> {0}",
]


@pytest.mark.parametrize(("find", "make"), KINDS)
def test_code_is_found_in_a_sentence(find, make):
    for sentence in SENTENCES:
        assert find(sentence.format(make(1))) == make(1), sentence


@pytest.mark.parametrize(("find", "make"), WRAPPED_KINDS)
@pytest.mark.parametrize("width", [17, 38, 72])
def test_wrapped_code_is_found_in_quoted_mail(find, make, width):
    assert find(quoted_mail(make(width), width)) == make(width)


@pytest.mark.parametrize(("find", "make"), KINDS)
def test_two_different_codes_are_refused_and_not_repeated(find, make):
    with pytest.raises(UsageError, match="2 different") as raised:
        find(f"{make(1)}\n{make(2)}")
    assert make(1)[-9:] not in f"{raised.value} {raised.value.hint}"


@pytest.mark.parametrize("other", [invitation(2)[:-3], fleet_invitation(2)])
def test_invitation_is_not_chosen_over_a_damaged_one_or_another_kind(other):
    with pytest.raises(UsageError, match="2 different"):
        pasted.find_invitation(f"Use {other}.\n> Use {invitation(1)}.")


def test_damaged_invitation_in_a_sentence_is_reported_by_its_checksum():
    with pytest.raises(BadRequest, match="checksum"):
        Invitation.parse(pasted.find_invitation(f"Use {invitation(1)[:-1]} today."))


@pytest.mark.parametrize(
    "text",
    ["x" * (pasted.TEXT_CHARS_MAX + 1), " ".join(f"akshi:{number}" for number in range(99))],
    ids=["long", "many"],
)
def test_oversized_text_is_refused(text):
    with pytest.raises(UsageError):
        pasted.find_invitation(text)


@pytest.mark.parametrize("form", ["{}@[::1]:4820", "{}/echo", "{}#key", "ada@{}"])
def test_did_keeps_what_changes_its_meaning(form):
    assert pasted.find_did(form.format(did(1))) == form.format(did(1))


@settings(max_examples=60, derandomize=True, deadline=None)
@given(st.lists(st.text() | st.sampled_from(["akshi:", TEXT_PREFIX, *(m(1) for _, m in KINDS)])))
def test_any_text_gives_a_stable_result_or_our_error(pieces):
    for find, _ in KINDS:
        with suppress(UsageError):
            found = find("".join(pieces))
            assert find(found) == found


def test_command_reads_a_recovery_code_from_mail(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO(quoted_mail(recovery_code(1))))
    assert read_recovery_key(None).did == recovery_key(recovery_code(1)).did


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_command_reads_an_invitation_from_mail(monkeypatch, encoding):
    data = quoted_mail(invitation(1)).encode(encoding)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
    assert _read_invitation(None) == invitation(1)


def test_invitation_in_utf16_is_refused_with_the_cause(monkeypatch):
    data = quoted_mail(invitation(1)).encode("utf-16")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
    with pytest.raises(UsageError, match="saved as utf-16"):
        _read_invitation(None)


def test_command_accepts_a_did_with_a_period_although_its_parser_does_not(tmp_path, capsys):
    home = ("--home", str(tmp_path / "home"))
    assert main([*home, "init"]) == 0
    assert main([*home, "trust", "add", f"{did(1)}.", "--name", "ada"]) == 0
    assert main([*home, "trust", "add", f"{did(2)} or {did(3)}"]) == 2
    assert "2 different DIDs" in capsys.readouterr().err
    assert main([*home, "trust", "show", f"Mine is `{did(1)}`!"]) == 0
    assert "ada" in capsys.readouterr().out
    with pytest.raises(Malformed):
        Did.parse(f"{did(1)}.")
