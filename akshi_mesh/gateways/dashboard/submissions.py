"""Single use of forms: a repeated submission gets the first one's response, and has no effect.

Each page that the browser loads has a new nonce in its CSRF token. A submission is identified by
its URL and all of its fields, including that token. So a double click or a reload is a repeat,
while the same input on a newly loaded page, or different input on the same page, is not.
"""

import hashlib
import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

import trio
from starlette.responses import Response

SUBMISSIONS_MAX: Final = 1_000  # per session; more than a person sends while one page stays open
ANSWERS_MAX: Final = 16  # an answer can be a whole page, so older submissions keep only their hash


@dataclass(frozen=True, slots=True)
class FormAnswer:
    """The response to a form, and the flash message that it left for the next page."""

    response: Response
    flash: str

    @property
    def is_download(self) -> bool:
        return "content-disposition" in self.response.headers

    def copy(self) -> FormAnswer:
        """Return an answer with separate headers, because the server adds to them when sending."""
        response = self.response
        return FormAnswer(
            Response(response.body, response.status_code, response.headers), self.flash
        )


@dataclass(slots=True)
class _Submission:
    ended: trio.Event = field(default_factory=trio.Event)
    answer: FormAnswer | None = None


@dataclass(slots=True)
class Submissions:
    """The recent form submissions of one browser session."""

    _known: dict[bytes, _Submission] = field(default_factory=dict, repr=False)  # oldest first

    async def once(
        self,
        url: str,
        fields: Sequence[tuple[str, str]],
        handle: Callable[[], Awaitable[FormAnswer]],
    ) -> FormAnswer | None:
        """Return the answer of `handle`. For a repeat, wait for the first submission's answer.

        Return None for a repeat whose answer is unknown, because the first submission was
        interrupted or is too old.
        """
        key = hashlib.sha256(json.dumps([url, fields]).encode()).digest()
        while (first := self._known.get(key)) is not None:
            await first.ended.wait()
            if first.answer is not None:
                return first.answer.copy()
            if self._known.get(key) is first:
                return None
        submission = self._add(key)
        try:
            answer = await handle()
            # The user may try a refused form again, or download a file again.
            if answer.is_download or answer.response.status_code >= 400:
                self._known.pop(key, None)
            if not answer.is_download:  # a stream can be sent only once
                submission.answer = answer.copy()
            return answer
        finally:
            submission.ended.set()

    def _add(self, key: bytes) -> _Submission:
        self._known[key] = _Submission()
        if len(self._known) > SUBMISSIONS_MAX:
            del self._known[next(iter(self._known))]
        for older in islice(reversed(self._known.values()), ANSWERS_MAX, None):
            older.answer = None
        return self._known[key]
