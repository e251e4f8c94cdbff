"""The login, the role check and cancel requests, against a real PostgreSQL."""

import dataclasses
import random
from contextlib import closing, suppress
from itertools import count
from urllib.parse import quote

import pytest
import trio

from sandbox.postgres.address import DatabaseAddress, DatabaseTls
from sandbox.postgres.connection import inspect_role, log_in
from sandbox.postgres.errors import (
    DatabaseFailure,
    DatabaseLoginFailed,
    DatabaseUnreachable,
    PasswordRejected,
    RoleTooPowerful,
    StartupRefused,
)
from sandbox.postgres.login import query
from sandbox.postgres.messages import message
from sandbox.postgres.roles import role_check
from sandbox.postgres.settings import ServerSetting, parse_options
from sandbox.postgres.startup import DriverStartup
from tests.postgres import PASSWORD, needs_postgres, running_postgres, write_certificates
from tests.sandbox.postgres.options import NAMES, random_options

pytestmark = [pytest.mark.slow, needs_postgres]

_numbers = count()


@pytest.fixture(scope="module")
def server():
    with running_postgres() as running:
        yield running


def new_role(server, setup="", password=PASSWORD):
    """Create a role, run `setup` with its name in place of ROLE_, and return its name."""
    role = f"role{next(_numbers)}"
    create = f"CREATE ROLE ROLE_ LOGIN PASSWORD $pw${password}$pw$; {setup}"
    server.sql(create.replace("ROLE_", role))
    return role


async def rows(url, sql, password=PASSWORD, *, options=b"", **settings):
    parameters = (ServerSetting(name.encode(), text.encode()) for name, text in settings.items())
    startup = DriverStartup(parameters=tuple(parameters), options=parse_options(options))
    with closing(await log_in(DatabaseAddress.parse(url), password, startup)) as session:
        return await query(session.stream, sql)


async def failure_of(url, password=PASSWORD, **settings):
    with pytest.raises(DatabaseFailure) as raised:
        await rows(url, "SELECT 1", password, **settings)
    assert password not in f"{raised.value} {raised.value.hint}"
    return raised.value


# --- logging in -----------------------------------------------------------------------------------


@pytest.mark.parametrize("tls", [True, False])
async def test_login_uses_declared_user_database_and_tls(server, tls):
    sql = "SELECT user, current_database(), ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
    assert await rows(server.url(tls=tls), sql) == [("quoter", "shop", "t" if tls else "f")]


async def test_server_accepts_channel_binding(server):
    assert await rows(server.url() + "&channel_binding=require", "SELECT 1") == [("1",)]


@pytest.mark.parametrize(
    "password",
    [
        "I\u00adX and a soft hyphen",
        "\u2168 is normalized",
        "no-break\u00a0space",
        "zero\u200bwidth\u00a0space",
        "cafe\u0301,=",
        "prohibited\u0007\u00a0",
        "unassigned \U0001f600\u00a0",
        "\u0627\u00a0\u0628",
        "\u0627\u00a01",
        "\u0627a\u00a0\u0628",
        "\u00ad",
        "tone a\u0340",
        "\u05d0\u2122\u05d1",
    ],
    ids=ascii,
)
async def test_password_is_prepared_as_the_server_prepares_it(server, password):
    role = new_role(server, password=password)
    assert await rows(server.url(role, tls=False), "SELECT 1", password) == [("1",)]


@pytest.mark.parametrize("tls", [True, False])
@pytest.mark.parametrize("method", ["password", "md5"])
async def test_older_methods_work_unless_binding_is_required(server, method, tls):
    setup = f"SET password_encryption = md5; ALTER ROLE ROLE_ PASSWORD '{PASSWORD}';"
    role = new_role(server, f"{setup} GRANT by_{method} TO ROLE_")
    assert await rows(server.url(role, tls=tls), "SELECT 1") == [("1",)]
    assert isinstance(await failure_of(server.url(role, tls=tls), "wrong-1"), PasswordRejected)
    assert "channel binding" in str(await failure_of(server.url(role) + "&channel_binding=require"))


async def test_wrong_password_is_rejected(server):
    assert isinstance(await failure_of(server.url(), "not-the-password"), PasswordRejected)


async def test_missing_database_is_named_as_the_cause(server):
    assert (await failure_of(server.url(database="gone"))).sqlstate == "3D000"


async def test_server_that_requires_tls_gets_a_hint_about_tls(server):
    role = new_role(server, "GRANT by_tls TO ROLE_")
    assert "sslmode=verify-full" in (await failure_of(server.url(role, tls=False))).hint


async def test_certificate_of_another_ca_is_refused(server, tmp_path):
    write_certificates(tmp_path / "ca.pem", tmp_path / "crt", tmp_path / "key")
    for query_text in (f"sslrootcert={tmp_path}/ca.pem", "sslmode=require"):
        failure = await failure_of(f"{server.url(tls=False)}?{query_text}")
        assert isinstance(failure, DatabaseLoginFailed)
        assert "certificate" in str(failure)


async def test_certificate_for_another_name_needs_verify_ca(server):
    address = dataclasses.replace(DatabaseAddress.parse(server.url()), host="localhost")
    assert "certificate" in str(await failure_of(str(address)))
    lenient = dataclasses.replace(address, tls=DatabaseTls.VERIFY_CA)
    assert await rows(str(lenient), "SELECT 1") == [("1",)]


async def test_missing_ca_file_is_named_in_the_hint(server, tmp_path):
    failure = await failure_of(f"{server.url(tls=False)}?sslrootcert={tmp_path}/none.pem")
    assert f"{tmp_path}/none.pem" in failure.hint


async def test_stopped_server_is_unreachable_until_it_is_back(server):
    server.stop()
    try:
        assert isinstance(await failure_of(server.url()), DatabaseUnreachable)
    finally:
        server.start()
    assert await rows(server.url(), "SELECT 1") == [("1",)]


async def test_settings_of_the_driver_outlast_the_role_check(server):
    sql = "SELECT current_setting('statement_timeout'), current_setting('search_path')"
    found = await rows(server.url(), sql, statement_timeout="77s", search_path="a, b")
    assert found == [("77s", "a, b")]


async def test_invalid_value_of_a_setting_is_the_drivers_fault(server):
    failure = await failure_of(server.url(), timezone="Nowhere/Land")
    assert isinstance(failure, StartupRefused)
    assert "timezone" in str(failure)


async def test_server_reads_rebuilt_options_as_it_reads_the_drivers(server):
    url = server.url(new_role(server, "GRANT by_trust TO ROLE_"), tls=False)
    values = ", ".join(f"current_setting('{name}', true)" for name in (*NAMES, "role"))
    sql = f"SELECT json_build_array({values})"
    chance = random.Random(0)
    lines = []
    while len(lines) < 40:
        with suppress(StartupRefused):
            parse_options(line := random_options(chance))
            lines.append(line)
    for line in lines:
        unchanged = server.sql(sql, options=line)
        assert await rows(url, sql, options=line) == [(unchanged,)], line


async def test_url_wins_over_the_driver(server):
    url = f"{server.url()}&options={quote('-c search_path=owner')}"
    sql = "SELECT current_setting('search_path'), current_setting('jit')"
    found = await rows(url, sql, search_path="a", options=b"--search-path=b --jit=on")
    assert found == [("owner", "on")]


@pytest.mark.parametrize(
    "options",
    [
        b"-c default_transaction_read_only=on -c default_transaction_isolation=serializable",
        b"-c standard_conforming_strings=off -c array_nulls=off -c transform_null_equals=on",
        b"-c client_min_messages=debug5 -c debug_print_plan=on -c debug_print_parse=on",
        b"-c search_path= -c row_security=off -c quote_all_identifiers=on -c exit_on_error=on",
    ],
)
async def test_no_setting_changes_the_role_check(server, options):
    role = new_role(server)
    assert await rows(server.url(role), "SELECT 1", options=options) == [("1",)]
    server.sql(f"GRANT pg_monitor TO {role}")
    assert isinstance(await failure_of(server.url(role), options=options), RoleTooPowerful)


# --- the role -------------------------------------------------------------------------------------

POWERS = {
    "ALTER ROLE ROLE_ SUPERUSER": "is a superuser",
    "ALTER ROLE ROLE_ CREATEROLE": "can create roles",
    "ALTER ROLE ROLE_ REPLICATION": "can replicate",
    "GRANT postgres TO ROLE_": "is a superuser",
    "GRANT pg_read_server_files TO ROLE_": "files",
    "GRANT pg_write_server_files TO ROLE_": "files",
    "GRANT pg_read_all_data TO ROLE_": "password hashes",
    "GRANT pg_execute_server_program TO ROLE_": "programs",
    "GRANT EXECUTE ON FUNCTION pg_read_file(text) TO ROLE_": "files",
    "GRANT EXECUTE ON FUNCTION lo_export(oid, text) TO ROLE_": "files",
    "GRANT ALTER SYSTEM ON PARAMETER archive_command TO ROLE_": "configuration",
    "GRANT SET ON PARAMETER session_preload_libraries TO ROLE_": "programs",
}


@pytest.mark.parametrize(("setup", "power"), POWERS.items())
async def test_powerful_role_is_refused(server, setup, power):
    failure = await failure_of(server.url(new_role(server, setup)))
    assert isinstance(failure, RoleTooPowerful)
    assert power in str(failure)


@pytest.mark.parametrize(("setup", "power"), POWERS.items())
async def test_role_that_reaches_a_powerful_one_with_set_role_is_refused(server, setup, power):
    powerful = new_role(server, setup)
    between = new_role(server, f"ALTER ROLE ROLE_ NOINHERIT; GRANT {powerful} TO ROLE_")
    role = new_role(server, f"ALTER ROLE ROLE_ NOINHERIT; GRANT {between} TO ROLE_")
    failure = await failure_of(server.url(role))
    assert isinstance(failure, RoleTooPowerful)
    assert power in str(failure)


@pytest.mark.parametrize(
    "name", ["rds_superuser", "rds_replication", "cloudsqlsuperuser", "azure_pg_admin"]
)
async def test_providers_role_is_refused_until_the_hint_is_run(server, name):
    role = new_role(server, f"CREATE ROLE {name}; GRANT {name} TO ROLE_")
    server.sql((await failure_of(server.url(role))).hint.split("`")[1])
    assert await rows(server.url(role), "SELECT 1") == [("1",)]


@pytest.mark.parametrize(
    "right",
    [
        "EXECUTE ON FUNCTION pg_read_binary_file(text)",
        "EXECUTE ON FUNCTION pg_ls_dir(text)",
        "EXECUTE ON FUNCTION lo_import(text)",
        "EXECUTE ON FUNCTION dblink_connect_u(text)",
        "SET ON PARAMETER dynamic_library_path",
    ],
)
async def test_each_other_right_on_the_server_is_refused(server, right):
    role = new_role(server, f"CREATE EXTENSION IF NOT EXISTS dblink; GRANT {right} TO ROLE_")
    assert isinstance(await failure_of(server.url(role)), RoleTooPowerful)


@pytest.mark.parametrize(
    "function",
    [
        "pg_file_write(text, text, boolean)",
        "pg_file_rename(text, text, text)",
        "pg_file_unlink(text)",
    ],
)
async def test_right_on_a_function_of_adminpack_is_refused(server, function):
    if not server.sql("SELECT name FROM pg_available_extensions WHERE name = 'adminpack'").strip():
        pytest.skip("PostgreSQL 17 has removed adminpack")
    role = new_role(server, "CREATE EXTENSION IF NOT EXISTS adminpack")
    assert await rows(server.url(role), "SELECT 1") == [("1",)]
    server.sql(f"GRANT EXECUTE ON FUNCTION {function} TO {role}")
    assert "files" in str(await failure_of(server.url(role)))


async def test_right_to_set_extension_control_path_is_refused(server):
    # Before version 18, the parameter is unknown, and only another one's grant can be renamed.
    setup = """
        GRANT SET ON PARAMETER akshi.stand_in TO ROLE_;
        UPDATE pg_parameter_acl SET parname = 'extension_control_path'
            WHERE parname = 'akshi.stand_in';
    """
    assert "programs" in str(await failure_of(server.url(new_role(server, setup))))


async def test_each_predefined_role_is_refused_until_the_hint_is_run(server):
    predefined = server.sql("SELECT rolname FROM pg_roles WHERE rolname ~ '^pg_'").split()
    predefined.remove("pg_database_owner")
    assert {"pg_monitor", "pg_signal_backend", "pg_write_all_data"} < set(predefined)
    for name in predefined:
        between = new_role(server, f"ALTER ROLE ROLE_ NOINHERIT; GRANT {name} TO ROLE_")
        role = new_role(server, f"GRANT quoter, {name}, {between} TO ROLE_")
        failure = await failure_of(server.url(role))
        assert isinstance(failure, RoleTooPowerful), name
        server.sql(failure.hint.split("`")[1])
        assert await rows(server.url(role), "SELECT count(*) FROM stock") == [("2",)]


async def test_owner_of_the_database_is_accepted(server):
    role = new_role(server, "CREATE DATABASE ROLE_ OWNER ROLE_")
    assert await rows(server.url(role, role), "SELECT 1") == [("1",)]
    # A login that pg_hba.conf matches by group may have cached its memberships without this one.
    sql = f"SET SESSION AUTHORIZATION {role}; SELECT pg_has_role('pg_database_owner', 'MEMBER');"
    assert server.sql(sql + role_check(b""), role).split() == ["t", "end|"]


async def test_default_role_in_the_url_does_not_hide_the_login_role(server):
    role = new_role(server, "GRANT quoter, pg_monitor TO ROLE_")
    failure = await failure_of(f"{server.url(role)}&options=--role=quoter")
    assert isinstance(failure, RoleTooPowerful)


async def test_harmless_parameter_and_namesake_of_a_function_are_accepted(server):
    setup = """
        GRANT SET ON PARAMETER log_statement TO ROLE_;
        CREATE SCHEMA ROLE_;
        CREATE FUNCTION ROLE_.lo_import() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
    """
    assert await rows(server.url(new_role(server, setup)), "SELECT 1") == [("1",)]


async def test_default_role_does_not_hide_the_login_role(server):
    setup = "GRANT quoter TO ROLE_; ALTER ROLE ROLE_ CREATEROLE; ALTER ROLE ROLE_ SET role = quoter"
    assert isinstance(await failure_of(server.url(new_role(server, setup))), RoleTooPowerful)


async def test_objects_in_the_search_path_do_not_change_the_role_check(server):
    role = new_role(
        server,
        """
        CREATE SCHEMA ROLE_ AUTHORIZATION ROLE_;
        SET ROLE ROLE_;
        CREATE VIEW ROLE_.pg_roles AS SELECT * FROM pg_catalog.pg_roles WHERE false;
        CREATE FUNCTION ROLE_.pg_has_role(name, oid, text) RETURNS bool
            LANGUAGE sql AS 'SELECT false';
        CREATE FUNCTION ROLE_.never(name, name) RETURNS bool LANGUAGE sql AS 'SELECT false';
        CREATE OPERATOR ROLE_.= (LEFTARG = name, RIGHTARG = name, FUNCTION = ROLE_.never);
        RESET ROLE;
        """,
    )
    path = f"{role}, pg_catalog"
    sql = "SELECT count(*), user = user FROM pg_roles"
    assert await rows(server.url(role), sql, search_path=path) == [("0", "f")]
    server.sql(f"GRANT pg_read_server_files TO {role}")
    assert isinstance(await failure_of(server.url(role), search_path=path), RoleTooPowerful)


async def test_sql_in_the_refusal_creates_a_role_that_is_accepted(server):
    failure = await failure_of(server.url(new_role(server, "ALTER ROLE ROLE_ SUPERUSER")))
    sql = failure.hint.partition("such as: ")[2]
    server.sql(sql.replace("'...'", f"'{PASSWORD}'"))
    url = server.url(sql.split()[2].strip('"'))
    assert await rows(url, "SELECT quantity FROM stock WHERE item = 'tea'") == [("7",)]
    assert (await inspect_role(DatabaseAddress.parse(url), PASSWORD)).is_read_only


DEFINER = (
    "CREATE FUNCTION sell_ROLE_() RETURNS void LANGUAGE sql SECURITY DEFINER"
    " AS 'DELETE FROM stock'; REVOKE ALL ON FUNCTION sell_ROLE_ FROM PUBLIC"
)


@pytest.mark.parametrize(
    ("setup", "readable", "writable", "is_read_only"),
    [
        ("", 0, 0, True),
        ("GRANT quoter TO ROLE_", 2, 0, True),
        ("ALTER ROLE ROLE_ NOINHERIT; GRANT clerk TO ROLE_", 2, 2, False),
        ("GRANT SELECT (item), UPDATE (quantity) ON stock TO ROLE_", 1, 1, False),
        ("GRANT TRUNCATE ON orders TO ROLE_", 0, 1, False),
        ("GRANT CREATE ON SCHEMA public TO ROLE_", 0, 0, False),
        ("GRANT CREATE ON DATABASE shop TO ROLE_", 0, 0, False),
        (DEFINER, 0, 0, True),
        (f"{DEFINER}; GRANT EXECUTE ON FUNCTION sell_ROLE_ TO ROLE_", 0, 0, False),
    ],
)
async def test_summary_counts_what_the_role_may_do(server, setup, readable, writable, is_read_only):
    address = DatabaseAddress.parse(server.url(new_role(server, setup)))
    rights = await inspect_role(address, PASSWORD)
    assert (rights.readable, rights.writable) == (readable, writable)
    assert rights.is_read_only == is_read_only
    assert rights.checks_password


async def test_summary_says_that_the_server_did_not_check_the_password(server):
    address = DatabaseAddress.parse(server.url(new_role(server, "GRANT by_trust TO ROLE_")))
    assert not (await inspect_role(address, "anything")).checks_password


# --- cancel requests ------------------------------------------------------------------------------


async def wait_for_event(server, pid, expected):
    """Wait until a backend waits for this event, or has exited if it is empty."""
    sql = f"SELECT coalesce(wait_event, 'none') FROM pg_stat_activity WHERE pid = {pid}"
    with trio.fail_after(120):
        while server.sql(sql) != expected:
            await trio.sleep(0.02)


@pytest.mark.parametrize("tls", [True, False])
async def test_cancel_stops_a_statement_after_its_connection_has_closed(server, tls):
    address = DatabaseAddress.parse(server.url("clerk", tls=tls))
    with closing(await log_in(address, PASSWORD)) as session:
        insert = b"INSERT INTO orders (item) SELECT 'late' FROM pg_sleep(500)\0"
        await session.stream.send_all(message(b"Q", insert))
        await wait_for_event(server, session.key.pid, "PgSleep")
    assert await session.cancel()
    await wait_for_event(server, session.key.pid, "")
    assert server.sql("SELECT item FROM orders WHERE item = 'late'") == ""


async def test_close_keeps_a_pipelined_statement_from_starting(server):
    address = DatabaseAddress.parse(server.url("clerk"))
    with closing(await log_in(address, PASSWORD)) as holder:
        await query(holder.stream, "SELECT pg_advisory_lock(1)")
        with closing(await log_in(address, PASSWORD)) as session:
            blocked = message(b"Q", b"SELECT pg_advisory_lock(1)\0")
            queued = message(b"Q", b"INSERT INTO orders (item) VALUES ('queued')\0")
            await session.stream.send_all(blocked + queued)
            await wait_for_event(server, session.key.pid, "advisory")
    await wait_for_event(server, session.key.pid, "")
    assert server.sql("SELECT item FROM orders WHERE item = 'queued'") == ""


async def test_key_that_the_driver_gets_is_worthless_at_the_server(server):
    with closing(await log_in(DatabaseAddress.parse(server.url()), PASSWORD)) as session:
        async with await trio.open_tcp_stream("127.0.0.1", server.port) as stream:
            await stream.send_all(session.key.request())
            assert await stream.receive_some() == b""
        assert (
            f"wrong key in cancel request for process {session.key.pid}" in server.log.read_text()
        )
