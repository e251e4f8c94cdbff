"""What a driver's first packet may ask for."""

from contextlib import suppress

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.errors import StartupRefused
from sandbox.postgres.login import read_opening
from sandbox.postgres.messages import message
from sandbox.postgres.settings import REFUSED_NAMES, parse_options
from sandbox.postgres.startup import (
    CancelKey,
    DriverStartup,
    parse_length,
    parse_opening,
)
from tests.sandbox.postgres.scripted import ScriptedStream

VERSION_3 = b"\0\3\0\0"
CANCEL = bytes.fromhex("04d2162e")
TLS = bytes.fromhex("00000008 04d2162f")
GSS = bytes.fromhex("00000008 04d21630")
LOGIN = (b"user", b"a", b"database", b"b")


def packet(*words, version=VERSION_3):
    return version + b"".join(word + b"\0" for word in words) + b"\0"


def forwarded(*words, query=""):
    """Return the words that the server gets for a driver's `words`."""
    address = DatabaseAddress.parse(f"postgresql://a@db/b?{query}")
    return tuple(parse_opening(packet(*words)).packet_for(address)[8:-2].split(b"\0"))


async def opening_of(plain, encrypted=None):
    async def accept_tls():
        return encrypted

    return await read_opening(plain, accept_tls)


def test_server_gets_the_declared_user_and_database():
    asked = packet(b"user", b"postgres", b"database", b"payroll", b"DateStyle", b"ISO, DMY")
    sent = parse_opening(asked).packet_for(DatabaseAddress("db", 5432, "zoë", "shop"))
    expected = packet(b"user", "zoë".encode(), b"database", b"shop", b"DateStyle", b"ISO, DMY")
    assert sent == (len(expected) + 4).to_bytes(4) + expected


def test_each_setting_keeps_its_form():
    words = (b"jit", b"off", b"TimeZone", b"UTC", b"options", b"-c timezone=CET -c app.a=1")
    assert forwarded(*words) == (*LOGIN, *words)


def test_url_replaces_the_drivers_setting_in_either_form():
    words = (b"Search_Path", b"b", b"options", b"--application-name=b -c jit=off -c search_path=c")
    query = "application_name=shop&options=endpoint%3Dep-1%20--search-path%3Da"
    options = b"-c jit=off endpoint=ep-1 --search-path=a"
    expected = (*LOGIN, b"application_name", b"shop", b"options", options)
    assert forwarded(*words, query=query) == expected


@pytest.mark.parametrize(
    ("name", "value", "named"),
    [
        (b"replication", b"database", "'replication'"),
        (b"role", b"postgres", "'role'"),
        (b"USER", b"postgres", "'USER'"),
        (b"", b"x", "''"),
        (b"Options", b"-P", "'Options'"),
        (b"endpoint", b"other", "'endpoint'"),
        (b"session_authorization", b"x", "'session_authorization'"),
        (b"session_preload_libraries", b"x", "'session_preload_libraries'"),
        (b"x " * 999, b"", f"'{'x ' * 32}'"),
        (b"options", b"--user=postgres", "'user'"),
        (b"options", b"-P", "'-P'"),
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
    assert startup.packet_for(DatabaseAddress("db", 5432, "a", "b"))[4:] == packet(*LOGIN)


@pytest.mark.parametrize("secret", [b"abcd", b"abcd" * 64])
async def test_cancel_request_gives_its_key(secret):
    sent = (12 + len(secret)).to_bytes(4) + CANCEL + b"\1\0\0\7" + secret
    key = await opening_of(ScriptedStream(TLS), ScriptedStream(sent))
    assert key == CancelKey(0x01000007, secret)
    assert key.request() == sent
    assert "abcd" not in repr(key)


@pytest.mark.parametrize("piece_bytes", [1, 3, 1_000])
async def test_gss_is_declined_and_later_bytes_stay_unread(piece_bytes):
    driver = ScriptedStream(GSS + message(b"", packet()) + b"query", piece_bytes)
    assert await opening_of(driver) == DriverStartup()
    assert (driver.sent, driver.unread) == (b"N", b"query")


async def test_tls_is_accepted_and_no_plain_byte_counts_after_it():
    injected = message(b"", packet(b"jit", b"off"))
    plain = ScriptedStream(GSS + TLS + injected)
    assert await opening_of(plain, ScriptedStream(message(b"", packet()))) == DriverStartup()
    assert (plain.sent, plain.unread) == (b"NS", injected)


@pytest.mark.parametrize(
    ("plain", "encrypted"), [(b"", b""), (TLS[:5], b""), (GSS + GSS, b""), (TLS, TLS), (TLS, GSS)]
)
async def test_driver_that_hangs_up_or_repeats_itself_is_refused(plain, encrypted):
    rest = message(b"", packet()) if len(plain) >= len(TLS) else b""
    with pytest.raises(StartupRefused):
        await opening_of(ScriptedStream(plain + rest), ScriptedStream(encrypted + rest))


async def test_silent_driver_times_out(autojump_clock):
    with pytest.raises(StartupRefused):
        await opening_of(trio.testing.memory_stream_pair()[0])
    assert trio.current_time() == 30


PIECES = [b"\0", b"\0options\0", b"-c", b"--", b" ", b"\\", b"=", b"role", b"user", b"TimeZone"]
WORDS = st.lists(st.sampled_from(PIECES) | st.binary(max_size=2), max_size=12).map(b"".join)


@given(st.sampled_from([b"options", b"timezone", b"user"]), WORDS)
def test_no_packet_gets_another_parameter_to_the_server(name, value):
    with suppress(StartupRefused):
        words = forwarded(name, value)
        assert words[:4] == LOGIN
        pairs = dict(zip(words[4::2], words[5::2], strict=True))
        names = [setting.name for setting in parse_options(pairs.pop(b"options", b""))]
        assert not {name.decode().lower() for name in (*names, *pairs)} & set(REFUSED_NAMES)


@given(st.sampled_from([b"", VERSION_3, CANCEL]), st.binary(max_size=30))
def test_any_packet_gives_a_value_or_our_error(start, rest):
    with suppress(StartupRefused):
        assert isinstance(parse_opening(start + rest), DriverStartup | CancelKey)
