"""HTTP 402: read a server's payment challenge, and write the header that proves the payment.

Three schemes are read into the same type, with limits. A server can claim anything, so an amount
only counts as money if its unit is known here, and an unreadable challenge is ignored. Sources:
L402 (lightninglabs/L402 protocol-specification, BOLT 11), x402 (specification v1 and v2),
draft-httpauth-payment-01.
"""

import base64
import binascii
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, Final, Protocol

from akshi_mesh.http.coins import TEST, find_coin
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.rules.budget import PAYEE_CHARS_MAX, Money, check_rail

PAYMENT_REQUIRED = 402
OPAQUE_CHARS_MAX = 8_192  # fits a macaroon with its caveats, or an x402 requirement
ECHO_CHARS_MAX = 49_152  # x402's resource and extensions; in base64 they fill the header limit
PROOF_CHARS_MAX = 32_768  # a payment rail's proof, which need not repeat the echoed fields
OFFERS_MAX = 16  # payment options that are read

L402: Final = "l402"
X402: Final = "x402"
X402_2: Final = "x402-2"
PAYMENT: Final = "payment"

_START = re.compile(r"(?:^|,)\s*(L402|LSAT|Payment)\s+", re.IGNORECASE)
_PARAMETER = re.compile(r'[\s,]*([A-Za-z_]+)=("(?:[^"\\]|\\.)*"|[^\s,"]+)')
_INVOICE = re.compile(r"ln(?:bcrt|bc|tbs|tb)([1-9][0-9]{0,11})([munp]?)1[02-9ac-hj-np-z]{60,}")
_MACAROON = re.compile(r"[A-Za-z0-9+/=_-]+")
_PREIMAGE = re.compile(r"[0-9a-f]{64}")
_TOKEN = re.compile(r"[!-~]+")  # a header value: printable ASCII without a space
# Millionths of a satoshi in one unit of the invoice: 1 bitcoin has 10**8 satoshi.
_MICRO_SAT = {"": 10**14, "m": 10**11, "u": 10**8, "n": 10**5, "p": 10**2}
_ECHOED: Final = ("resource", "extensions")  # fields that an x402 v2 payload echoes back
_AMOUNTS: Final = frozenset({"maxAmountRequired", "amount"})  # the field names in x402 v1 and v2
_TERMS: Final = ("asset", "currency", "network", "payTo", "recipient", "scheme", *_AMOUNTS)
_SPELLED: Final = {name.casefold(): name for name in _TERMS}
# Millionths of the currency in one base unit of a Payment challenge.
_BASE_UNITS = {"usd": 10_000, "eur": 10_000, "gbp": 10_000, "chf": 10_000, "jpy": 10**6, "usdc": 1}


@dataclass(frozen=True, slots=True)
class Challenge:
    """One payment option from a server's HTTP 402 (Payment Required) response.

    Attributes:
        scheme: The protocol, which determines the format of the proof of payment: "l402", "x402",
            "x402-2", or "payment" for the HTTP `Payment` authentication scheme.
        rail: The payment method: "l402", "x402", or the method that a `Payment` challenge names.
        opaque: Data from the server that must be sent back with the proof. Agents never see it.
            For x402, its first line is the offer as JSON, and an optional second line has the
            `resource` and `extensions` fields.
    """

    scheme: str
    rail: str
    amount: Money
    payee: str
    opaque: str

    def __post_init__(self) -> None:
        if not self.payee or len(self.payee) > PAYEE_CHARS_MAX or not self.payee.isprintable():
            raise MalformedInput("the payee is missing, too long or not printable")
        if (
            len(self.terms) > OPAQUE_CHARS_MAX
            or len(self.opaque) > OPAQUE_CHARS_MAX + ECHO_CHARS_MAX
        ):
            raise MalformedInput(f"the payment challenge exceeds {OPAQUE_CHARS_MAX} characters")
        if self.amount.micro == 0:
            raise MalformedInput("the payment amount is zero")
        check_rail(self.rail)

    @property
    def terms(self) -> str:
        """The offer's payment terms, without the x402 `resource` and `extensions` fields."""
        return self.opaque.partition("\n")[0]

    @property
    def echoed(self) -> dict[str, Any]:
        """The x402 `resource` and `extensions` fields that the server sent, if any."""
        return _object(json.loads(self.opaque.partition("\n")[2] or "{}"))

    @property
    def network(self) -> str:
        """The name of the blockchain to pay on, or an empty string unless the protocol is x402."""
        offer = json.loads(self.terms) if self.scheme in {X402, X402_2} else {}
        coin = find_coin(offer.get("asset"), offer.get("network"))
        return coin.network if coin else ""


# Parses one payment request of a response into its options. Raises MalformedInput.
_ParseOffer = Callable[[], list[Challenge]]


class PaymentsPort(Protocol):
    """The wallet operations that the HTTP client needs."""

    def may_pay(self, agent: str) -> bool:
        """Return whether `agent` has a budget. Without one, HTTP payment requests are ignored."""

    def challenged(self, agent: str, origin: str, challenge: Challenge) -> str:
        """Store a payment request from the server `origin` (scheme://host:port); return its ID."""

    def proof(self, agent: str, payment: str, origin: str) -> tuple[str, str]:
        """Return the (name, value) of the HTTP header that proves that `payment` was made.

        Raises:
            PortRefused: The payment has no proof, or was not made by `agent` to `origin`.
        """


def read_all(status: int, headers: Iterable[tuple[str, str]], body: bytes) -> list[Challenge]:
    """Return the supported payment options in an HTTP 402 response. Never raises.

    A response can request payment in several protocols. Only the first request that can be parsed
    is used. Its options keep the server's order, except that those on test blockchains come last.
    """
    if status != PAYMENT_REQUIRED:
        return []
    for offer in _offers(headers, body):
        with suppress(MalformedInput):
            return sorted(offer(), key=lambda option: option.amount.currency.startswith(TEST))
    return []


def _offers(headers: Iterable[tuple[str, str]], body: bytes) -> Iterator[_ParseOffer]:
    yield from islice(_offers_in_headers(headers), OFFERS_MAX)
    yield partial(_x402, X402, body[: guest_json.PARTS_BYTES_MAX].decode("utf-8", "replace"))


def _offers_in_headers(headers: Iterable[tuple[str, str]]) -> Iterator[_ParseOffer]:
    for name, value in headers:
        if name.lower() == "payment-required":
            yield partial(_x402, X402_2, _decoded(value))
        if name.lower() == "www-authenticate" and len(value) <= 2 * OPAQUE_CHARS_MAX:
            for start in _START.finditer(value):
                yield partial(_authenticate, start[1].lower(), _parameters(value, start.end()))


def _authenticate(scheme: str, given: Mapping[str, str]) -> list[Challenge]:
    return [_payment(given) if scheme == PAYMENT else _l402(scheme, given)]


def _parameters(value: str, at: int) -> dict[str, str]:
    """Parse the `name=value` pairs of a WWW-Authenticate header, starting at offset `at`.

    A name that appears twice is omitted.
    """
    found: dict[str, str] = {}
    twice: set[str] = set()
    while (match := _PARAMETER.match(value, at)) is not None:
        name = match[1].lower()
        text = match[2]
        if name in found:
            twice.add(name)
        found[name] = re.sub(r"\\(.)", r"\1", text[1:-1]) if text.startswith('"') else text
        at = match.end()
    return {name: text for name, text in found.items() if name not in twice}


def _l402(scheme: str, given: Mapping[str, str]) -> Challenge:
    macaroon = given.get("macaroon") or given.get("token") or ""
    invoice = given.get("invoice", "").lower()
    match = _INVOICE.fullmatch(invoice)
    if match is None or not _MACAROON.fullmatch(macaroon):
        raise MalformedInput(
            "the L402 payment challenge has no macaroon, or no invoice with an amount"
        )
    is_test = invoice.startswith(("lntb", "lnbcrt"))
    amount = Money(int(match[1]) * _MICRO_SAT[match[2]], f"{TEST}SAT" if is_test else "SAT")
    return Challenge(L402, L402, amount, invoice, f"{scheme.upper()} {macaroon}")


def _x402(scheme: str, text: str) -> list[Challenge]:
    table = _object(guest_json.read(text))
    offers = table.get("accepts")
    found = []
    echoed = {name: table[name] for name in _ECHOED if table.get(name) and scheme == X402_2}
    echo = f"\n{guest_json.write(echoed)}" if echoed else ""
    for offer in offers[:OFFERS_MAX] if isinstance(offers, list) else []:
        with suppress(MalformedInput):
            coin = find_coin(_terms(offer).get("asset"), offer.get("network") or "")
            amounts = offer.keys() & _AMOUNTS
            if offer.get("scheme") == "exact" and coin is not None and len(amounts) == 1:
                amount = coin.amount(_base_units(offer[amounts.pop()]))
                payee, opaque = str(offer.get("payTo", "")), guest_json.write(offer) + echo
                found.append(Challenge(scheme, X402, amount, payee, opaque))
    if not found:
        raise MalformedInput("no x402 payment offer uses the 'exact' scheme with a known currency")
    return found


def _payment(given: Mapping[str, str]) -> Challenge:
    names = ("id", "realm", "method", "intent", "request")
    if any(name not in given for name in names) or given["intent"] != "charge":
        raise MalformedInput("the Payment challenge is incomplete or is not a charge")
    request = _terms(guest_json.read(_decoded(given["request"])))
    currency = str(request.get("currency", "")).lower()
    units = _base_units(request.get("amount"))
    details = request.get("methodDetails")
    chain = details.get("chainId") if isinstance(details, dict) else None
    if coin := find_coin(currency, None if chain is None else f"eip155:{chain}"):
        amount = coin.amount(units)
    elif currency in _BASE_UNITS:
        amount = Money(units * _BASE_UNITS[currency], currency.upper())
    else:
        raise MalformedInput("the payment challenge's currency is not supported")
    kept = {name: given[name] for name in (*names, "expires", "opaque") if name in given}
    payee = str(request.get("recipient", given["realm"]))
    return Challenge(PAYMENT, given["method"], amount, payee, guest_json.write(kept))


def _base_units(digits: object) -> int:
    if not isinstance(digits, str) or not re.fullmatch(r"[0-9]{1,28}", digits):
        raise MalformedInput("the amount must be a string of at most 28 digits")
    return int(digits)


def _object(value: object) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise MalformedInput("expected an object in the payment challenge")
    return value


def _terms(value: object) -> dict[str, Any]:
    """Return the payment terms, rejecting keys that differ from a known key only in case.

    Many JSON parsers ignore case, so `PAYTO` could override the `payTo` that the user approved.
    """
    table = _object(value)
    if any(_SPELLED.get(key.casefold(), key) != key for key in table):
        raise MalformedInput("a field name in the payment challenge has nonstandard capitalization")
    return table


def _decoded(text: str) -> str:
    """Decode base64 of either alphabet, with or without padding; return "" if it is invalid."""
    plain = text[: ECHO_CHARS_MAX * 4 // 3].rstrip("=").replace("-", "+").replace("_", "/")
    try:
        return base64.b64decode(plain + "=" * (-len(plain) % 4), validate=True).decode()
    except binascii.Error, ValueError:
        return ""


def _echoing(challenge: Challenge, proof: str) -> str:
    """Copy the server's `resource` and `extensions` fields into an x402 payment proof if missing.

    The proof stays valid, because its signature does not cover those fields.
    """
    try:
        payload = _object(guest_json.read(_decoded(proof)))
    except MalformedInput:
        return proof
    missing = {name: value for name, value in challenge.echoed.items() if not payload.get(name)}
    if not missing:
        return proof
    return base64.b64encode(guest_json.write(payload | missing).encode()).decode()


def proof_header(challenge: Challenge, proof: str) -> tuple[str, str]:
    """Return the (name, value) of the header that presents `proof` for `challenge`.

    Raises:
        MalformedInput: the proof is invalid for this scheme.
    """
    if len(proof) > PROOF_CHARS_MAX:
        raise MalformedInput("the payment proof is too long")
    match challenge.scheme:
        case "l402":
            if not _PREIMAGE.fullmatch(proof):
                raise MalformedInput(
                    "the L402 payment proof (preimage) must be 64 hexadecimal digits"
                )
            return "Authorization", f"{challenge.opaque}:{proof}"
        case "x402" | "x402-2":
            if not _TOKEN.fullmatch(proof):
                raise MalformedInput("the payment payload must be base64")
            is_new = challenge.scheme == X402_2
            return ("PAYMENT-SIGNATURE" if is_new else "X-PAYMENT"), _echoing(challenge, proof)
        case _:
            try:
                payload = _object(guest_json.read(proof))
            except MalformedInput:
                payload = {"proof": proof}
            shown = {"challenge": json.loads(challenge.opaque), "payload": payload}
            data = base64.urlsafe_b64encode(guest_json.write(shown).encode())
            return "Authorization", f"Payment {data.decode().rstrip('=')}"
