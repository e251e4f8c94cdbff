"""Keys follow docs/spec/queries.md, and a query's parsers give a value or their own error."""

import base64
import json
import random
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from fractions import Fraction
from itertools import pairwise

from sync.errors import JournalError
from sync.records.conditions import OPERATORS, Query
from sync.records.order import order_key, text_key
from tests.vectors.load import vectors


def assert_same_order(values, exact):
    for first, second in pairwise(sorted(values, key=exact)):
        assert order_key(first) <= order_key(second), (first, second)
        assert (order_key(first) == order_key(second)) == (exact(first) == exact(second))


def test_vectors_have_their_keys_in_ascending_order():
    groups = vectors("order")["groups"]
    for group in groups:
        assert {order_key(value).hex() for value in group["values"]} == {group["key"]}
    assert all(first["key"] < second["key"] for first, second in pairwise(groups))


def test_numbers_sort_as_fractions_do():
    draw = random.Random(1)
    values = []
    for _ in range(500):
        digits = "".join(draw.choices("0019", k=draw.choice([1, 2, 3, 40])))
        text = f"{draw.choice(['', '-'])}{draw.randrange(3)}.{digits}E{draw.randint(-2, 2):+}"
        values += [text, float(text), int(Fraction(text) * 10**20)]
    assert_same_order(values, lambda value: Fraction(str(value)))


def test_instants_sort_as_datetimes_do():
    draw = random.Random(2)
    values = []
    for _ in range(500):
        zone = timezone(timedelta(minutes=draw.randint(-1_439, 1_439)))
        later = timedelta(hours=draw.randrange(72), microseconds=draw.choice([0, 1, 500_000]))
        values.append((datetime(2024, 2, 28, tzinfo=zone) + later).isoformat())
    assert_same_order(values, datetime.fromisoformat)


def test_times_as_databases_write_them_sort_by_their_instant():
    zones = ("+00", " UTC", " +0000", " +0000 UTC", "Z[UTC]", "+00:00[Europe/London][u-ca=iso8601]")
    others = ("2027-03-01 04:00:00-05", "2027-03-01 09:09:21+00:09:21", "2027-03-01 14:30+05:30")
    for text in (*(f"2027-03-01 09:00:00{zone}" for zone in zones), *others):
        assert order_key(text) == order_key("2027-03-01T09:00Z"), text
    for zone in "[Europe/Paris]", " CET", "+01 UTC", "+1", "+01:":
        text = f"2027-03-01 09:00:00{zone}"
        assert order_key(text) == text_key(text)


def test_letters_of_their_own_are_not_folded_in_either_normal_form():
    assert text_key("И\u0306") == text_key("й") != text_key("и")
    assert text_key("Ї") != text_key("\u0456")
    assert text_key("Þórður") == text_key("thordur")


def test_any_condition_or_cursor_is_accepted_or_refused():
    draw = random.Random(3)
    query = Query.of("notes")
    parts = [*OPERATORS, query.digest, "a", "03", "", "\ud800", None, 1, 1e999, [], [1], {"a": []}]
    accepted = 0
    for _ in range(2_000):
        items = draw.choices(parts, k=draw.choice([0, 3, 3, 3, 4]))
        with suppress(JournalError):
            Query.of("notes", [items]).matches({"a": draw.choice([None, 1, "a", [1], {}])})
            accepted += 1
        cursor = base64.urlsafe_b64encode(json.dumps([query.digest, *items]).encode()).decode()
        with suppress(JournalError):
            query.parse_cursor(cursor[: draw.choice([None, None, 9])] + draw.choice(["", "", "é"]))
    assert accepted


def test_impossible_dates_and_times_sort_as_text():
    times = (f"2030-01-01T{time}" for time in ("24:00", "23:60", "23:59:60"))
    for text in ("2030-02-30", "0000-01-01", "2030-13-01T10:00", "2030-W01-1", *times):
        assert order_key(text) == text_key(text)
