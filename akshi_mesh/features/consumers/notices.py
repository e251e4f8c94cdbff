"""Notify the owner when a consumer stops, waits or sets entries aside."""

import math
from dataclasses import dataclass, field
from typing import Final

import structlog

from akshi_mesh.features.consumers.reports import ConsumerReports
from sync.journal.consumers import Consumer

SET_ASIDE_PAUSE_S: Final = 3_600.0  # between notifications about entries that were set aside

log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class ConsumerNotices:
    """Announces each obstacle once, and again after a restart."""

    reports: ConsumerReports
    _obstacles: dict[str, object] = field(default_factory=dict, init=False)
    _set_aside: set[str] = field(default_factory=set, init=False)  # since the last notification
    _file_notes: dict[str, str] = field(default_factory=dict, init=False)
    _quiet_until_s: dict[str, float] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._configured = self.reports.listing.configured

    def reset(self, name: str) -> None:
        self._obstacles.pop(name, None)
        self._quiet_until_s.pop(name, None)

    def note_set_aside(self, consumer: Consumer) -> None:
        log.warning("consumer.set_aside", schedule=consumer.schedule)
        self._set_aside.add(consumer.name)

    def announce(self, consumer: Consumer) -> None:
        name = consumer.name
        now_s = self._configured.runs.clock().mono_s
        if name in self._set_aside and now_s >= self._quiet_until_s.get(name, -math.inf):
            self._set_aside.remove(name)
            self._quiet_until_s[name] = now_s + SET_ASIDE_PAUSE_S
            self._notify(consumer, self.reports.set_aside_note(consumer))
        if (note := self.reports.file_note(consumer)) != self._file_notes.get(name, ""):
            self._file_notes[name] = note
            self._notify(consumer, note)
        is_held = bool(self.reports.why_held(consumer))
        halt = "budget" if self.reports.waits_for(consumer) == "budget" else consumer.halt
        suspects = () if consumer.is_waiting else consumer.suspects
        obstacle = (halt, suspects, consumer.is_restored, is_held)
        if not (halt or consumer.is_restored or is_held):
            self._obstacles.pop(name, None)
        elif obstacle != self._obstacles.get(name):
            self._obstacles[name] = obstacle
            # The agent chooses the reason for its failure, so it could leak data through it.
            sentence = self.reports.problem(consumer, with_reason=False)
            log.warning("consumer.stopped", why=sentence)
            self._notify(consumer, sentence)

    def _notify(self, consumer: Consumer, sentence: str) -> None:
        if sentence and self._configured.schedules[consumer.schedule].notify != "never":
            self._configured.runs.announce(consumer.schedule, sentence)
