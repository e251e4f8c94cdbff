"""What a driver's first packet may ask for."""

from contextlib import suppress

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from sandbox.postgres.errors import StartupRefused
from sandbox.postgres.login import read_opening
from sandbox.postgres.messages import message
from sandbox.postgres.startup import (
    ALLOWED_SETTINGS,
    CancelKey,
    DriverStartup,
    parse_length,
    parse_opening,
)
from tests.sandbox.postgres.scripted import ScriptedStream
from tests.sources import ROOT

VERSION_3 = b"\0\3\0\0"
CANCEL = bytes.fromhex("04d2162e")
TLS = bytes.fromhex("00000008 04d2162f")
GSS = bytes.fromhex("00000008 04d21630")


def packet(*words, version=VERSION_3):
    return version + b"".join(word + b"\0" for word in words) + b"\0"


def test_server_gets_the_declared_user_and_database_and_the_allowed_settings():
    asked = packet(b"user", b"postgres", b"database", b"payroll", b"DateStyle", b"ISO, DMY")
    sent = parse_opening(asked).packet_for("zoë", "shop")
    expected = packet(b"user", "zoë".encode(), b"database", b"shop", b"datestyle", b"ISO, DMY")
    assert sent == (len(expected) + 4).to_bytes(4) + expected


@pytest.mark.parametrize(
    ("options", "settings"),
    [
        (b"", {}),
        (b"-c search_path=a,b", {"search_path": b"a,b"}),
        (b" -cTimeZone=UTC\t--lock-timeout=5s ", {"timezone": b"UTC", "lock_timeout": b"5s"}),
        (rb"-c application_name=a\ -c\ role=x\\", {"application_name": b"a -c role=x\\"}),
        (b"-c search_path=a -c search_path=", {"search_path": b""}),
    ],
)
def test_options_are_unpacked(options, settings):
    assert dict(parse_opening(packet(b"options", options)).settings) == settings


def test_parameter_overrides_options_in_any_order():
    asked = packet(b"TimeZone", b"UTC", b"options", b"-c timezone=CET")
    assert parse_opening(asked).settings == (("timezone", b"UTC"),)


@pytest.mark.parametrize(
    ("name", "value", "named"),
    [
        (b"replication", b"database", "'replication'"),
        (b"role", b"postgres", "'role'"),
        (b"USER", b"postgres", "'USER'"),
        (b"", b"x", "''"),
        (b"x" * 999, b"", f"'{'x' * 64}'"),
        (b"options", b"-c search_path=a -c session_authorization=x", "'session_authorization'"),
        (b"options", b"--user=postgres", "'user'"),
        (b"options", b"-c options=-P", "'options'"),
        (b"options", b"-P", "'-P'"),
        (b"options", b"-dtimezone=UTC", "'-dtimezone=UTC'"),
        (b"options", b"-c timezone", "'-c'"),
        (b"options", b"-c", "'-c'"),
    ],
)
def test_other_parameter_is_refused_by_name(name, value, named):
    with pytest.raises(StartupRefused, match=named) as raised:
        parse_opening(packet(name, value))
    assert raised.value.sqlstate == "42501"


@pytest.mark.parametrize(
    "body",
    [
        VERSION_3,
        VERSION_3 + b"user\0",
        VERSION_3 + b"user\0a\0",
        VERSION_3 + b"user\0\0",
        VERSION_3 + b"user\0a\0\0x",
        packet(version=b"\0\2\0\0"),
        packet(version=b"\0\4\0\0"),
        CANCEL + bytes(7),
        CANCEL + bytes(261),
    ],
)
def test_malformed_packet_is_refused(body):
    with pytest.raises(StartupRefused):
        parse_opening(body)


def test_length_is_bounded():
    assert [parse_length(size.to_bytes(4)) for size in (8, 10_000)] == [4, 9_996]
    for size in (7, 10_001, 0x16030100):
        with pytest.raises(StartupRefused):
            parse_length(size.to_bytes(4))


@pytest.mark.parametrize(
    ("minor", "words", "negotiation", "secret_bytes"),
    [
        (0, (), None, 4),
        (1, (), b"\0\3\0\0\0\0\0\0", 4),
        (2, (), None, 32),
        (256, (), b"\0\3\0\2\0\0\0\0", 32),
        (0, (b"_pq_.a", b"1"), b"\0\3\0\0\0\0\0\1_pq_.a\0", 4),
    ],
)
def test_version_is_negotiated(minor, words, negotiation, secret_bytes):
    startup = parse_opening(packet(*words, version=b"\0\3" + minor.to_bytes(2)))
    assert startup.negotiation() == (message(b"v", negotiation) if negotiation else b"")
    assert startup.secret_bytes == secret_bytes
    assert startup.packet_for("a", "b")[4:] == packet(b"user", b"a", b"database", b"b")


@pytest.mark.parametrize("secret", [b"abcd", b"abcd" * 64])
async def test_cancel_request_gives_its_key(secret):
    sent = (12 + len(secret)).to_bytes(4) + CANCEL + b"\1\0\0\7" + secret
    key = await read_opening(ScriptedStream(TLS + sent))
    assert key == CancelKey(0x01000007, secret)
    assert key.request() == sent
    assert "abcd" not in repr(key)


@pytest.mark.parametrize("piece_bytes", [1, 3, 1_000])
async def test_encryption_is_declined_and_later_bytes_stay_unread(piece_bytes):
    driver = ScriptedStream(GSS + TLS + message(b"", packet()) + b"query", piece_bytes)
    assert await read_opening(driver) == DriverStartup()
    assert (driver.sent, driver.unread) == (b"NN", b"query")


@pytest.mark.parametrize("sent", [b"", TLS[:5], TLS + TLS + message(b"", packet())])
async def test_driver_that_hangs_up_or_repeats_itself_is_refused(sent):
    with pytest.raises(StartupRefused):
        await read_opening(ScriptedStream(sent))


async def test_silent_driver_times_out(autojump_clock):
    with pytest.raises(StartupRefused):
        await read_opening(trio.testing.memory_stream_pair()[0])
    assert trio.current_time() == 30


def test_specification_lists_the_allowed_settings():
    page = (ROOT / "docs/spec/services.md").read_text()
    listed = page.partition("in any letter case:\n\n")[2].partition("\n\n")[0].split("`")[1::2]
    assert sorted(map(str.lower, listed)) == sorted(ALLOWED_SETTINGS)


PIECES = [b"\0", b"\0options\0", b"-c", b"--", b" ", b"\\", b"=", b"role", b"user", b"TimeZone"]
WORDS = st.lists(st.sampled_from(PIECES) | st.binary(max_size=2), max_size=12).map(b"".join)


@given(st.sampled_from([b"options", b"timezone", b"user"]), WORDS)
def test_no_packet_gets_another_parameter_to_the_server(name, value):
    with suppress(StartupRefused):
        words = parse_opening(packet(name, value)).packet_for("a", "b")[8:-2].split(b"\0")
        assert words[:4] == [b"user", b"a", b"database", b"b"]
        assert {word.decode() for word in words[4::2]} <= set(ALLOWED_SETTINGS)


@given(st.sampled_from([b"", VERSION_3, CANCEL]), st.binary(max_size=30))
def test_any_packet_gives_a_value_or_our_error(start, rest):
    with suppress(StartupRefused):
        assert isinstance(parse_opening(start + rest), DriverStartup | CancelKey)
