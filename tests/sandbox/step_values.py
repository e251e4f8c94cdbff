"""Values for a step to return, and an oracle for its copies. This also runs inside agents."""

import collections
import enum
import ipaddress
import math
import random
import uuid
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from typing import NamedTuple
from zoneinfo import ZoneInfo


class Status(enum.StrEnum):
    PAID = "paid"
    OPEN = "open"


class Right(enum.IntFlag):
    READ = 1
    WRITE = 2


class Pair(NamedTuple):
    left: object
    right: object = 0


@dataclass
class Taxed:
    cents: int
    note: object = None
    net: int = field(init=False, default=0)

    def __post_init__(self):
        self.net = self.cents
        self.cents = self.cents * 119 // 100


@dataclass
class Express(Taxed):
    hours: int = 24


@dataclass(frozen=True, slots=True)
class Key:
    name: object


@dataclass
class Box[T]:
    item: T


class Opaque:
    pass


def _moment(chance):
    zones = [None, UTC, ZoneInfo("Europe/Berlin"), timezone(timedelta(hours=5.5), "IST")]
    # The clocks go back on this night, so `fold` decides the offset.
    return datetime(2026, 10, 25, 2, 30, 0, chance.randrange(10**6)).replace(
        tzinfo=chance.choice(zones), fold=chance.randrange(2)
    )


def _leaf(chance):
    return chance.choice(
        [
            *(None, True, False, 0, 1, 1.0, -0.0, math.inf, chance.random(), 1j - 2),
            *(chance.getrandbits(70), -chance.getrandbits(2_100), Fraction(1, 3), range(1, 9, 2)),
            *("", "19.90", "types", "builtins:list", 'é"\\\0\U0001f600', "half \ud83d"),
            *(Decimal("19.90"), Decimal("-0E+3"), Decimal("Infinity"), chance.randbytes(5)),
            *(Status.PAID, Right.READ, Right.READ | Right.WRITE, Right(0)),
            *(date(2027, 1, 5), time(9, tzinfo=UTC), _moment(chance), _moment(chance)),
            *(timedelta(-1, 2, 3), uuid.UUID(int=chance.getrandbits(128)), PurePosixPath("a/b")),
            *(ipaddress.ip_address("10.0.0.1"), ipaddress.ip_network("fd00::/8")),
        ]
    )


def _hashable(chance):
    leaf = _leaf(chance)
    return chance.choice([leaf, leaf, (leaf, 1), Key(leaf), Pair(leaf), frozenset([leaf])])


def _value(chance, depth):
    if chance.random() < 0.004:
        return Opaque()
    if depth == 0 or chance.random() < 0.2:
        return chance.choice([_hashable(chance)] * 9 + [bytearray(b"\xff"), math.nan])
    items = [_value(chance, depth - 1) for _ in range(chance.randrange(4))]
    makers = [
        lambda: items,
        lambda: [0, *items],  # looks like a tagged value
        lambda: tuple(items),
        lambda: collections.deque(items, 7),
        lambda: {_hashable(chance) for _ in items},
        lambda: {_hashable(chance): item for item in items},
        lambda: dict(zip(("types", "data", "a"), items, strict=False)),
        lambda: Pair(items, depth),
        lambda: Taxed(1_000, items),
        lambda: Express(1_000, items, hours=2),
        lambda: Box[list](items),
    ]
    return chance.choice(makers)()


def generate(seed):
    return _value(random.Random(seed), 3)


def spelled(value):
    """Return text that differs if two values differ in any type, order, digit or time zone."""
    if isinstance(value, Opaque):
        return "Opaque"
    if is_dataclass(value):
        parts = [f"{own.name}={spelled(getattr(value, own.name))}" for own in fields(value)]
    elif isinstance(value, dict):
        parts = [f"{spelled(key)}: {spelled(item)}" for key, item in value.items()]
    elif isinstance(value, set | frozenset):
        parts = sorted(map(spelled, value))
    elif isinstance(value, list | tuple | collections.deque):
        parts = [*map(spelled, value), repr(getattr(value, "maxlen", ""))]
    else:
        parts = [ascii(value)]
    return f"{type(value).__name__}({', '.join(parts)})"


def check(seeds):
    """Return the seeds whose step gave a wrong value, and the number of refused values."""
    import akshi

    wrong = []
    refused = 0
    for seed in seeds:
        expected = spelled(generate(seed))
        try:
            is_right = spelled(akshi.step(generate, seed=seed)) == expected
        except akshi.StepFailed as failed:
            refused += 1
            is_right = "Opaque" in expected and "stored: result" in failed.text
        if not is_right:
            wrong.append(seed)
    return [wrong, refused]


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


def exploding():
    value = []
    for _ in range(40):
        value = [value, value]
    return value
