"""The conversation with a server, including one that misbehaves."""

import dataclasses
import itertools
import threading
from contextlib import suppress

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from sandbox.postgres.address import DatabaseTls
from sandbox.postgres.authentication import PasswordExchange, ServerChannel
from sandbox.postgres.errors import (
    DatabaseFailure,
    DatabaseLoginFailed,
    DatabaseUnreachable,
    PasswordRejected,
    RoleTooPowerful,
    StartupRefused,
)
from sandbox.postgres.login import start_session
from sandbox.postgres.messages import (
    error_response,
    farewell_code,
    message,
    parse_header,
    parse_row,
    sqlstate_of,
)
from sandbox.postgres.roles import RoleRights, check_role, narrow_role_sql, role_check
from sandbox.postgres.settings import ServerSetting
from sandbox.postgres.startup import DriverStartup
from tests.sandbox.postgres.scripted import (
    ACCEPTED,
    ADDRESS,
    NARROW,
    PASSWORD,
    READY,
    SERVER_KEY,
    WELCOME,
    ScriptedStream,
    error,
    request,
    row,
    split,
)

ASKS_PLAIN = message(b"R", request(3))
NOTICE = message(b"N", b"Mhello\0\0")
ZONE = DriverStartup(parameters=(ServerSetting(b"timezone", b"CET"),))


async def start(server, startup=ZONE, address=ADDRESS):
    stream = server if isinstance(server, ScriptedStream) else ScriptedStream(server)
    return await start_session(stream, ServerChannel(True), address, PASSWORD, startup)


@pytest.mark.parametrize("piece_bytes", [1, 1_000])
async def test_greeting_has_the_servers_statuses_and_a_made_up_key(piece_bytes):
    status = message(b"S", b"server_version\x0014.2\0")
    script = ASKS_PLAIN + ACCEPTED + NOTICE + status + message(b"K", SERVER_KEY) + READY + NARROW
    server = ScriptedStream(script + b"later", piece_bytes)
    login = await start(server)
    assert login.greeting == ACCEPTED + status + message(b"K", bytes(login.key)) + READY
    assert (login.key.pid, len(login.key.secret)) == (4242, 4)
    assert b"real" not in login.greeting
    assert bytes(login.server_key) == SERVER_KEY
    assert login.checks_password
    sent = message(b"p", PASSWORD.encode() + b"\0") + message(
        b"Q", f"{role_check(b'14')}\0".encode()
    )
    assert server.sent == ZONE.packet_for(ADDRESS) + sent
    assert server.unread == b"later"


async def test_newer_driver_is_told_the_version_first_and_gets_a_long_key():
    first, second = [await start(WELCOME, DriverStartup(minor=3)) for _ in range(2)]
    assert [kind for kind, _ in split(first.greeting)] == [b"v", b"R", b"K", b"Z"]
    assert len(first.key.secret) == 32
    assert first.key != second.key


async def test_each_login_has_a_new_nonce():
    servers = [ScriptedStream(message(b"R", request(10, b"SCRAM-SHA-256\0\0"))) for _ in range(2)]
    for server in servers:
        with pytest.raises(trio.BrokenResourceError):
            await start(server)
    assert len({server.sent.partition(b",r=")[2] for server in servers}) == 2


async def test_slow_key_derivation_does_not_delay_cancellation(monkeypatch):
    released = threading.Event()
    finished = []

    def respond(_self, _body):
        trio.from_thread.run_sync(scope.cancel, trio_token=token)
        finished.append(released.wait(30))

    monkeypatch.setattr(PasswordExchange, "respond", respond)
    token = trio.lowlevel.current_trio_token()
    with trio.CancelScope() as scope:
        await start(ASKS_PLAIN)
    assert finished == []
    released.set()


async def test_server_without_a_cancel_key_is_accepted():
    login = await start(ACCEPTED + READY + NARROW)
    assert (login.server_key, login.key.pid) == (None, 0)


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        (READY + NARROW, "out of order"),
        (ASKS_PLAIN + READY + NARROW, "out of order"),
        (ACCEPTED + ASKS_PLAIN, "out of order"),
        (ACCEPTED + message(b"?", b""), "unknown message"),
        (b"HTTP/1.1 400 Bad Request\r\n", "invalid length"),
        (NOTICE * 200 + WELCOME, "too many"),
        (ACCEPTED + READY + NOTICE * 200 + NARROW, "too many"),
        (ACCEPTED + READY + READY, "invalid answer"),
        (ACCEPTED + READY + row(b"other", b"") + NARROW, "invalid answer"),
        (ACCEPTED + READY + row() + NARROW, "invalid answer"),
        (ACCEPTED + READY + row(b"end", b"") + error("57014", PASSWORD) + READY, "error 57014$"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_misbehaving_server_is_refused(script, cause):
    with pytest.raises(DatabaseLoginFailed, match=cause):
        await start(script)


@pytest.mark.parametrize(
    ("sqlstate", "kind", "cause"),
    [
        ("28P01", PasswordRejected, "rejected the password"),
        ("28000", DatabaseLoginFailed, "log in from this node"),
        ("3D000", DatabaseLoginFailed, "no database 'shop'"),
        ("42501", DatabaseLoginFailed, "database 'shop', or change one of the settings timezone"),
        ("53300", DatabaseUnreachable, "too many connections"),
        ("57P03", DatabaseUnreachable, "starting"),
        ("22023", StartupRefused, "settings timezone"),
        (
            "08P01",
            DatabaseLoginFailed,
            "the password, the database or one of the settings timezone",
        ),
        ("55P02", StartupRefused, "settings timezone"),
        ("XX000", DatabaseLoginFailed, "error XX000"),
    ],
)
async def test_servers_error_is_explained_without_its_text(sqlstate, kind, cause):
    with pytest.raises(DatabaseFailure, match=cause) as raised:
        await start(ASKS_PLAIN + error(sqlstate, f"wrong password {PASSWORD}"))
    assert (type(raised.value), raised.value.sqlstate) == (kind, sqlstate)
    assert PASSWORD not in f"{raised.value} {raised.value.hint}"


@pytest.mark.parametrize("sqlstate", ["42501", "08P01", "22023"])
async def test_refusal_mentions_no_settings_if_none_were_sent(sqlstate):
    with pytest.raises(DatabaseLoginFailed) as raised:
        await start(error(sqlstate), DriverStartup())
    assert "setting" not in f"{raised.value} {raised.value.hint}"


async def test_driver_without_settings_is_not_blamed_for_one():
    with pytest.raises(DatabaseLoginFailed):
        await start(error("22023"), DriverStartup())
    with pytest.raises(DatabaseLoginFailed, match=r"settings jit$"):
        await start(
            error("22023"), DriverStartup(), dataclasses.replace(ADDRESS, options="--jit=x")
        )


async def test_driver_is_blamed_for_a_setting_in_its_options():
    with pytest.raises(StartupRefused, match=r"settings jit$"):
        await start(error("22023"), DriverStartup(options=(ServerSetting(b"jit", b"x"),)))


@pytest.mark.parametrize("tls", [DatabaseTls.OFF, DatabaseTls.VERIFY_FULL])
async def test_hint_suggests_tls_only_if_it_is_off(tls):
    with pytest.raises(DatabaseLoginFailed) as raised:
        await start(error("28000"), address=dataclasses.replace(ADDRESS, tls=tls))
    assert ("sslmode" in raised.value.hint) == (tls is DatabaseTls.OFF)


SCRIPT = ASKS_PLAIN + WELCOME


@given(st.integers(0, len(SCRIPT)), st.integers(0, 3), st.binary(max_size=3))
def test_any_damaged_conversation_gives_a_login_or_our_error(place, removed, inserted):
    with suppress(DatabaseFailure, trio.BrokenResourceError):
        login = trio.run(start, SCRIPT[:place] + inserted + SCRIPT[place + removed :])
        assert split(login.greeting)[-1] == (b"Z", b"I")


# --- the role -------------------------------------------------------------------------------------


async def test_powerful_role_gets_no_greeting():
    with pytest.raises(RoleTooPowerful, match="'quoter' is a superuser") as raised:
        await start(
            ACCEPTED + READY + row(b"lo_import", b"x") + row(b"rolsuper", b"quoter") + NARROW
        )
    assert raised.value.hint == f"use a narrow role, such as: {narrow_role_sql(ADDRESS)}"
    assert raised.value.sqlstate == "42501"


def test_only_the_hint_names_the_role_through_which_a_power_comes():
    with pytest.raises(RoleTooPowerful, match="member of a role that can create roles") as raised:
        check_role(ADDRESS, [("rolcreaterole", "admins" + "x" * 99), ("end", "")])
    assert "admins" not in str(raised.value)
    assert f"revoke its membership in 'admins{'x' * 57}'" in raised.value.hint


def test_hint_quotes_the_roles_to_revoke():
    granted = [("revoke", name) for name in ("pg_monitor", 'a"b', "c\x1b")]
    with pytest.raises(RoleTooPowerful) as raised:
        check_role(ADDRESS, [("predefined", "pg_monitor"), *granted, ("end", "")])
    assert """`REVOKE "a""b", "pg_monitor" FROM "quoter";`""" in raised.value.hint


@pytest.mark.parametrize(
    "rows",
    [
        [("rds_superuser", "rds_superuser")],
        # Revoking pg_monitor would not remove this power.
        [("rolsuper", "rds_superuser"), ("revoke", "pg_monitor")],
    ],
)
def test_hint_has_no_revoke_statement_unless_one_removes_the_power(rows):
    with pytest.raises(RoleTooPowerful) as raised:
        check_role(ADDRESS, [*rows, ("end", "")])
    assert raised.value.hint.startswith("revoke its membership in 'rds_superuser', or ")


def test_sql_for_a_narrow_role_quotes_the_database():
    sql = narrow_role_sql(dataclasses.replace(ADDRESS, database='a"b'))
    assert 'GRANT CONNECT ON DATABASE "a""b" TO "a""b_agent";' in sql


def test_rights_on_parameters_are_checked_unless_the_server_is_known_to_lack_them():
    versions = [b"9.6.1", b"14.2 (Debian)", b"15.0", b"18beta1", b"100", b""]
    checked = [version for version in versions if "pg_parameter_acl" in role_check(version)]
    assert checked == versions[2:]


@pytest.mark.parametrize(
    ("values", "is_read_only", "sentence"),
    [
        (("1", "0", "f", "0"), True, "1 table and change none, and cannot create tables"),
        (("1200", "2", "f", "0"), False, "1,200 tables and change 2, and cannot create tables"),
        (("0", "0", "t", "0"), False, "0 tables and change none, and can create tables"),
        (
            ("1", "0", "f", "2"),
            False,
            "1 table and change none, and cannot create tables; what it can do through 2 "
            "SECURITY DEFINER functions is unknown",
        ),
        (
            ("1", "0", "f", "1"),
            False,
            "1 table and change none, and cannot create tables; what it can do through 1 "
            "SECURITY DEFINER function is unknown",
        ),
    ],
)
def test_rights_are_summarized(values, is_read_only, sentence):
    rights = RoleRights.parse("ann", [values], checks_password=True)
    assert (rights.is_read_only, str(rights)) == (is_read_only, f"role ann can read {sentence}")


@pytest.mark.parametrize("rows", [[], [("1", "2")], [("x", "0", "f", "0")]])
def test_invalid_rights_are_refused(rows):
    with pytest.raises(DatabaseLoginFailed):
        RoleRights.parse("ann", rows, checks_password=True)


# --- messages -------------------------------------------------------------------------------------


def test_error_for_the_driver_is_ascii_and_cannot_gain_a_field():
    fields = b"SFATAL\0VFATAL\0C08004\0Makshi-node: \\xe9 Hhint\0\0"
    assert split(error_response("é\0Hhint")) == [(b"E", fields)]


@pytest.mark.parametrize("body", [b"", b"MABCDE\0\0", b"Chunter2\0\0", b"CABCDEF\0\0"])
def test_only_a_valid_code_is_taken_from_an_error(body):
    assert sqlstate_of(body) == "08004"


@pytest.mark.parametrize("count", range(5))
def test_only_whole_errors_and_notices_are_a_farewell(count):
    codes = {NOTICE: "08004", error("57P01"): "57P01"}
    for parts in itertools.product([*codes, READY, b"E", b"E\0\0\0\0"], repeat=count):
        is_farewell = parts and all(part in codes for part in parts)
        assert farewell_code(b"".join(parts)) == (codes[parts[-1]] if is_farewell else None)


def test_farewell_is_framed_by_its_whole_length():
    assert farewell_code(b"E" + (4).to_bytes(4)) == "08004"
    assert farewell_code(b"E" + (2**24 + 4).to_bytes(4)) is None


def test_message_size_is_bounded():
    assert parse_header(b"S" + (16_388).to_bytes(4)) == (b"S", 16_384)
    for size in (3, 16_389, 2**24 + 4):
        with pytest.raises(DatabaseLoginFailed):
            parse_header(b"S" + size.to_bytes(4))


def test_row_may_have_null_and_invalid_text():
    assert parse_row(b"\0\2\xff\xff\xff\xff\0\0\0\2a\xff") == ("", "a\ufffd")


@pytest.mark.parametrize("body", [b"", b"\0\1", b"\0\1\0\0\0\2a", b"\0\0a", b"\xff\xff"])
def test_row_of_the_wrong_length_is_refused(body):
    with pytest.raises(DatabaseLoginFailed):
        parse_row(body)


@given(st.lists(st.text(max_size=5), max_size=4))
def test_row_round_trips(values):
    assert parse_row(row(*(value.encode() for value in values))[5:]) == tuple(values)
