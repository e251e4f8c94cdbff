"""Number identical steps, so that a replay gives each coroutine the result that it had before.

The node finds a step by its function, its arguments and a number. If the numbers simply followed
the order in which the steps begin, two coroutines that each fetch a page and then call
`step(new_id)` could swap their IDs in a replay, where both pages arrive at once. So a run records
which *owner* got which number, and a replay asks for the same one. An owner is a hash of the step's
path (see `_strands`).

That is right if each strand has its own piece of work, as with `gather` or `map`. It is wrong for
workers that share a list: any of them may get the third item in a replay, but the third step still
belongs to that item. The SDK cannot see the items. It goes by the shape of the paths instead, and
takes a strand that repeats the step for a worker, if other strands run the step too. It then
records that the pairs are void, and the numbers follow the order of beginning.

A step without a record gets the lowest free number. That covers a new step, a log without pairs,
and changed code, whose line numbers give other paths. A record can therefore only permute the
numbers, and never makes a replay miss a stored step.
"""

import hashlib

from akshi._strands import StrandPath

_VOID = 0  # in place of an owner
_OWNERS = 10**12  # the node stores numbers of up to 12 digits


class Pairing:
    """The numbers of the steps that have one function and the same arguments, in one run."""

    def __init__(self) -> None:
        self._recorded: dict[int, int] = {}  # the owner of each number, in the earlier runs
        self._numbers: dict[int, int] = {}  # the reverse
        self._is_void = False
        self._taken: set[int] = set()
        self._lowest_free = 0
        self._paths: list[StrandPath] = []
        self._fork = 0  # the index at which the paths begin to differ
        self._shapes: set[object] = set()
        self._has_several_strands = False
        self._unrecorded: list[tuple[int, int]] = []

    def load(self, number: int, owner: int) -> None:
        """Note a pair that `take` has returned in an earlier run. A later pair replaces it."""
        self._is_void |= owner == _VOID
        self._recorded[number] = owner
        self._numbers[owner] = number

    def take(self, path: StrandPath | None) -> tuple[int, list[tuple[int, int]]]:
        """Return the number of a step that begins, and the pairs of number and owner to record."""
        if self._is_void:
            return self._take_free(), []
        if path is None or self._is_repeated(path):
            self._is_void = True
            has_pairs = self._has_several_strands or bool(self._recorded)
            return self._take_free(), [(0, _VOID)] if has_pairs else []
        owner = _owner_of(path)
        number = self._numbers.get(owner)
        if number is None or number in self._taken or self._recorded[number] != owner:
            number = self._take_free()
            self._unrecorded.append((number, owner))
        self._taken.add(number)
        self._has_several_strands |= path[:-1] != self._paths[0][:-1]
        if not self._has_several_strands:  # the steps of one strand cannot overtake each other
            return number, []
        pairs, self._unrecorded = self._unrecorded, []
        return number, pairs

    def _take_free(self) -> int:
        while self._lowest_free in self._taken:
            self._lowest_free += 1
        self._taken.add(self._lowest_free)
        return self._lowest_free

    def _is_repeated(self, path: StrandPath) -> bool:
        """Add `path`, and return whether a branch has now run the step twice from one place.

        The paths form a tree, and the branches are those of its first fork. A branch includes the
        strands that it starts, since a worker may hand each of its items to a new strand.
        """
        self._paths.append(path)
        pairs = enumerate(zip(self._paths[0], path, strict=False))
        fork = next((index for index, (first, new) in pairs if first != new), len(path) - 1)
        added = [path]
        if len(self._paths) == 1 or fork < self._fork:
            self._fork = fork
            self._shapes.clear()
            added = self._paths
        for known in added:
            origins = tuple(origin for origin, _ in known[self._fork + 1 :])
            self._shapes.add((known[self._fork], origins))
        return len(self._shapes) < len(self._paths)


def _owner_of(path: StrandPath) -> int:
    # File names are left out, because the agent's folder may differ between two runs.
    stable = [
        (kind, sorted((module, line) for module, _, line in place), index)
        for (kind, place), index in path
    ]
    return int.from_bytes(hashlib.sha256(repr(stable).encode()).digest()) % (_OWNERS - 1) + 1
