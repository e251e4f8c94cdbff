"""Charges are parsed strictly: an invalid amount is rejected, never guessed."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.spend import AskPrice, Charge, check_payment_id, read_charge
from sandbox.errors import MalformedInput
from sandbox.rules.budget import MICRO_MAX, Cost, Money
from tests.sandbox.fakes import arrived

GOOD = {"amount_micros": 500_000, "currency": "EUR", "rail": "ledger", "payee": "shop"}
ID = "9f" * 16
COST = Cost(Money.parse("0.50EUR"), "ledger", "shop")


def test_read_charge_parses_required_and_optional_fields() -> None:
    assert read_charge(arrived(json.dumps(GOOD))) == Charge(COST, "", None)
    assert read_charge(arrived(json.dumps({**GOOD, "memo": "map", "challenge": ID}))) == (
        Charge(COST, "map", ID)
    )
    assert AskPrice.read(arrived(json.dumps(GOOD))).cost == COST


@pytest.mark.parametrize("key", GOOD)
def test_read_charge_requires_each_mandatory_key(key: str) -> None:
    with pytest.raises(MalformedInput):
        read_charge(
            arrived(json.dumps({name: value for name, value in GOOD.items() if name != key}))
        )


@pytest.mark.parametrize(
    "changed",
    [
        *({"amount_micros": value} for value in (0, -1, True, 1.0, 1e6, "1", None, MICRO_MAX + 1)),
        *({"currency": value} for value in ("eur", "E", "", "EURO1", 5, None)),
        *({"rail": value} for value in ("", "Led ger", 1, "inference", "a" * 65)),
        *({"payee": value} for value in ("", "a" * 2049, "a\nb", "\u202e", 1)),
        *({"memo": value} for value in ("a" * 257, 1, None)),
        *({"challenge": value} for value in ("", ID.upper(), ID + "0", 1, None)),
        {"amount": 1},
        {"refund": True},
    ],
)
def test_charge_refuses_invalid_values(changed: dict[str, object]) -> None:
    with pytest.raises(MalformedInput):
        read_charge(arrived(json.dumps({**GOOD, **changed})))


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "NaN",
        json.dumps(GOOD).replace("500000", "NaN"),
        json.dumps(GOOD).replace("500000", "Infinity"),
        json.dumps(GOOD).replace("500000", "5e5"),
        json.dumps(GOOD).replace("500000", "-500000"),
        json.dumps(GOOD).replace("500000", "9" * 40),
        json.dumps(GOOD).replace('"rail"', '"amount_micros": 1, "rail"'),
    ],
)
def test_charge_refuses_invalid_json(text: str) -> None:
    with pytest.raises(MalformedInput):
        read_charge(arrived(text))


@given(st.text(max_size=80))
def test_read_charge_rejects_arbitrary_text(text: str) -> None:
    with pytest.raises(MalformedInput):
        read_charge(arrived(text))


def test_check_payment_id_accepts_only_32_hex_digits() -> None:
    assert check_payment_id(ID) == ID
    for wrong in ("", ID[1:], "g" * 32, None, 7):
        with pytest.raises(MalformedInput):
            check_payment_id(wrong)


def test_error_repeats_only_the_start_of_an_unknown_key() -> None:
    with pytest.raises(MalformedInput, match=r"'a{40}'"):
        read_charge(GOOD | {"a" * 1_000: 1})
