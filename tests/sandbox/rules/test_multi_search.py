"""The library and the fallback both find exactly what a naive search finds."""

import random
import sys

import pytest

from sandbox.rules.multi_search import matcher


@pytest.mark.parametrize("hides_library", [False, True])
def test_finds_every_match_at_every_alignment(monkeypatch, hides_library):
    if hides_library:
        monkeypatch.setitem(sys.modules, "ahocorasick_rs", None)
    dice = random.Random(1)
    for _ in range(300):
        alphabet = dice.choice([b"a", b"a\0", bytes(range(256))])
        text = bytes(dice.choices(alphabet, k=100))
        patterns = sorted({text[dice.randrange(80) :][: dice.randint(1, 45)] for _ in range(6)})
        data = text[dice.randrange(20) : dice.randrange(101)]
        expected = [
            (number, start, start + len(pattern))
            for number, pattern in enumerate(patterns)
            for start in range(len(data))
            if data.startswith(pattern, start)
        ]
        expected.sort(key=lambda match: (match[2], match[1]))
        assert matcher(patterns)(data) == expected
