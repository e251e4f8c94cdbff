"""Select the passages and private facts for a query, few enough for a small context window."""

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, tzinfo
from itertools import islice, pairwise
from typing import Final

from akshi_mesh.assistant.memory.recall_index import (
    ConversationIndex,
    Shelf,
    forms_of,
    shelf_of,
    text_in,
)
from sandbox.builtin.documents.query import Word, words_to_find
from sandbox.builtin.documents.words import terms_of, words_of
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_words import WEEKDAYS
from sync.storage.database import Database
from sync.tasks.transcripts import TranscriptRow, messages_by

PASSAGES_MAX: Final = 4  # of up to 1,000 characters each
DAY_PASSAGES_MAX: Final = 3  # keeps a place for another day, since people misremember dates
EXCERPT_CHARS: Final = 360  # for the messages of the turn that matched
NEIGHBOR_CHARS: Final = 140
FACTS_CHARS_MAX: Final = 1_500  # about 30 facts
_YESTERDAY: Final = (
    "yesterday gestern hier ayer ieri ontem gisteren igår wczoraj včera dün вчера вчора χθες "
    "أمس אתמול कल kemarin 昨天 昨日 어제 เมื่อวาน"
)
_ISO_DATE: Final = re.compile(r"2\d{3}-\d\d-\d\d", re.ASCII)


def days_in(query: str, today: date) -> tuple[date, date] | None:
    """Return the first and the last day that `query` refers to, if it names a day.

    >>> days_in("What did we decide last Monday?", date(2027, 3, 3))
    (datetime.date(2027, 3, 1), datetime.date(2027, 3, 1))
    """
    if written := _ISO_DATE.search(query):
        with suppress(ValueError):
            day = date.fromisoformat(written[0])
            return day, day
    words = words_of(query)
    phrases = set(pairwise(words))
    if ("last", "week") in phrases:
        monday = today - timedelta(today.weekday() + 7)
        return monday, monday + timedelta(6)
    # A weekday means its latest past occurrence, which is 1 to 7 days ago.
    weekdays = {
        name.lower(): (today.weekday() - at - 1) % 7 + 1 for at, name in enumerate(WEEKDAYS)
    }
    days_ago = dict.fromkeys(_YESTERDAY.split(), 1) | weekdays | {"today": 0}
    if {("day", "before"), ("before", "yesterday")} <= phrases:
        days_ago["yesterday"] = 2
    for name, count in days_ago.items():
        if set(words_of(name)).issubset(words):
            day = today - timedelta(count)
            return day, day
    return None


@dataclass(frozen=True, slots=True)
class RecallQuery:
    """What a task is looking for. `zone` is None for the machine's time zone."""

    text: str
    words: Sequence[Word]
    zone: tzinfo | None
    now_ms: int

    @classmethod
    def parse(cls, text: str, zone: tzinfo | None, now_ms: int) -> RecallQuery:
        return cls(text, [word for word in words_to_find(text) if not word.is_small], zone, now_ms)

    def select_facts(self, facts: Sequence[str]) -> list[str]:
        """Return as many of `facts` as fit into `FACTS_CHARS_MAX`, the best matches first.

        Facts without a match are included, since the right one may share no word with the query.
        """
        chosen = []
        chars_left = FACTS_CHARS_MAX
        newest_first = facts[::-1]  # the sort is stable, so a newer fact wins a tie
        for fact in sorted(newest_first, key=self._score, reverse=True):
            chars_left -= len(fact)
            if chars_left < 0:
                break
            chosen.append(fact)
        return chosen

    def passages(
        self,
        index: ConversationIndex,
        source: Database,
        shelves: Collection[Shelf],
        authors: Collection[bytes],
    ) -> list[dict[str, object]]:
        """Return the best passages on `shelves`, with only the turns that `authors` sent.

        A passage is a matching message and its neighbors. If the query names a day or a week,
        passages from that period come first. No message appears twice.
        """
        shown: set[int] = set()

        def read(hits: Sequence[int]) -> Iterator[dict[str, object]]:
            for hit in hits:
                if hit in shown:
                    continue
                key, numbers = index.around(hit)
                # The text comes from node.db, so the index cannot bring back a deleted message.
                if shelf_of(source, key, shelves) is None:
                    continue
                unseen = [number for number in numbers if number not in shown]
                # A turn is left out if a lost device wrote it into another device's conversation.
                rows = messages_by(source, key, unseen, authors)
                if found := next((row for row in rows if row.number == hit), None):
                    shown.update(numbers)
                    yield self._passage(rows, hit=found)

        period = self._period_ms()
        in_period = index.during(shelves, *period) if period else []
        ranking = index.rank(shelves, self.words, in_period)
        passages = list(islice(read(ranking.extra), DAY_PASSAGES_MAX))
        return [*passages, *islice(read(ranking.matches), PASSAGES_MAX - len(passages))]

    def _passage(self, rows: Sequence[TranscriptRow], *, hit: TranscriptRow) -> dict[str, object]:
        messages = [
            {
                "role": "user" if row.kind in ("task", "reply") else "assistant",
                "text": self._excerpt(text_in(row.message), is_hit=row.task_id == hit.task_id),
            }
            for row in rows
        ]
        return {"date": f"{self._moment(hit.at_ms):%A, %Y-%m-%d %H:%M}", "messages": messages}

    def _moment(self, at_ms: int) -> datetime:
        return datetime.fromtimestamp(at_ms / 1_000, self.zone)

    def _period_ms(self) -> tuple[int, int] | None:
        days = days_in(self.text, self._moment(self.now_ms).date())
        if days is None:
            return None
        start = datetime.combine(days[0], time(), self.zone)
        end = datetime.combine(days[1] + timedelta(1), time(), self.zone)
        return int(start.timestamp() * 1_000), int(end.timestamp() * 1_000)

    def _score(self, text: str) -> float:
        terms = terms_of(text)
        return sum(
            max((form.weight for form in forms_of(word) if form.pattern in terms), default=0)
            for word in self.words
        )

    def _excerpt(self, text: str, *, is_hit: bool) -> str:
        """Return the part of `text` that matches the query best, on one line."""
        text = " ".join(text.split())
        chars = EXCERPT_CHARS if is_hit else NEIGHBOR_CHARS
        if not is_hit or len(text) <= chars:
            return truncate(text, chars)
        # Only the start of each window is scored, so that the words after a match are shown too.
        starts = range(0, len(text), chars // 2)
        start = max(starts, key=lambda at: self._score(text[at : at + chars * 2 // 3]))
        return ("…" if start else "") + truncate(text[start:], chars)
