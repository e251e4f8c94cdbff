"""Parsing of untrusted HTTP 402 payment challenges in three schemes, and their proof headers."""

import base64
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.http.challenge import OPAQUE_CHARS_MAX, Challenge, proof_header, read_all
from sandbox.errors import MalformedInput
from sandbox.rules.budget import MICRO_MAX, Money

INVOICE = "lnbc2500u1" + "q" * 80
L402 = f'L402 macaroon="AGIAJEem", invoice="{INVOICE}"'
OFFER = {
    "scheme": "exact",
    "network": "base",
    "maxAmountRequired": "10000",
    "payTo": "0x742d35Cc6634C0532925a3b844Bc9e7595f0bEb0",
    "asset": "0x833589fCD6eDb6E08f4c7C32D4f71b54bdA02913",
}
REQUEST = {"amount": "150", "currency": "usd", "recipient": "acct_7"}


def read(status, headers, body):
    """Return the best payment option of a response, or None."""
    return next(iter(read_all(status, headers, body)), None)


def b64(value: object) -> str:
    return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")


def asked(value: str) -> Challenge | None:
    return read(402, [("WWW-Authenticate", value)], b"")


def x402(**changed: object) -> bytes:
    return json.dumps({"x402Version": 1, "accepts": [{**OFFER, **changed}]}).encode()


def payment(request: object = REQUEST, *, intent: str = "charge", method: str = "card") -> str:
    given = {"realm": "shop", "method": method, "intent": intent, "request": b64(request)}
    return 'Payment id="i1", ' + ", ".join(f'{name}="{value}"' for name, value in given.items())


def test_l402_challenge_gives_amount_in_satoshis() -> None:
    challenge = asked(L402)
    assert challenge == Challenge(
        "l402", "l402", Money.parse("250000SAT"), INVOICE, "L402 AGIAJEem"
    )
    assert proof_header(challenge, "ab" * 32) == ("Authorization", f"L402 AGIAJEem:{'ab' * 32}")


@pytest.mark.parametrize(
    ("prefix", "satoshi"),
    [
        *(("lnbc1", None), ("lnbc20m1", "2000000"), ("lnbcrt10n1", "1"), ("lntb10p1", "0.001")),
        *(("lnbc1p1", "0.0001"), ("lnbc01u1", None), ("lnbc21", "200000000")),
        ("lnbc999999999m1", None),
    ],
)
def test_l402_amount_comes_from_invoice(prefix: str, satoshi: str | None) -> None:
    challenge = asked(L402.replace("lnbc2500u1", prefix))
    currency = "TESTSAT" if challenge and challenge.payee[:5] in ("lnbcr", "lntb1") else "SAT"
    assert (challenge and challenge.amount) == (satoshi and Money.parse(f"{satoshi}{currency}"))


def test_x402_needs_a_known_currency() -> None:
    challenge = read(402, [], x402())
    assert challenge is not None
    assert (challenge.rail, challenge.amount) == ("x402", Money.parse("0.01USDC"))
    assert json.loads(challenge.opaque) == OFFER
    assert proof_header(challenge, "eyJ9") == ("X-PAYMENT", "eyJ9")
    assert read(402, [], x402(asset="0xdead", extra={"name": "USD Coin"})) is None
    assert read(402, [], x402(scheme="upto")) is None
    assert read(402, [], x402(payTo="")) is None
    for digits in (10000, "-1", "1e3", "0", "", "9" * 17, "9" * 16, None, True):
        assert read(402, [], x402(maxAmountRequired=digits)) is None


def test_x402_version_2_header_is_parsed() -> None:
    offer = {**OFFER, "amount": "3000000"}
    del offer["maxAmountRequired"]
    challenge = read(402, [("PAYMENT-REQUIRED", b64({"x402Version": 2, "accepts": [offer]}))], b"")
    assert challenge is not None
    assert challenge.amount == Money.parse("3USDC")
    assert proof_header(challenge, "eyJ9")[0] == "PAYMENT-SIGNATURE"


@pytest.mark.parametrize("other", ["amount", "Amount", "PAYTO", "payto", "Asset", "\u017fcheme"])
def test_ambiguous_x402_offer_is_rejected(other: str) -> None:
    """The rail receives the raw offer, while the user and the budget see the parsed values."""
    assert read(402, [], x402(**{other: "3000000"})) is None
    assert read(402, [], x402(resource="/map")) is not None


def test_payment_scheme_challenge_selects_rail_and_builds_proof() -> None:
    challenge = asked(payment())
    assert challenge is not None
    assert (challenge.rail, challenge.amount, challenge.payee) == (
        "card",
        Money.parse("1.50USD"),
        "acct_7",
    )
    name, value = proof_header(challenge, '{"receipt": "r1"}')
    shown = json.loads(base64.urlsafe_b64decode(value.removeprefix("Payment ") + "=="))
    assert name == "Authorization"
    assert shown["challenge"]["id"] == "i1"
    assert shown["payload"] == {"receipt": "r1"}
    other = proof_header(challenge, "r2")[1]
    assert b'{"proof":"r2"}' in base64.urlsafe_b64decode(other.removeprefix("Payment ") + "==")


def test_unusable_payment_scheme_challenge_is_ignored() -> None:
    assert asked(payment(intent="session")) is None
    assert asked(payment(method="No Rail")) is None
    assert asked(payment({**REQUEST, "currency": "zwl"})) is None
    assert asked(payment({**REQUEST, "amount": "-150"})) is None
    assert asked(payment([1])) is None
    assert asked(payment({**REQUEST, "Amount": "999999"})) is None
    assert asked(payment({"amount": "150", "currency": "usd", "Recipient": "acct_8"})) is None
    assert asked(payment().replace('realm="shop", ', "")) is None
    assert asked(payment().replace(b64(REQUEST), "!!")) is None
    usdc = asked(payment({**REQUEST, "currency": str(OFFER["asset"])}))
    assert usdc is not None
    assert usdc.amount == Money(150, "USDC")


def test_first_payable_challenge_is_used() -> None:
    challenge = asked(f'Basic realm="a", L402 macaroon="x", invoice="bad", {payment()}')
    assert challenge is not None
    assert challenge.rail == "card"
    assert read(402, [("WWW-Authenticate", "Negotiate")], x402()) is not None


def test_challenge_with_duplicate_or_overlong_fields_is_ignored() -> None:
    assert asked(f'{L402}, macaroon="other"') is None
    assert asked(L402.replace("AGIAJEem", "A" * (OPAQUE_CHARS_MAX + 1))) is None
    assert asked(L402 + " " * (2 * OPAQUE_CHARS_MAX)) is None
    assert asked(", ".join(["L402 a=b"] * 17 + [L402])) is None


def test_challenge_requires_status_402() -> None:
    assert read(200, [("WWW-Authenticate", L402)], x402()) is None
    assert read(401, [("WWW-Authenticate", L402)], b"") is None


@pytest.mark.parametrize("proof", ["", "ab", "AB" * 32, "ab" * 32 + "\r\nX: y", "a" * 40_000])
def test_payment_proof_cannot_inject_header(proof: str) -> None:
    lightning, coin = asked(L402), read(402, [], x402())
    assert lightning is not None
    assert coin is not None
    with pytest.raises(MalformedInput):
        proof_header(lightning, proof)
    if not proof.isprintable() or len(proof) > 32_768 or not proof:
        with pytest.raises(MalformedInput):
            proof_header(coin, proof)


@given(
    st.lists(st.tuples(st.sampled_from(["www-authenticate", "payment-required"]), st.text())),
    st.binary(max_size=200),
)
def test_arbitrary_response_gives_no_challenge_or_bounded_amount(
    headers: list[tuple[str, str]], body: bytes
) -> None:
    challenge = read(402, headers, body)
    assert challenge is None or 0 < challenge.amount.micro <= MICRO_MAX


@given(st.from_regex(r'(L402|Payment) [a-z]{1,8}="[ -~]{0,20}", (invoice|macaroon)=[!-~]{0,20}'))
def test_arbitrary_header_gives_no_challenge_or_bounded_one(value: str) -> None:
    challenge = asked(value)
    assert challenge is None or len(challenge.opaque) <= OPAQUE_CHARS_MAX


SEPOLIA = {"network": "eip155:84532", "asset": "0x036CbD53842c5426634e7929541eC2318f3dCF7e"}
ARBITRUM = {"network": "eip155:42161", "asset": "0xaf88d065e77c8cC2239327C5EDb3A432268e5831"}


def required(*offers: dict, **others: object) -> list[Challenge]:
    value = b64({"accepts": [OFFER | offer for offer in offers], **others})
    return read_all(402, [("PAYMENT-REQUIRED", value)], b"")


def test_testnet_offer_sorts_last_and_uses_test_currency() -> None:
    found = [
        (challenge.network, str(challenge.amount)) for challenge in required(SEPOLIA, ARBITRUM)
    ]
    assert found == [("arbitrum", "0.01USDC"), ("base-sepolia", "0.01TESTUSDC")]
    assert asked(L402.replace("lnbc", "lntb")).amount.currency == "TESTSAT"


def test_token_on_wrong_network_is_ignored() -> None:
    assert not required(SEPOLIA | {"network": "base"}, {"network": "eip155:84532"})


def test_x402_proof_echoes_resource_and_extensions() -> None:
    echoed = {"resource": {"url": "https://a.example"}, "extensions": {"bazaar": "x" * 30_000}}
    (challenge,) = required(ARBITRUM, **echoed)
    assert json.loads(challenge.terms) == OFFER | ARBITRUM
    _, value = proof_header(challenge, b64({"payload": "signed"}))
    assert json.loads(base64.b64decode(value)) == {"payload": "signed", **echoed}
