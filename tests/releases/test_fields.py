"""Public dataclasses and named tuples keep their fields, the order of those, and their defaults.

Even a field that is appended with a default breaks programs, because it changes the results of
`astuple` and `asdict`, and the length of a named tuple.
"""

import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from tests.releases.nodes import FIXTURES, RELEASES

pytestmark = pytest.mark.slow("processes")

EXCUSED = FIXTURES / "superseded_fields.txt"


def classes_of(text):
    """Map each place in the output of fields.py to its classes, as defaults by field name."""
    classes = defaultdict(list)
    for line in text.splitlines():
        place, _, fields = line.partition(": ")
        parts = (field.partition("=") for field in fields.split("; ") if field)
        classes[place].append({name: default or None for name, _, default in parts})
    return classes


def changes(then, now):
    """Describe how the fields of one class have changed.

    Each description names the earlier state, so an excuse for one release cannot hide a change to
    what a later release has.
    """
    found = [f"lacked {name}" for name in now if name not in then]
    found += [f"had {name}" for name in then if name not in now]
    kept = [name for name in then if name in now]
    if kept != list(now)[: len(kept)]:
        found.append(f"had the order {' '.join(then)}")
    # A new default for a required field only turns a failure into a success.
    changed = (name for name in kept if then[name] not in (None, now[name]))
    return found + [f"had {name}={then[name]}" for name in changed]


def differences(recorded, today):
    """Compare two outputs of fields.py."""
    present = classes_of(today)
    found = set()
    for place, classes in classes_of(recorded).items():
        for then in classes:
            # A place has several classes if its type is a union. The closest is the same class.
            candidates = [changes(then, now) for now in present[place]]
            closest = min(candidates, key=len, default=["had fields"])
            found |= {f"{place} {change}" for change in closest}
    return found


def excused():
    """Return the listed differences. A line that says `lacked` may name several fields."""
    found = set()
    for line in EXCUSED.read_text().splitlines():
        place, lacked, names = line.partition(" lacked ")
        if line and not line.startswith("#"):
            found |= {place + lacked + name for name in names.split()} if lacked else {line}
    return found


@pytest.fixture(scope="module")
def found():
    """The differences between today's classes and those of each release."""
    folders = [FIXTURES / release for release in RELEASES]
    command = [sys.executable, "-I", Path(__file__).with_name("fields.py"), *folders]
    today = subprocess.check_output(command, text=True)
    return {
        folder.name: differences((folder / "fields.txt").read_text(), today) for folder in folders
    }


@pytest.mark.parametrize("release", RELEASES)
def test_public_classes_keep_their_fields(found, release):
    """To fix a failure, use a property or a new class for the new data. Never edit fields.txt."""
    assert sorted(found[release] - excused()) == []


def test_each_listed_difference_still_exists(found):
    assert sorted(excused().difference(*found.values())) == []


@pytest.mark.parametrize(
    ("today", "expected"),
    [
        ("m:A: x; y=1", set()),
        ("m:A: x; y=1\nm:B: z", set()),
        ("m:A: x=0; y=1", set()),
        ("m:A: x; y=1; z=None", {"m:A lacked z"}),
        ("m:A: x", {"m:A had y"}),
        ("m:A: y=1; x", {"m:A had the order x y"}),
        ("m:A: x; z; y=1", {"m:A lacked z", "m:A had the order x y"}),
        ("m:A tuple: x; y=1", {"m:A had fields"}),
        ("m:A: x; y=2", {"m:A had y=1"}),
        ("m:A: x; y", {"m:A had y=1"}),
        ("m:B: x; y=1", {"m:A had fields"}),
    ],
)
def test_comparison_finds_each_kind_of_change(today, expected):
    assert differences("m:A: x; y=1", today) == expected
