"""Find many byte strings in one pass, with the Aho-Corasick algorithm.

`matcher` uses `ahocorasick-rs` where it is installed. That library has no wheels for Python 3.15,
so `_Automaton` finds the same matches in pure Python.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

# Takes the data, and returns (pattern number, start, end) for each match, ordered by end.
Matcher = Callable[[bytes], list[tuple[int, int, int]]]

_SUFFIX_BYTES: Final = 32  # only this much of a pattern is in the table, which bounds its size


def matcher(patterns: Sequence[bytes]) -> Matcher:
    """Return a function that finds all matches of non-empty `patterns`, even overlapping ones."""
    try:
        from ahocorasick_rs import BytesAhoCorasick
    except ModuleNotFoundError:
        return _Automaton(patterns).matches
    return partial(BytesAhoCorasick(patterns).find_matches_as_indexes, overlapping=True)


class _Automaton:
    """A pure-Python Aho-Corasick matcher, which does one table lookup per byte of input.

    The patterns are secrets, so the search time must not reveal partial matches. `bytes.find` or a
    prefilter would be faster, but takes longer on a partly correct guess, which would let an agent
    recover a secret by timing its calls.
    """

    def __init__(self, patterns: Sequence[bytes]) -> None:
        self._patterns = patterns
        # Bytes that occur in no pattern share the table's last column.
        used = {byte: column for column, byte in enumerate(set().union(*patterns))}
        self._columns = bytes(used.get(byte, len(used)) for byte in range(256))
        trie: list[dict[int, int]] = [{}]
        self._ending: list[tuple[int, ...]] = [()]  # the patterns that end in each state
        for number in sorted(range(len(patterns)), key=lambda number: -len(patterns[number])):
            state = 0
            for column in patterns[number][-_SUFFIX_BYTES:].translate(self._columns):
                if column not in trie[state]:
                    trie[state][column] = len(trie)
                    trie.append({})
                    self._ending.append(())
                state = trie[state][column]
            self._ending[state] += (number,)

        # Breadth first, each state inherits from the state of its longest proper suffix.
        self._table = [(0,) * (len(used) + 1)] * len(trie)
        queue = deque([(0, 0)])
        while queue:
            state, suffix = queue.popleft()
            row = list(self._table[suffix])
            for column, child in trie[state].items():
                queue.append((child, row[column]))
                row[column] = child
            self._table[state] = tuple(row)
            self._ending[state] += self._ending[suffix]

    def matches(self, data: bytes) -> list[tuple[int, int, int]]:
        table = self._table
        ending = self._ending
        found = []
        state = 0
        for end, column in enumerate(data.translate(self._columns), start=1):
            state = table[state][column]
            if ending[state]:
                for number in ending[state]:
                    pattern = self._patterns[number]
                    if data.endswith(pattern, 0, end):
                        found.append((number, end - len(pattern), end))
        return found
