"""Only a database's password may be short, and a short one is never scanned for."""

import pytest

from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import DATABASE_PLACES, PLAIN
from tests.akshi_mesh.features.secrets.world import VALUE, World, new_home

PLACE = f"{DATABASE_PLACES}stock/0123"


@pytest.fixture
def world(tmp_path):
    world = World(new_home(tmp_path))
    world.set("password", "shop", endpoint=PLACE, agent="quoter", format=PLAIN)
    return world


def test_short_password_survives_a_restart_and_is_for_its_agent_only(world):
    broker = World(world.home).broker

    assert [found.value for found in broker.injections("quoter", Url.parse(PLACE), "GET")] == [
        "shop"
    ]
    assert broker.injections("other", Url.parse(PLACE), "GET") == ()


async def test_short_password_is_never_scanned_for(world):
    assert world.known.cleaned("Workshop") == "Workshop"
    await world.service.prepare("password", "work")
    world.service.rotate("password", "work")
    assert world.known.cleaned("Workshop") == "Workshop"
    world.service.remove("password")
    assert world.known.cleaned("Workshop") == "Workshop"


def test_long_password_is_still_redacted_after_a_short_one_replaces_it(world):
    world.service.rotate("password", VALUE)
    world.service.rotate("password", "shop")

    assert VALUE not in world.known.cleaned(f"the password was {VALUE}")


@pytest.mark.parametrize("others", [[], [PLACE]])
def test_short_value_is_refused_if_any_other_endpoint_gets_it(world, others):
    options = dict.fromkeys(("header", "format", "agent", "key"))
    with pytest.raises(MalformedInput, match="16 to 4096"):
        world.service.set("token", "shop", endpoints=[*others, "a.example"], methods=(), **options)


def test_other_secret_cannot_be_rotated_to_a_short_value(world):
    world.set()
    with pytest.raises(MalformedInput, match="16 to 4096"):
        world.service.rotate("token", "shop")


def test_empty_password_is_refused(world):
    with pytest.raises(MalformedInput):
        world.service.rotate("password", "")


def test_password_that_is_not_ascii_is_redacted_after_a_restart(world):
    password = "Größe-茶-Zx41-harbor-mB9"
    world.service.rotate("password", password)
    assert World(world.home).known.cleaned(f"was {password}") == "was [redacted]"
