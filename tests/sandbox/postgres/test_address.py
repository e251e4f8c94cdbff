"""URLs as people paste them."""

import string
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import MalformedInput
from sandbox.postgres.address import DatabaseAddress, DatabaseTls
from sandbox.postgres.errors import PasswordInUrl

OFF, CA, FULL = DatabaseTls.OFF, DatabaseTls.VERIFY_CA, DatabaseTls.VERIFY_FULL


@pytest.mark.parametrize(
    ("url", "fields"),
    [
        ("postgresql://ann@db.example/shop", ("db.example", 5432, "ann", "shop", FULL)),
        (" postgres://ann@DB.example:1/shop\n", ("db.example", 1, "ann", "shop", FULL)),
        ("postgresql+psycopg2://ann@db:65535", ("db", 65535, "ann", "ann", FULL)),
        ("postgresql://ann%40corp@db/a%2Fb+c", ("db", 5432, "ann@corp", "a/b+c", FULL)),
        ("postgresql://ann@corp@db:5/s", ("db", 5, "ann@corp", "s", FULL)),
        ("postgresql://db:5/s?user=ann@corp", ("db", 5, "ann@corp", "s", FULL)),
        ("postgresql://a@localhost/s", ("localhost", 5432, "a", "s", OFF)),
        ("postgresql://a@127.0.0.2/s?sslmode=allow&", ("127.0.0.2", 5432, "a", "s", OFF)),
        ("postgresql://a@[::1]:5/s", ("::1", 5, "a", "s", OFF)),
        ("postgresql://a@localhost.example/s", ("localhost.example", 5432, "a", "s", FULL)),
        ("postgresql://a@192.0.2.1/s?sslmode=prefer", ("192.0.2.1", 5432, "a", "s", FULL)),
        ("postgresql://a@localhost/s?sslmode=require", ("localhost", 5432, "a", "s", FULL)),
        ("postgresql://a@localhost/s?sslrootcert=system", ("localhost", 5432, "a", "s", FULL)),
        ("postgresql://a@db/s?sslmode=disable", ("db", 5432, "a", "s", OFF)),
        ("postgresql://a@db/s?channel_binding=disable", ("db", 5432, "a", "s", FULL)),
        ("postgresql://a@db:5/s?sslrootcert=/a@b/c", ("db", 5, "a", "s", FULL, "/a@b/c")),
        ("postgresql://a@db/s?sslmode=verify-ca&sslrootcert=/c", ("db", 5432, "a", "s", CA, "/c")),
        ("postgresql://a@[::1]/s?channel_binding=require", ("::1", 5432, "a", "s", FULL, "", True)),
        (f"postgresql://{'a' * 255}@db/s", ("db", 5432, "a" * 255, "s", FULL)),
    ],
)
def test_url_is_parsed(url, fields):
    address = DatabaseAddress.parse(url)
    assert address == DatabaseAddress(*fields)
    assert DatabaseAddress.parse(str(address)) == address


def test_settings_of_a_pasted_url_are_kept_and_hints_for_a_client_are_dropped():
    address = DatabaseAddress.parse(
        "postgresql://a@db:5/s?pgbouncer=true&connection_limit=1&connect_timeout=10"
        "&application_name=a@b%20c&options=endpoint%3Dep-1%20-c%20Search_Path=x%20--role=reader"
    )
    assert address.connect_timeout_s == 10
    assert address.route == (("endpoint", b"ep-1"),)
    assert address.settings == {
        "application_name": b"a@b c",
        "endpoint": b"ep-1",
        "search_path": b"x",
        "role": b"reader",
    }
    assert "pgbouncer" not in str(address)
    assert DatabaseAddress.parse(str(address)) == address


def test_stored_form_states_the_port_and_the_tls_mode():
    address = DatabaseAddress.parse("postgres://ann@db/shop")
    assert str(address) == "postgresql://ann@db:5432/shop?sslmode=verify-full"


def test_ca_file_overrides_the_url_and_turns_tls_on():
    address = DatabaseAddress.parse("postgresql://a@localhost/s?sslrootcert=/old", ca_file="/new")
    assert (address.tls, address.ca_file, address.is_loopback) == (FULL, "/new", True)
    assert DatabaseAddress.parse("postgresql://a@localhost/s", ca_file="/new") == address


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://ann:hunter2@db/shop",
        "postgresql://ann:12/hunter2@db/shop",
        "postgresql://ann:hunter2?x#@db/shop",
        "postgresql://ann@corp:12/hunter2@db/shop",
        "postgresql://ann:hunter2@db/shop?user=a@b",
        "postgresql://ann@db/shop?password=hunter2",
        "postgresql://ann@db/shop?x=1&p%61ssword=hunter2",
    ],
)
def test_password_is_refused_without_being_quoted(url):
    with pytest.raises(PasswordInUrl) as raised:
        DatabaseAddress.parse(url)
    assert "hunter2" not in f"{raised.value} {vars(raised.value)}"
    assert "remove the password" in raised.value.hint


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("host=db password=hunter2", "not a PostgreSQL URL"),
        ("mysql://a@db/s", "not a PostgreSQL URL"),
        ("postgresql://a@db/s#hunter2", "not a PostgreSQL URL"),
        ("postgresql://db/s", "no valid user"),
        ("postgresql://a%00@db/s", "no valid user"),
        (f"postgresql://{'a' * 256}@db/s", "no valid user"),
        ("postgresql://a@db/s%00replication%001", "no valid database"),
        ("postgresql://a@db/%ff", "not UTF-8"),
        ("postgresql://a@/s", "one host"),
        ("postgresql://a@%2Frun%2Fpostgresql/s", "one host"),
        ("postgresql://a@one,two/s", "one host"),
        ("postgresql://a@[fe80::1%25eth0]/s", "one host"),
        ("postgresql://a@one:1,two:2/s", "host and port"),
        ("postgresql://a@db:0/s", "port"),
        ("postgresql://a@db:65536/s", "port"),
        ("postgresql://a@db/s?host=other", "the parameter host"),
        ("postgresql://a@db/s?schema=other", "the parameter schema"),
        ("postgresql://a@db/s?options=hunter2", "not settings"),
        ("postgresql://a@db/s?options=-c+jit%3Doff", "not settings"),
        ("postgresql://a@db/s?options=--session-authorization=a", "change the login"),
        ("postgresql://a@db/s?options=--jit=on%00user%00b", "value for options"),
        ("postgresql://a@db/s?application_name=%00user%00b", "value for application_name"),
        (f"postgresql://a@db/s?application_name={'a' * 2_001}", "value for application_name"),
        ("postgresql://a@db/s?connect_timeout=hunter2", "connect_timeout"),
        ("postgresql://a@db/s?connect_timeout=3601", "connect_timeout"),
        ("postgresql://a@db/s?hunter2", "an unknown parameter"),
        ("postgresql://a@db/s?x:hunter2=1", "an unknown parameter"),
        ("postgresql://a@db/s?sslmode=require&sslmode=disable", "repeats"),
        ("postgresql://a@db/s?sslmode=on", "sslmode"),
        ("postgresql://a@db/s?channel_binding=on", "channel_binding"),
        ("postgresql://a@db/s?sslrootcert=%00", "CA file"),
        ("postgresql://a@db/s?sslmode=verify-ca", "without a CA file"),
        ("postgresql://a@db/s?sslmode=verify-ca&sslrootcert=system", "without a CA file"),
        ("postgresql://a@db/s?sslmode=disable&sslrootcert=/c", "turns TLS off"),
        ("postgresql://a@db/s?sslmode=disable&channel_binding=require", "turns TLS off"),
    ],
)
def test_invalid_url_gets_its_cause_and_a_hint(url, cause):
    with pytest.raises(MalformedInput, match=cause) as raised:
        DatabaseAddress.parse(url)
    assert raised.value.hint
    assert "hunter2" not in str(raised.value)


def test_settings_at_their_limits_are_accepted():
    name = "a" * 2_000
    address = DatabaseAddress.parse(
        f"postgresql://a@db/s?connect_timeout=3600&application_name={name}"
    )
    assert (address.connect_timeout_s, address.application_name) == (3_600, name)


def test_constructor_refuses_a_port_out_of_range():
    with pytest.raises(MalformedInput, match="port"):
        DatabaseAddress("db", 65536, "a", "s")


PIECES = [*":/@?&=#%[]. \0é\ud800", "db", "::1", "5", "%41", "%ff", "sslmode=", "user=", "disable"]
PIECES += ["options=--a=", "application_name=", "connect_timeout="]


@given(st.lists(st.sampled_from(PIECES), max_size=8), st.sampled_from(["", "a@", "a@db/", "a@db?"]))
def test_any_url_gives_an_address_that_round_trips_or_our_error(pieces, start):
    address = None
    with suppress(MalformedInput):
        address = DatabaseAddress.parse(f"postgresql://{start}{''.join(pieces)}")
    assert address is None or DatabaseAddress.parse(str(address)) == address


NAMES = st.text(string.punctuation + " aZ0é茶", min_size=1, max_size=20)


@given(st.sampled_from(["db", "::1", "localhost"]), NAMES, NAMES, NAMES, st.booleans())
def test_any_names_survive_the_url(host, user, database, file, requires_binding):
    address = DatabaseAddress(host, 5, user, database, CA, f"/{file}", requires_binding)
    assert DatabaseAddress.parse(str(address)) == address
