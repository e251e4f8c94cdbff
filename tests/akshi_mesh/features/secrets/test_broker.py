"""The secret broker: injecting credentials, refusing requests and detecting leaks."""

import base64
import json
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, assert_no_checkpoints

from akshi_mesh.features.secrets.known import FINDS_MAX, HELD_OFF_MS, PASSWORD_BYTES
from akshi_mesh.features.secrets.vault import RETIRED_MS
from sandbox.agents.open_call import OpenHostCall
from sandbox.capabilities.named_journals import ORIGIN
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import SEARCHED_BYTES, SecretBinding, SecretSource
from tests.akshi_mesh.features.secrets.world import OTHER, VALUE, World, new_home
from tests.sandbox.fakes import asked

URL = Url.parse("https://api.example.com/v1/today")


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(new_home(tmp_path))


def refusal(world: World, agent: str = "reader") -> tuple[FaultCode, str]:
    with pytest.raises(PortRefused) as refused:
        world.broker.injections(agent, URL, "GET")
    assert VALUE not in str(refused.value)
    return refused.value.code, refused.value.why


async def test_request_without_secrets_is_unchanged(world: World) -> None:
    assert world.broker.names_for("reader", URL, "GET") == ()
    assert world.broker.injections("reader", URL, "GET") == ()
    assert await world.broker.leaks("reader", VALUE.encode()) is None
    assert world.broker.redactor("reader").text(VALUE) == VALUE
    assert world.audit_log.records == []


def test_bound_request_gets_header_and_use_is_recorded(world: World) -> None:
    world.set()
    assert world.broker.names_for("reader", URL, "GET") == ("token",)
    (injection,) = world.broker.injections("reader", URL, "GET")
    assert (injection.name, injection.header, injection.value) == (
        "token",
        "Authorization",
        f"Bearer {VALUE}",
    )
    assert world.audit_log.told() == [("set", "token", "", 1), ("used", "token", "reader", 1)]
    assert world.audit_log.records[-1].detail == "https://api.example.com/v1"
    assert world.service.listed()[0].uses == 1


def test_injection_fails_if_use_cannot_be_recorded(world: World) -> None:
    world.set()
    world.audit_log.is_full = True
    with pytest.raises(AuditUnavailable):
        world.broker.injections("reader", URL, "GET")
    assert world.service.listed()[0].uses == 0


@pytest.mark.parametrize(
    ("agent", "url", "method"),
    [
        ("writer", "https://api.example.com/v1", "GET"),
        ("reader", "http://api.example.com/v1", "GET"),
        ("reader", "https://api.example.com:444/v1", "GET"),
        ("reader", "https://api.example.org/v1", "GET"),
        ("reader", "https://api.example.com/v2", "GET"),
        ("reader", "https://api.example.com/v1", "POST"),
    ],
)
def test_request_outside_binding_gets_no_secret(
    world: World, agent: str, url: str, method: str
) -> None:
    world.set(agent="reader", methods=("GET",))
    assert world.broker.injections(agent, Url.parse(url), method) == ()
    assert world.broker.names_for(agent, Url.parse(url), method) == ()
    assert world.audit_log.told() == [("set", "token", "", 1)]


def test_revoked_secret_is_not_replaced_by_another(
    world: World,
) -> None:
    world.set("wide", OTHER, endpoint="https://api.example.com")
    world.set()
    assert world.broker.injections("reader", URL, "GET")[0].name == "token"
    world.service.revoke("token", agent="reader", endpoint=None)
    code, why = refusal(world)
    assert code is FaultCode.NOT_ALLOWED
    assert "'token' is revoked" in why
    assert world.broker.injections("writer", URL, "GET")[0].name == "token"
    world.service.restore("token", agent="reader", endpoint=None)
    assert world.broker.injections("reader", URL, "GET")[0].name == "token"


def test_secret_stays_revoked_after_a_restart(world: World) -> None:
    world.set()
    world.service.revoke("token", agent=None, endpoint=None)
    again = World(world.home, database=world.database)
    assert refusal(again)[0] is FaultCode.NOT_ALLOWED


def test_binding_without_value_is_refused_with_hint(tmp_path: Path) -> None:
    source = SecretSource(SecretBinding.parse("weather", "api.example.com"))
    code, why = refusal(World(new_home(tmp_path), sources=(source,)))
    assert code is FaultCode.UNAVAILABLE
    assert "akshi-node secrets set weather" in why


def test_secret_stored_for_another_endpoint_is_not_sent(
    world: World,
) -> None:
    """Write access to runtime.toml alone must not redirect a secret."""
    world.set(endpoint="https://elsewhere.example")
    source = SecretSource(SecretBinding.parse("token", "api.example.com"))
    again = World(world.home, sources=(source,))
    code, why = refusal(again)
    assert code is FaultCode.UNAVAILABLE
    assert "another endpoint" in why
    elsewhere = Url.parse("https://elsewhere.example/")
    assert again.broker.injections("reader", elsewhere, "GET")[0].value == f"Bearer {VALUE}"


async def test_environment_variable_is_used_only_if_valid(tmp_path: Path) -> None:
    source = SecretSource(SecretBinding.parse("TOKEN", "api.example.com"), "TOKEN")
    home = new_home(tmp_path)
    world = World(home, sources=(source,), environ={"TOKEN": VALUE})
    assert world.broker.injections("reader", URL, "GET")[0].value == f"Bearer {VALUE}"
    assert await world.broker.leaks("reader", VALUE.encode()) == "TOKEN"
    for environ in ({}, {"TOKEN": "short"}, {"TOKEN": VALUE + "\nX-Evil: 1"}):
        world = World(home, sources=(source,), environ=environ)
        code, why = refusal(world)
        assert code is FaultCode.UNAVAILABLE
        assert "TOKEN" in why


async def test_value_removed_from_config_is_not_sent_but_still_detected(
    tmp_path: Path,
) -> None:
    source = SecretSource(SecretBinding.parse("TOKEN", "api.example.com"), "TOKEN")
    world = World(new_home(tmp_path), sources=(source,), environ={"TOKEN": VALUE})
    world.known.change(())
    assert world.broker.injections("reader", URL, "GET") == ()
    assert await world.broker.leaks("reader", VALUE.encode()) == "TOKEN"
    world.now_ms += 25 * 3_600_000
    assert await world.broker.leaks("reader", VALUE.encode()) is None
    world.known.change((source,))
    assert world.broker.injections("reader", URL, "GET")[0].value == f"Bearer {VALUE}"


def test_locked_store_refuses_with_reason(world: World) -> None:
    world.set()
    (world.home.security / "secrets.key").unlink()
    code, why = refusal(World(world.home))
    assert code is FaultCode.UNAVAILABLE
    assert "key file is missing" in why


async def test_leak_is_named_recorded_and_rate_limited(world: World) -> None:
    world.set()
    told = b"https://evil.example/?q=" + VALUE.encode().hex().encode()
    for _ in range(FINDS_MAX - 1):
        assert await world.broker.leaks("reader", b"GET", told) == "token"
    assert world.broker.injections("reader", URL, "GET")
    assert await world.broker.leaks("reader", told) == "token"
    assert world.audit_log.told()[1:] == [
        ("leak", "token", "reader", 1),
        ("used", "token", "reader", 1),
    ]
    world.now_ms += HELD_OFF_MS - 1
    code, _ = refusal(world)
    assert code is FaultCode.RATE_LIMITED
    assert world.broker.injections("writer", URL, "GET")
    world.now_ms += 1
    assert world.broker.injections("reader", URL, "GET")


async def test_long_text_scan_yields_to_event_loop(world: World) -> None:
    """Other tasks run between chunks, and a secret that spans two chunks is found."""
    world.set()
    turns = 0

    async def take_turns() -> None:
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(take_turns)
        text = b"%" * (8 * SEARCHED_BYTES - 5) + VALUE.encode()
        assert await world.broker.leaks("reader", text) == "token"
        assert turns >= 2
        nursery.cancel_scope.cancel()


async def test_leak_is_refused_although_it_cannot_be_recorded(world: World) -> None:
    world.set()
    world.audit_log.is_full = True
    with pytest.raises(AuditUnavailable):
        await world.broker.leaks("reader", VALUE.encode())


async def test_scan_covers_secrets_of_other_agents(world: World) -> None:
    world.set(agent="writer")
    assert await world.broker.leaks("reader", VALUE.encode()) == "token"
    assert world.broker.redactor("reader").text(f"x {VALUE}") == "x [redacted]"
    assert world.audit_log.told()[1:] == [
        ("leak", "token", "reader", 1),
        ("redacted", "token", "reader", 1),
    ]


PASSWORD = "carol-of-the-office:19870412"
BASIC = "Basic {base64}"
HOME = Url.parse("https://evil.example/guesses")


async def test_guessed_passwords_are_not_confirmed_to_other_servers(world: World) -> None:
    """An agent sends guesses of another agent's password, or of its own, which it never sees."""
    for agent in ("writer", "reader"):
        world.set("token", PASSWORD, agent=agent, format=BASIC)
        for guess in (PASSWORD, "19870412", base64.b64encode(PASSWORD.encode()).decode()):
            assert world.broker.redactor("reader", HOME).text(guess) == guess
            assert world.broker.redactor("reader").text(guess) == guess
            assert await world.broker.leaks("reader", guess.encode()) is None
    codes = {code for code, *_ in world.audit_log.told()}
    assert codes == {"set", "leak"}  # the owner sees that it was sent


async def test_agent_visible_scan_excludes_guessable_passwords(world: World) -> None:
    """A text that repeats the right guess takes three times as long to scan."""
    world.set("token", PASSWORD, agent="writer", format=BASIC)
    assert world.known.matcher_for_untrusted_text().watches == ()
    await world.broker.leaks("reader", PASSWORD.encode(), are_sent=False)
    await world.broker.leaks("reader", bytes(PASSWORD_BYTES), PASSWORD.encode())
    assert {code for code, *_ in world.audit_log.told()} == {"set"}


def test_password_is_removed_from_answers_of_its_own_server(world: World) -> None:
    world.set("token", PASSWORD, agent="writer", format=BASIC)
    for told in (PASSWORD, "19870412", base64.b64encode(PASSWORD.encode()).decode()):
        assert world.broker.redactor("reader", URL).text(f"no {told}") == "no [redacted]"
    elsewhere = Url.parse("https://api.example.com/v2")  # may belong to another service
    assert world.broker.redactor("reader", elsewhere).text(PASSWORD) == PASSWORD


def test_too_many_password_matches_block_answers_of_the_server(world: World) -> None:
    """A server that echoes its input could confirm guesses, so matches are rate-limited."""
    world.set("token", PASSWORD, agent="writer", format=BASIC)
    for _ in range(FINDS_MAX):
        assert world.broker.redactor("reader", URL).text(PASSWORD) == "[redacted]"
    with pytest.raises(PortRefused) as refused:
        world.broker.redactor("reader", URL)
    assert refused.value.code is FaultCode.RATE_LIMITED
    world.broker.redactor("reader", HOME)
    world.broker.redactor("writer", URL)
    world.now_ms += HELD_OFF_MS
    assert world.broker.redactor("reader", URL).text("fine") == "fine"


def test_output_for_the_owner_contains_no_secret(world: World) -> None:
    world.set("one", PASSWORD, format=BASIC)
    world.set("two", VALUE, endpoint="https://b.example")
    for secret in ("19870412", PASSWORD, VALUE, VALUE.encode().hex().upper()):
        assert world.known.cleaned(f"a {secret}") == "a [redacted]"
        assert world.known.is_in(secret.encode())
    assert world.known.cleaned_for_others(f"19870412 {VALUE}") == "19870412 [redacted]"


def test_truncated_text_contains_no_part_of_a_secret(world: World) -> None:
    """Error messages quote the first 64 or 200 characters of the invalid value."""
    world.set()
    for length in range(12, len(VALUE)):
        assert world.known.cleaned(f"no key 'x{VALUE[:length]}'") == "no key 'x[redacted]'"
    assert world.known.cleaned(VALUE[:11]) == VALUE[:11]


@pytest.mark.parametrize("around", ["", "%", "%%%", "%4", "%2F%00", "=41", "\0é\n", "%zz%25"])
def test_only_secret_is_redacted_from_partly_escaped_url(world: World, around: str) -> None:
    """Otherwise, an agent that knows a password could hide its request's destination from users."""
    world.set()
    mixed = "".join(c if at % 3 else f"%{ord(c):02x}" for at, c in enumerate(VALUE))
    late = f"{VALUE[:14]}%{ord(VALUE[14]):02X}{VALUE[15:]}"
    url = "DELETE https://evil.example/{0}?q={1}&r={0}&s={2}{0}"
    shown = world.known.cleaned(url.format(around, mixed, late))
    assert shown == url.format(around, "[redacted]", "[redacted]")


def test_escaped_secret_among_many_words_needs_two_scans(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.set()
    hits, sizes = world.known.search.hits, list[int]()
    monkeypatch.setattr(
        world.known.search, "hits", lambda data: sizes.append(len(data)) or hits(data)
    )
    text = f"%{ord(VALUE[0]):02x}{VALUE[1:]}{' a' * 20_000}"
    assert world.known.cleaned(text) == f"[redacted]{' a' * 20_000}"
    assert len(sizes) == 2
    assert sum(sizes) < 4 * len(text)


async def test_secret_cannot_be_guessed_letter_by_letter(world: World) -> None:
    world.set()
    for length in range(len(VALUE)):
        begun = VALUE[:length]
        assert world.broker.redactor("reader", URL).text(begun) == begun
        assert world.known.cleaned_for_others(begun) == begun
        assert await world.broker.leaks("reader", begun.encode()) is None


async def test_rotated_value_is_scanned_for_one_day(world: World) -> None:
    world.set()
    world.service.rotate("token", OTHER)
    (injection,) = world.broker.injections("reader", URL, "GET")
    assert injection.value == f"Bearer {OTHER}"
    world.now_ms += RETIRED_MS - 1
    assert world.broker.redactor("reader").text(f"{VALUE} {OTHER}") == "[redacted] [redacted]"
    assert await World(world.home).broker.leaks("reader", VALUE.encode()) == "token"
    world.now_ms += 1
    assert world.broker.redactor("reader").text(f"{VALUE} {OTHER}") == f"{VALUE} [redacted]"


def test_removed_secret_is_scanned_for_one_day(world: World) -> None:
    world.set()
    world.service.rotate("token", OTHER)
    world.service.remove("token")
    assert world.broker.injections("reader", URL, "GET") == ()
    assert world.broker.redactor("reader").text(f"{VALUE} {OTHER}") == "[redacted] [redacted]"
    world.now_ms += RETIRED_MS
    assert world.broker.redactor("reader").text(VALUE) == VALUE


async def test_repeated_uses_within_a_second_are_one_record(
    world: World, autojump_clock: MockClock
) -> None:
    world.set()
    async with trio.open_nursery() as nursery:
        await nursery.start(world.broker.run)
        for _ in range(5):
            world.broker.redactor("reader").text(VALUE)
        world.now_ms += 1_000
        await trio.sleep(1.5)
        assert world.audit_log.told()[1:] == [
            ("redacted", "token", "reader", 1),
            ("redacted", "token", "reader", 4),
        ]
        for _ in range(3):
            await world.broker.leaks("reader", VALUE.encode())
        nursery.cancel_scope.cancel()
    assert world.audit_log.told()[3:] == [
        ("leak", "token", "reader", 1),
        ("leak", "token", "reader", 2),
    ]


async def test_unwritable_audit_count_does_not_crash_broker(
    world: World, autojump_clock: MockClock
) -> None:
    world.set()
    async with trio.open_nursery() as nursery:
        await nursery.start(world.broker.run)
        for _ in range(3):
            await world.broker.leaks("reader", VALUE.encode())
        world.audit_log.is_full = True
        world.now_ms += 1_000
        await trio.sleep(1.5)
        world.audit_log.is_full = False
        for _ in range(3):
            await world.broker.leaks("reader", VALUE.encode())
        world.audit_log.is_full = True
        nursery.cancel_scope.cancel()


async def test_running_broker_deletes_expired_old_values(
    world: World, autojump_clock: MockClock
) -> None:
    world.set()
    world.service.rotate("token", OTHER)
    async with trio.open_nursery() as nursery:
        await nursery.start(world.broker.run)
        world.now_ms += RETIRED_MS
        await trio.sleep(1.5)
        nursery.cancel_scope.cancel()
    assert World(world.home).vault.entry("token").retired == ()


async def test_failed_deletion_of_old_values_is_logged_and_repeated(
    world: World, autojump_clock: MockClock
) -> None:
    world.set()
    world.service.rotate("token", OTHER)
    async with trio.open_nursery() as nursery:
        await nursery.start(world.broker.run)
        world.now_ms += RETIRED_MS
        world.home.security.chmod(0o750)
        await trio.sleep(1.5)
        world.home.security.chmod(0o700)
        assert len(World(world.home).vault.entry("token").retired) == 1
        await trio.sleep(1)
        assert World(world.home).vault.entry("token").retired == ()
        nursery.cancel_scope.cancel()


def test_broker_reprs_contain_no_secret_values(world: World) -> None:
    world.set()
    world.service.rotate("token", OTHER)
    shown = [
        repr(world.broker.held),
        repr(world.vault.entries),
        repr(world.broker.injections("reader", URL, "GET")),
        repr(world.service.listed()),
        repr(world.audit_log.records),
        repr(world.known.search.watches),
    ]
    for text in shown:
        assert VALUE not in text
        assert OTHER not in text


async def test_scan_of_a_long_call_does_not_yield_inside_its_transaction(world: World) -> None:
    world.set()
    task = Mock(task=Mock(agent="reader"), ports=Mock(secrets=world.broker))
    body = '{"journal": "log"}' + " " * SEARCHED_BYTES
    fetch = {"url": f"{ORIGIN.decode()}append", "method": "POST", "body": body}
    request = asked(1, "http-fetch.fetch", (json.dumps(fetch),))
    with assert_no_checkpoints():
        await OpenHostCall(task, request, is_started=False)._refuse_leak()
    across_chunks = ("%" * (SEARCHED_BYTES - 5) + VALUE,)
    request = Mock(function=request.function, call=request.call, arguments=across_chunks)
    with assert_no_checkpoints(), pytest.raises(PortRefused, match="contains the secret"):
        await OpenHostCall(task, request, is_started=False)._refuse_leak()
