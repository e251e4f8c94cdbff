"""README.md lists every attack test file, and only files that exist."""

import re
from pathlib import Path

TESTS = Path(__file__).parents[1]
INDEX = TESTS / "attacks" / "README.md"
NAMED = {TESTS / file for file in re.findall(r"`([\w/]+\.py)`", INDEX.read_text())}


def test_every_file_in_attack_index_exists() -> None:
    assert sorted(file for file in NAMED if not file.exists()) == []


def test_every_attack_test_file_is_in_index() -> None:
    files = set((TESTS / "attacks").glob("test_*.py")) - {Path(__file__)}
    assert sorted(files - NAMED) == []
