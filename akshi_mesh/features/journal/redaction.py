"""Turn the node's current secrets into the `Redaction` that journal queries apply."""

import hmac
from collections.abc import Callable
from dataclasses import dataclass, field

from sandbox.rules.secrets import Redactor, Search
from sync.journal.redaction import NO_REDACTION, Redaction


@dataclass(eq=False, repr=False)
class CurrentRedaction:
    """Returns the redaction of the secrets that `search` finds now. Call it on the event loop.

    Attributes:
        key: Keys the fingerprint, which is stored in indexes and must not confirm a guess.
        with_parts: Also redact truncated secrets, as the API does for the owner.
    """

    search: Callable[[], Search]
    key: bytes
    with_parts: bool = False
    _last: tuple[Search | None, Redaction] = field(default=(None, NO_REDACTION), init=False)

    def __call__(self) -> Redaction:
        search = self.search()
        if search is not self._last[0]:
            self._last = (search, self._of(search) if search.watches else NO_REDACTION)
        return self._last[1]

    def _of(self, search: Search) -> Redaction:
        def text(text: str) -> str:
            return Redactor(search, with_parts=self.with_parts).text(text)

        spellings = sorted(spelling for watch in search.watches for spelling in watch.spellings)
        message = b"\n".join([b"akshi redaction %d" % self.with_parts, *spellings])
        return Redaction(text, hmac.digest(self.key, message, "sha256").hex())
