"""The mock host's events. Each arrives during its wait, so that the task must run again."""

import itertools
import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from akshi_testing._abi import SILENT, Refusal

type Events = Sequence[object] | Callable[[str, str | None], object]

_NOTIFY = "http://task.akshi.internal/notify"
_TAKE_EVENT = "http://task.akshi.internal/take-event"
AWAIT_EVENT = "http://task.akshi.internal/await-event"
EVENT_URLS = (_NOTIFY, _TAKE_EVENT, AWAIT_EVENT)


class MockEvents:
    """Answers `akshi.notify` and `akshi.receive`. A party is the JSON of the `sender` argument."""

    def __init__(self, elapse: Callable[[object, int], None], now_ms: Callable[[], int]) -> None:
        self._elapse = elapse
        self._now_ms = now_ms
        self._numbers = itertools.count()
        self.use(())

    def use(self, events: Events) -> None:
        if isinstance(events, str | Mapping):
            raise TypeError("events must be a list, or a function of the key and the sender")
        listed = iter(() if callable(events) else events)
        self._next = events if callable(events) else lambda _key, _sender: next(listed, SILENT)
        self._arrived = defaultdict[tuple[str, str], list[object]](list)
        self._silent: list[str] = []  # the waits that a run has left before their timeouts

    def begin_task(self) -> list[tuple[str, Any]]:
        """Return a new list, to which `akshi.notify` appends."""
        self._notified: list[tuple[str, Any]] = []
        return self._notified

    def answer(self, url: str, body: dict[str, Any]) -> str:
        key = body["key"]
        if url == _NOTIFY:
            self._notified.append((key, body["data"]))
            return "null"
        party = body.get("party") or json.dumps(body.get("sender"))
        if url == AWAIT_EVENT:
            return self._wait(key, party, body["timeout_ms"])
        if arrived := self._arrived[party, key]:
            return json.dumps({"data": arrived.pop(0), "call": next(self._numbers)})
        return json.dumps({"party": party, "now_ms": self._now_ms()})

    def _wait(self, key: str, party: str, timeout_ms: int | None) -> str:
        from akshi_schema.plain import to_json

        wait = json.dumps([key, party, timeout_ms])
        if wait not in self._silent:
            data = self._next(key, json.loads(party))
            if data is not SILENT:
                self._arrived[party, key].append(to_json(data))
                return "true"
            if timeout_ms is None:
                why = f"the test has no event for {key!r}; pass events= to host()"
                raise Refusal("unavailable", why)
            self._silent.append(wait)
        self._elapse(wait, timeout_ms or 0)
        self._silent.remove(wait)
        return "null"
