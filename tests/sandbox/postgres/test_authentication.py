"""Which requests for the password are answered, and SCRAM."""

import base64
import dataclasses
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.postgres import scram
from sandbox.postgres.authentication import PasswordExchange, ServerChannel
from sandbox.postgres.errors import DatabaseLoginFailed
from sandbox.postgres.scram import ScramExchange, prepare_password
from tests.sandbox.postgres.scripted import ADDRESS, PASSWORD, request, server_proof, split

OK, PLAIN, MD5 = request(0), request(3), request(5, b"salt")
SCRAM = request(10, b"SCRAM-SHA-256\0\0")
BOTH = request(10, b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0")
CHALLENGE = b"r=nonce+more,s=c2FsdA==,i=1"


def new_exchange(*, is_verified=True, binding=b"", requires_binding=False):
    address = dataclasses.replace(ADDRESS, requires_binding=requires_binding)
    return PasswordExchange(address, PASSWORD, ServerChannel(is_verified, binding), b"nonce")


def reply_to(exchange, body):
    [(kind, reply)] = split(exchange.respond(body))
    assert kind == b"p"
    return reply


def test_scram_matches_the_example_of_rfc_7677():
    exchange = ScramExchange(b"rOprNGfwEbeRWgbNEkqO", b"n,,", b"", b"user")
    nonce = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    assert exchange.first == b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO"
    final = exchange.answer(nonce + b",s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096", "pen\u00adcil")
    assert final == b"c=biws," + nonce + b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
    exchange.verify(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=,x=extension")


@pytest.mark.parametrize(
    ("password", "prepared"),
    [
        ("I\u00adX", "IX"),
        ("\u2168\u1680a", "IX a"),
        ("\u0627\u00a0\u0628", "\u0627 \u0628"),
        ("\u00ad", None),
        ("\u0007\u00a0", None),
        ("\u0627\u00a01", None),
        ("1\u00a0\u0627", None),
        ("\u0627a\u00a0\u0628", None),
    ],
    ids=ascii,
)
def test_saslprep_normalizes_or_leaves_the_password_alone(password, prepared):
    assert prepare_password(password) == (prepared or password)


@pytest.mark.parametrize(
    ("offer", "binding", "mechanism", "header", "bound"),
    [
        (SCRAM, b"", b"SCRAM-SHA-256", b"n,,", b""),
        (BOTH, b"", b"SCRAM-SHA-256", b"n,,", b""),
        (SCRAM, b"hash", b"SCRAM-SHA-256", b"y,,", b""),
        (BOTH, b"hash", b"SCRAM-SHA-256-PLUS", b"p=tls-server-end-point,,", b"hash"),
    ],
)
def test_scram_binds_the_channel_if_both_sides_can(offer, binding, mechanism, header, bound):
    exchange = new_exchange(is_verified=False, binding=binding, requires_binding=bool(bound))
    first = header + b"n=,r=nonce"
    assert reply_to(exchange, offer) == mechanism + b"\0" + len(first).to_bytes(4) + first
    final = reply_to(exchange, request(11, CHALLENGE))
    assert final.startswith(b"c=%s," % base64.b64encode(header + bound))
    assert exchange.respond(request(12, server_proof(first, CHALLENGE, final))) == b""
    assert not exchange.is_done
    assert exchange.respond(OK) == b""
    assert exchange.is_done
    assert exchange.was_asked


@pytest.mark.parametrize(
    "requests",
    [
        (SCRAM, OK),
        (SCRAM, PLAIN),
        (SCRAM, request(12)),
        (SCRAM, request(11, CHALLENGE), OK),
        (SCRAM, request(11, CHALLENGE), MD5),
        (SCRAM, request(11, CHALLENGE), request(11, CHALLENGE)),
        (SCRAM, request(11, CHALLENGE), request(12)),
        (SCRAM, request(11, CHALLENGE), request(12, b"v=" + base64.b64encode(bytes(32)))),
        (MD5, PLAIN),
        (request(11, CHALLENGE),),
        (request(7),),
        (request(10, b"OAUTHBEARER\0\0"),),
        (request(10, b"SCRAM-SHA-256-PLUS\0\0"),),
        (b"\0\0\0",),
    ],
)
def test_server_that_skips_a_step_or_changes_the_method_is_refused(requests):
    exchange = new_exchange()
    for body in requests[:-1]:
        exchange.respond(body)
    with pytest.raises(DatabaseLoginFailed):
        exchange.respond(requests[-1])
    assert not exchange.is_done


def test_empty_proof_does_not_match_before_the_challenge():
    with pytest.raises(DatabaseLoginFailed):
        ScramExchange(b"nonce", b"n,,", b"").verify(b"")


@pytest.mark.parametrize("body", [OK, PLAIN, MD5])
def test_weak_method_needs_a_verified_server(body):
    with pytest.raises(DatabaseLoginFailed, match="not verified"):
        new_exchange(is_verified=False, binding=b"hash").respond(body)


@pytest.mark.parametrize("body", [OK, PLAIN, MD5, SCRAM])
def test_required_binding_refuses_every_other_method(body):
    with pytest.raises(DatabaseLoginFailed, match="no channel binding"):
        new_exchange(binding=b"hash", requires_binding=True).respond(body)


@pytest.mark.parametrize(
    # From the server: 'md5' || md5(md5(password || user) || salt).
    ("body", "reply"),
    [(PLAIN, PASSWORD.encode()), (MD5, b"md5980e770d70d9a648dfe5f5e1951036d3")],
)
def test_verified_server_gets_the_password_that_it_asks_for(body, reply):
    exchange = new_exchange()
    assert reply_to(exchange, body) == reply + b"\0"
    assert not exchange.is_done
    exchange.respond(OK)
    assert exchange.is_done


def test_verified_server_may_ask_for_no_password():
    exchange = new_exchange()
    assert exchange.respond(OK) == b""
    assert exchange.is_done
    assert not exchange.was_asked


@pytest.mark.parametrize(
    "challenge",
    [
        b"r=other+more,s=c2FsdA==,i=1",
        b"r=nonce,s=c2FsdA==,i=1",
        b"r=nonce+more,s=c2F!sdA==,i=1",
        b"r=nonce+more,s=c2FsdA==,i=0",
        b"r=nonce+more,s=c2FsdA==,i=1000001",
        b"r=nonce+more,s=c2FsdA==,i=" + b"9" * 5_000,
        b"m=x," + CHALLENGE,
    ],
    ids=lambda challenge: challenge[:40],
)
def test_invalid_challenge_is_refused(challenge):
    with pytest.raises(DatabaseLoginFailed):
        ScramExchange(b"nonce", b"n,,", b"").answer(challenge, PASSWORD)


def test_iterations_may_reach_their_limit(monkeypatch):
    monkeypatch.setattr(scram, "ITERATIONS_MAX", 1)
    assert b",p=" in ScramExchange(b"nonce", b"n,,", b"").answer(CHALLENGE, PASSWORD)


REQUESTS = st.sampled_from([OK, PLAIN, MD5, SCRAM, BOTH, request(11, CHALLENGE)]) | st.builds(
    request, st.integers(0, 13), st.binary(max_size=12)
)


@given(st.booleans(), st.lists(REQUESTS, max_size=5))
def test_stranger_neither_learns_the_password_nor_finishes_the_login(starts_scram, requests):
    exchange = new_exchange(is_verified=False)
    with suppress(DatabaseLoginFailed):
        for body in [SCRAM, request(11, CHALLENGE), *requests] if starts_scram else requests:
            reply = exchange.respond(body)
            assert PASSWORD.encode() not in reply
            assert not reply[5:].startswith(b"md5")
    assert not exchange.is_done


@given(st.integers(0, len(CHALLENGE)), st.binary(max_size=3), st.text(max_size=8))
def test_any_challenge_and_password_give_a_proof_or_our_error(place, inserted, password):
    challenge = CHALLENGE[:place] + inserted + CHALLENGE[place:]
    with suppress(DatabaseLoginFailed):
        assert b",p=" in ScramExchange(b"nonce", b"n,,", b"").answer(challenge, password)
