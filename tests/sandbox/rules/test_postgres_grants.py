"""Which agents can have a database, and which tasks may use it."""

import json
from dataclasses import replace
from functools import partial
from urllib.parse import quote

import pytest

from identity.trust import Capability, CapRight
from sandbox.agent_spec import AgentSpec, fingerprint
from sandbox.errors import MalformedInput
from sandbox.postgres.address import DatabaseAddress
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.permissions import Permissions, Use, refusal
from sandbox.rules.postgres_grants import DATABASES_MAX, PostgresGrant, secret_name, why_refused
from sandbox.rules.secrets import (
    PLAIN,
    Redactor,
    Search,
    SecretBinding,
    Watch,
    check_value,
    is_scanned_for,
    texts_of,
)

URL = "postgresql://quoter@db.example/shop"
PASSWORD = 'Größe-"茶"-Zx41\u00a0harbor-é'
STOCK = PostgresGrant("stock", DatabaseAddress.parse(URL), "password", "DATABASE_URL")
ORDERS = replace(STOCK, name="orders", secret="other", url_env="")
QUOTER = AgentSpec("quoter", "", source="quoter.py", tier=2, postgres=(STOCK,))


def party(who, *caps, **more):
    return Permissions(who, frozenset(map(CapRight.parse, caps)), **more)


def test_owner_and_parties_with_the_permission_may_use_the_database():
    assert why_refused(QUOTER, "stock", []) == ""
    assert why_refused(QUOTER, "stock", [party("ann", "postgres:stock")] * 2) == ""


@pytest.mark.parametrize("position", range(3))
def test_every_party_needs_the_permission(position):
    parties = [party("ann", "postgres:stock")] * 2
    parties.insert(position, party("bob", *Capability, "journal:*", "postgres:orders"))

    assert why_refused(QUOTER, "stock", parties) == (
        "bob may not use postgres:stock, which quoter connects to"
    )


def test_refusal_names_the_command_that_gives_the_permission():
    why = why_refused(QUOTER, "stock", [party("bob", hint="akshi-node trust add bob")])

    assert why.endswith("; akshi-node trust add bob --cap postgres:stock")


def test_party_that_is_no_longer_trusted_is_refused():
    gone = party("bob", "postgres:stock", gone="is not trusted")

    assert why_refused(QUOTER, "stock", [gone]) == "bob is not trusted"
    assert why_refused(QUOTER, "stock", [replace(gone, hint="add")]) == "bob is not trusted; add"


def test_even_the_owner_cannot_use_a_database_that_the_agent_lost():
    assert "no longer" in why_refused(replace(QUOTER, postgres=(ORDERS,)), "stock", [])


@pytest.mark.parametrize("capability", Capability)
def test_permission_allows_no_host_call(capability):
    assert refusal([party("ann", "postgres:stock")], Use(capability, "stock", is_any=True))


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://quoter@other.example/shop",
        "postgresql://quoter@db.example:5433/shop",
        "postgresql://admin@db.example/shop",
        "postgresql://quoter@db.example/payroll",
    ],
)
def test_password_is_bound_to_its_server_role_and_database(url):
    assert replace(STOCK, address=DatabaseAddress.parse(url)).secret_place != STOCK.secret_place


def test_stored_password_keeps_its_place_in_the_vault():
    assert STOCK.secret_place == "https://postgres.invalid/stock/810297fd1c04dc930118c312cbc59703"


def test_secret_names_are_valid_and_distinct_even_for_long_agent_names():
    names = {secret_name("a" * length, "b" * 32) for length in range(1, 65)}

    assert len(names) == 64
    assert all(map(NAME_PATTERN.fullmatch, names))
    assert f"postgres.{'a' * 22}.{'b' * 32}" in names


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("name", "Stock"),
        ("name", "*"),
        ("secret", "a b"),
        *(("url_env", name) for name in ("A B", "PATH", "PYTHONPATH", "LD_PRELOAD", "AKSHI_HOME")),
        ("url_env", "https_proxy"),
        ("url_env", "URL=hunter2"),
        ("url_env", "postgresql://me:hunter2@host/db"),
    ],
)
def test_invalid_setting_is_refused_by_its_key(key, value):
    with pytest.raises(MalformedInput) as caught:
        replace(STOCK, **{key: value})

    assert caught.value.key == key
    assert "hunter2" not in str(caught.value)


def numbered(count):
    return tuple(replace(ORDERS, name=f"d{n}", secret=f"s{n}") for n in range(count))


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"tier": 1}, "tier = 2"),
        ({"tier": 1, "postgres": (), "url_env": ("DATABASE_URL",)}, "tier = 2"),
        ({"workspace": "/repo", "protocol": "acp", "command": ("x",)}, "coding agent"),
        ({"postgres": (STOCK, replace(ORDERS, name="stock"))}, "database stock appears twice"),
        ({"postgres": (STOCK, replace(ORDERS, secret="password"))}, "secret password appears"),
        ({"postgres": (STOCK, replace(ORDERS, url_env="DATABASE_URL"))}, "variable DATABASE_URL"),
        ({"environment": (("DATABASE_URL", "x"),)}, "also set"),
        ({"environment": (("OTHER", "x"),), "url_env": ("OTHER",)}, "also set"),
        ({"url_env": ("PATH",)}, "reserved"),
        ({"postgres": numbered(DATABASES_MAX + 1)}, "more than"),
        ({"url_env": tuple(f"V{n}" for n in range(DATABASES_MAX + 1))}, "more than"),
    ],
)
def test_agent_with_unusable_databases_is_refused(changes, words):
    with pytest.raises(MalformedInput, match=words):
        replace(QUOTER, **changes)


def test_agent_may_have_many_databases_beside_other_variables():
    spec = replace(QUOTER, postgres=numbered(DATABASES_MAX), environment=(("TZ", "UTC"),))

    assert len(spec.postgres_caps) == DATABASES_MAX


def test_only_an_agent_with_a_database_gets_a_new_fingerprint():
    assert b"postgres" in fingerprint(QUOTER)
    assert b"postgres" not in fingerprint(replace(QUOTER, postgres=()))
    assert b"url_env" not in fingerprint(replace(QUOTER, postgres=()))


def test_password_does_not_follow_the_url_to_another_server_behind_a_proxy():
    def place(options):
        return replace(STOCK, address=replace(STOCK.address, options=options)).secret_place

    assert place("-c jit=off") == STOCK.secret_place
    assert len({place("endpoint=a"), place("endpoint=b"), STOCK.secret_place}) == 3


def test_value_may_be_other_than_ascii_only_if_databases_alone_get_it():
    database = SecretBinding.parse("password", STOCK.secret_place)
    other = SecretBinding.parse("password", "https://api.example")

    check_value("password", PASSWORD, [database])
    check_value("password", "é" * 2_048, [database])
    refused = [(PASSWORD, [database, other]), (PASSWORD, [])]
    refused += [(value, [database]) for value in ("a\0b", "a\nb", "a\ud800", "é" * 2_049)]
    for value, bindings in refused:
        with pytest.raises(MalformedInput):
            check_value("password", value, bindings)


@pytest.mark.parametrize(
    "spell", [str, quote, json.dumps, partial(json.dumps, ensure_ascii=False)], ids=range(4)
)
def test_password_that_is_not_ascii_is_redacted(spell):
    search = Search([Watch.over("password", *texts_of(PASSWORD, [PLAIN]))])
    assert Redactor(search).text(spell(PASSWORD)).strip('"') == "[redacted]"


def test_part_of_a_password_that_ends_inside_a_character_is_redacted():
    search = Search([Watch.over("password", PASSWORD.encode())])
    assert Redactor(search, with_parts=True).text(f"{PASSWORD[:-1]}ä!") == "[redacted]!"


def test_password_that_starts_inside_a_character_is_redacted():
    password = "§harbor-Zx41-harbor"  # in UTF-16, it starts with the second UTF-8 byte of "§"
    search = Search([Watch.over("password", password.encode())])
    assert Redactor(search).text("\0".join(password) + "\0!") == "[redacted]!"


def test_value_may_be_short_only_if_databases_alone_get_it():
    database = SecretBinding.parse("password", STOCK.secret_place)
    other = SecretBinding.parse("password", "https://postgres.invalid.example/stock")

    check_value("password", "x", [database])
    for value, bindings in (("", [database]), ("shop", [database, other]), ("shop", [])):
        with pytest.raises(MalformedInput):
            check_value("password", value, bindings)
    assert (is_scanned_for("x" * 15), is_scanned_for("x" * 16)) == (False, True)
