"""Bugs in the merge of counters and sets, which the property test and the simulation must find."""

from dataclasses import replace

import pytest

from sync.records.accumulator import Accumulator
from sync.records.merge import MergedRecord
from sync.records.patch import Patch


def late_count_drops_later_additions(patch: pytest.MonkeyPatch) -> None:
    move_cut = Accumulator._move_cut
    patch.setattr(Accumulator, "_move_cut", lambda *args: move_cut(*args) or True)


def old_write_hides_additions(patch: pytest.MonkeyPatch) -> None:
    rivals = Accumulator.rivals
    patch.setattr(Accumulator, "rivals", lambda self: rivals(replace(self, absorbed=None)))


def version_omits_replaced_additions(patch: pytest.MonkeyPatch) -> None:
    version = MergedRecord.version.fget
    as_before = property(lambda self: version(replace(self, _has_operations=False)))
    patch.setattr(MergedRecord, "version", as_before)


def inherited_rank_hides_a_count(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Patch, "dated", lambda self, _at_ms: self)


def fast_clock_hides_a_count(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("sync.records.accumulator.DOUBT_MS", 0)
