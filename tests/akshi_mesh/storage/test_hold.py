"""The marker of a node that is on hold."""

import random

import pytest

from akshi_mesh.storage.hold import (
    EVERYTHING,
    UNREADABLE,
    AccessHold,
    AccessKind,
    lift_hold,
    place_hold,
    read_hold,
)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "node.hold"


def test_marker_lasts_until_it_is_lifted(path):
    place_hold(path, [], "nothing was lost")
    assert read_hold(path) is None
    place_hold(path, [AccessKind.MONEY], "it was repaired")
    assert read_hold(path) == AccessHold(frozenset({AccessKind.MONEY}), "it was repaired")
    lift_hold(path)
    assert read_hold(path) is None


def test_second_hold_only_widens_the_first(path):
    place_hold(path, [AccessKind.MONEY], "first")
    place_hold(path, [AccessKind.PEERS], "second")
    place_hold(path, [AccessKind.MONEY], "third")
    place_hold(path, [AccessKind.MONEY], "third")
    kinds = frozenset({AccessKind.MONEY, AccessKind.PEERS})
    assert read_hold(path) == AccessHold(kinds, "first, and then second, and then third")


def test_marker_stays_readable_after_many_holds_and_names_the_first(path):
    for number in range(100):
        place_hold(path, [AccessKind.MONEY], f"it was restored as it was on day {number}")
    assert read_hold(path).kinds == {AccessKind.MONEY}
    assert read_hold(path).why.startswith("it was restored as it was on day 0,")


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\xff",
        b"[" * 4_000,
        b"null",
        b'{"format": 2, "kinds": ["money"], "why": ""}',
        b'{"format": 1, "kinds": [], "why": ""}',
        b'{"format": 1, "kinds": ["money", "other"], "why": ""}',
        b'{"format": 1, "kinds": [[]], "why": ""}',
    ],
    ids=range(8),
)
def test_unreadable_marker_holds_everything(path, content):
    path.write_bytes(content)
    assert read_hold(path) is UNREADABLE
    place_hold(path, [AccessKind.MONEY], "it was repaired")
    assert read_hold(path) == AccessHold(EVERYTHING, "it was repaired")


def test_folder_or_dangling_link_holds_everything(path):
    path.symlink_to("nowhere")
    assert read_hold(path) is UNREADABLE
    path.unlink()
    path.mkdir()
    assert read_hold(path) is UNREADABLE


def test_no_damaged_byte_lifts_any_part_of_a_hold(path):
    place_hold(path, EVERYTHING, "it was restored")
    whole = path.read_bytes()
    draw = random.Random(1)
    for _ in range(300):
        at = draw.randrange(len(whole))
        path.write_bytes(whole[:at] + draw.randbytes(1) + draw.choice([b"", whole[at + 1 :]]))
        assert read_hold(path).kinds == EVERYTHING
