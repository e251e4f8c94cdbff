"""Find regular expressions whose matching time can grow faster than their input.

A backtracking matcher tries every way to match before it fails. There are several ways if two loops
can match the same characters, either in sequence (`\\s*,?\\s*`, quadratic) or nested (`(a+)+`,
exponential).

The pattern becomes a Glushkov automaton, with one state per character class. It is infinitely
ambiguous if there are states p and q and a string that leads from p to p, from p to q and from q to
q: Weber and Seidl, "On the degree of ambiguity of finite automata", 1991.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import product
from re import _compiler, _parser  # type: ignore[attr-defined]
from typing import Any, Final, Literal, NamedTuple

Use = Literal["whole", "start", "anywhere"]

# Enough characters to distinguish our patterns' classes: ASCII, and a few from other scripts.
_ALPHABET: Final = [*map(chr, range(128)), "\x85", "\u00e9", "\u0663", "\u2028", "\u3000"]
_COPIES_MAX: Final = 2  # copies of a bounded repeat: enough to reveal two paths
_ANYWHERE: Final = 0  # the state of a search that has not begun to match


@dataclass(slots=True)
class _Part:
    """A subpattern: its entry states, its exit states, and whether it can match nothing."""

    first: list[int] = field(default_factory=list)
    last: list[int] = field(default_factory=list)
    is_optional: bool = True


class _Read(NamedTuple):
    """The characters on a transition. `is_double` means that there is more than one path."""

    characters: frozenset[str]
    is_double: bool


@cache
def _matching(op: Any, value: Any, flags: int) -> frozenset[str]:
    """Return the characters that one literal or character class matches."""
    state = _parser.State()
    state.flags = flags
    one = _compiler.compile(_parser.SubPattern(state, [(op, value)]), flags)
    return frozenset(filter(one.fullmatch, _ALPHABET))


class _Automaton:
    """The states of one pattern, each with the characters that lead into it."""

    def __init__(self, pattern: str, flags: int, use: Use) -> None:
        self._flags = flags
        self._is_search = use == "anywhere"
        self._reads: list[frozenset[str]] = [frozenset(_ALPHABET)]
        self._after: defaultdict[int, list[int]] = defaultdict(list)
        self.may_stop = True  # nothing is required after a match
        self._kept: set[int] = set()  # states that are left only on a character that they reject
        whole = self._sequence(_parser.parse(pattern, flags))
        # If the match may end anywhere, it ends in the first accepting state without backtracking.
        self.stops = set(whole.last) if use != "whole" and self.may_stop else set()
        self.first = set(whole.first) - self.stops
        if use == "anywhere":
            self._after[_ANYWHERE] += [_ANYWHERE, *whole.first]
            self.first.add(_ANYWHERE)
        if use != "whole" and self.may_stop and whole.is_optional:
            self.first = set()  # it always matches

    @cache  # noqa: B019 - lives as long as its test
    def steps(self, state: int) -> dict[int, _Read]:
        """Return the successors of `state`, with the characters on each transition."""
        found: dict[int, _Read] = {}
        for step, ways in Counter(self._after[state]).items():
            is_held = state in self._kept
            characters = self._reads[step]
            if is_held and step != state:
                characters -= self._reads[state]
            if characters and step not in self.stops:
                found[step] = _Read(characters, ways > 1 and not (is_held and step == state))
        return found

    def _sequence(self, items: Iterable[tuple[Any, Any]]) -> _Part:
        whole = _Part()
        for op, value in items:
            whole = self._joined(whole, self._part(op, value))
        return whole

    def _joined(self, one: _Part, two: _Part) -> _Part:
        for state in one.last:
            self._after[state] += two.first
        return _Part(
            one.first + (two.first if one.is_optional else []),
            two.last + (one.last if two.is_optional else []),
            one.is_optional and two.is_optional,
        )

    def _part(self, op: Any, value: Any) -> _Part:
        match str(op):
            case "LITERAL" | "NOT_LITERAL" | "ANY" | "IN":
                return self._character(op, value)
            case "SUBPATTERN":
                return self._sequence(value[3])
            case "BRANCH":
                ways = [self._sequence(way) for way in value[1]]
                return _Part(
                    [state for way in ways for state in way.first],
                    [state for way in ways for state in way.last],
                    any(way.is_optional for way in ways),
                )
            case "MAX_REPEAT" | "MIN_REPEAT":
                return self._repeated(*value)
            case "POSSESSIVE_REPEAT":
                part = self._repeated(*value)
                is_one_class = len(value[2]) == 1 and len(part.last) == 1
                assert is_one_class, "a possessive group is not modeled"
                self._kept.add(part.last[0])
                return part
            case "ASSERT" | "ASSERT_NOT":  # lookarounds only remove paths
                return _Part()
            case "AT" if "BEGINNING" in str(value) and self._is_search:
                return _Part(is_optional=False)  # a search passes there once, at the start
            case "AT":
                self.may_stop = False
                return _Part()
            case _:
                raise NotImplementedError(f"{op} cannot be judged; write it in another way")

    def _character(self, op: Any, value: Any) -> _Part:
        hashable = tuple(value) if isinstance(value, list) else value
        self._reads.append(_matching(op, hashable, self._flags))
        number = len(self._reads) - 1
        return _Part([number], [number], is_optional=False)

    def _repeated(self, least: int, most: int, items: Any) -> _Part:
        if most == _parser.MAXREPEAT:
            loop = self._sequence(items)
            for state in loop.last:
                self._after[state] += loop.first
            return _Part(loop.first, loop.last, loop.is_optional or least == 0)
        rest = _Part()
        for copy in reversed(range(min(most, _COPIES_MAX))):
            rest = self._joined(self._sequence(items), rest)
            rest.is_optional |= copy >= least
        return rest


def ambiguity(pattern: str, flags: int = 0, *, use: Use = "whole") -> str | None:
    """Return a string whose repetition takes superlinear time, or None if there is none."""
    # A search tries a `^` branch once, and the rest at every position.
    ways: tuple[Use, ...] = ("start", "anywhere") if use == "anywhere" else (use,)
    for way in ways:
        for text in _pumps(_Automaton(pattern, flags, way)):
            return text
    return None


def _pumps(automaton: _Automaton) -> Iterator[str]:
    """Yield strings that two loops of the pattern can both match."""
    loops = {
        state
        for state in _reached(automaton, automaton.first)
        if state in _reached(automaton, automaton.steps(state))
    }
    for one in loops:
        steps = automaton.steps(one)
        for step, read in steps.items():
            if read.is_double and one in _reached(automaton, [step]):
                yield min(read.characters)
        for two in (_reached(automaton, steps) & loops) - {one}:
            if (text := _shared(automaton, one, two)) is not None:
                yield text


def _reached(automaton: _Automaton, states: Iterable[int]) -> set[int]:
    found: set[int] = set()
    waiting = list(states)
    while waiting:
        state = waiting.pop()
        if state not in found:
            found.add(state)
            waiting += automaton.steps(state)
    return found


def _shared(automaton: _Automaton, one: int, two: int) -> str | None:
    """Return a string that leads from `one` to itself and to `two`, and from `two` to itself."""
    start, goal = (one, one, two), (one, two, two)
    texts: dict[tuple[int, ...], str] = {start: ""}
    waiting: list[tuple[int, ...]] = [start]
    while waiting:
        here = waiting.pop(0)
        for there in product(*map(automaton.steps, here)):
            reads = (automaton.steps(a)[b].characters for a, b in zip(here, there, strict=True))
            common = frozenset.intersection(*reads)
            if common and there == goal:
                return texts[here] + min(common)
            if common and there not in texts:
                texts[there] = texts[here] + min(common)
                waiting.append(there)
    return None
