"""Which names denote a time zone, and what is suggested for those that do not."""

import time
from datetime import UTC

import pytest

from sandbox.errors import MalformedInput
from sandbox.rules.time_zone import describe_date, describe_time, zone_named, zone_of_place


def test_local_and_utc_need_no_zone_database():
    assert zone_named(" Local ") is None
    assert zone_named("utc") is zone_named("Etc/UTC") is UTC


@pytest.mark.parametrize("name", ["America/New_York", "america/new york"])
def test_zone_is_found_in_any_letter_case(name):
    assert str(zone_named(name)) == "America/New_York"


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("Tokyo", 'did you mean "Asia/Tokyo"'),
        ("Europe/Berlim", 'did you mean "Europe/Berlin"'),
        ("Parus", 'did you mean "Europe/Paris"'),
        ("Olso", 'did you mean "Europe/Oslo"'),
        ("CEST", 'use "local"'),
        ("GMT+2", 'use "local"'),
        pytest.param("a" * 60 + "/Oslo", 'use "local"', id="only the start is compared"),
        ("../zone", 'use "local"'),
    ],
)
def test_unknown_zone_is_refused_with_advice(name, advice):
    with pytest.raises(MalformedInput, match=advice):
        zone_named(name)


@pytest.mark.parametrize(
    ("place", "name"),
    [("new york", "America/New_York"), ("europe/berlin", "Europe/Berlin"), ("utc", "UTC")],
)
def test_place_names_its_zone(place, name):
    assert zone_of_place(place) == name


@pytest.mark.parametrize("place", ["CET", "GMT+2", "Etc/GMT+2", "local"])
def test_abbreviation_or_offset_is_not_a_place(place):
    with pytest.raises(MalformedInput):
        zone_of_place(place)


@pytest.mark.parametrize("describe", [describe_date, describe_time])
def test_machines_zone_name_is_used_only_for_local(describe):
    assert "Owner/Home" in describe(0, "local", local_name="Owner/Home")
    assert "Owner/Home" not in describe(0, "UTC", local_name="Owner/Home")


def test_time_is_described_in_the_given_zone():
    at_ms = 1_800_000_000_000
    assert describe_time(at_ms, "Asia/Tokyo") == "Friday 15 January 2027, 17:00, Asia/Tokyo"
    assert describe_date(at_ms, "UTC").startswith("Today is Friday, 2027-01-15.")


@pytest.mark.parametrize("describe", [describe_date, describe_time])
def test_local_zone_without_a_name_is_described_by_its_abbreviation(describe):
    assert f" {time.localtime(0).tm_zone}" in describe(0, "local")
