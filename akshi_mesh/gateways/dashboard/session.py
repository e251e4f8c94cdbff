"""Login links and browser sessions: in memory, except for pairings; the time is an argument.

    link ──60 s──▶ expired
      └─ first use ──▶ session ── idle, too old, logged out ──▶ over
           second use by another browser within 60 s ──▶ over

The session of a paired browser is over only when its pairing is removed.

A link that is used twice may have been stolen, and nobody can tell who came first. So the second
use ends the session of the first, and both must ask for a new link.
"""

import hashlib
import hmac
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from akshi_mesh.errors import Refused
from akshi_mesh.features.dashboard.operations import PairedBrowser
from akshi_mesh.features.dashboard.pairings import Pairings
from sandbox.pacing.rate import TokenBucket

LINK_S: Final = 60.0
IDLE_S: Final = 8 * 3_600.0  # a working day; a page that asks by itself does not count as use
LIFE_S: Final = 7 * 86_400.0
LINKS_MAX: Final = 16  # the oldest goes
SESSIONS_MAX: Final = 16  # the oldest goes
SECRET_BYTES: Final = 24


@dataclass(slots=True)
class BrowserSession:
    """A browser that is logged in. Each form has `csrf` as a hidden field."""

    csrf: str
    began_s: float
    used_s: float
    requests: TokenBucket
    flash: str = ""  # the result of the last form, for the next page
    # What a form has sent and no page may show, until that form is done: keys by their stand-ins.
    keys: dict[str, str] = field(default_factory=dict, repr=False)
    has_ended: bool = False  # the person logged out
    paired: PairedBrowser | None = None

    @property
    def is_limited(self) -> bool:
        """Return True if the browser may use only chat and approvals."""
        return self.paired is not None and self.paired.is_limited

    def is_over(self, now_s: float) -> bool:
        is_old = now_s - self.used_s > IDLE_S or now_s - self.began_s > LIFE_S
        return is_old or self.has_ended

    def allows(self, csrf: str) -> bool:
        """Return True if `csrf` is the token of this session."""
        return hmac.compare_digest(csrf.encode("utf-8", "replace"), self.csrf.encode())


@dataclass(frozen=True, slots=True)
class NewPairing:
    """The pairing that a link makes; without a `name`, it gets a free one."""

    name: str | None
    is_limited: bool


@dataclass(slots=True)
class _LoginLink:
    until_s: float
    pairing: NewPairing | None
    session: bytes | None = None  # the hash of the session's cookie, once the link was used


@dataclass(slots=True)
class BrowserSessions:
    """All login links and sessions. Secrets are kept as hashes.

    Args:
        draw: returns random text of a number of bytes.
        bucket: returns the limit of requests for a new session that begins at a time.
        pairings: the stored browsers; None if the dashboard has no address that lasts.
        url: that address.
    """

    draw: Callable[[int], str]
    bucket: Callable[[float], TokenBucket]
    pairings: Pairings | None = None
    url: str = ""
    _paired: dict[bytes, BrowserSession] = field(default_factory=dict)
    _links: dict[bytes, _LoginLink] = field(default_factory=dict)
    _sessions: dict[bytes, BrowserSession] = field(default_factory=dict)

    def make_link(self, now_s: float, pairing: NewPairing | None = None) -> str:
        """Return the secret of a new login link, which works once and for LINK_S."""
        self._forget(now_s)
        while len(self._links) >= LINKS_MAX:
            del self._links[next(iter(self._links))]
        secret = self.draw(SECRET_BYTES)
        self._links[_hashed(secret)] = _LoginLink(now_s + LINK_S, pairing)
        return secret

    def log_in(self, secret: str, cookie: str, now_s: float) -> str:
        """Use a login link; return the cookie of the new session.

        Args:
            secret: from the link.
            cookie: the cookie of the browser, or empty.
            now_s: the current time.

        Raises:
            Refused: the link does not work, or no more.
            OperatorError: the pairing could not be stored.
        """
        self._forget(now_s)
        link = self._links.get(_hashed(secret))
        if link is None:
            raise Refused("This link is too old, or was never valid.")
        if link.session is not None:
            if link.session == _hashed(cookie) and self.find(cookie, now_s, is_use=False):
                return cookie  # the same browser loads the link again
            self._end(link.session)
            raise Refused("This link was used already. Whoever used it is logged out now.")
        paired = self._pairing_of(_hashed(cookie))
        if paired is None or paired.is_limited or link.pairing is not None:  # else it needs no more
            if paired is not None:  # the browser is about to lose that cookie
                self._end(_hashed(cookie))
            cookie = self._begin(link.pairing, now_s)
        link.session = _hashed(cookie)
        return cookie

    def find(self, cookie: str, now_s: float, *, is_use: bool) -> BrowserSession | None:
        """Return the session of a cookie, or None; `is_use` is False if a page asks by itself."""
        session = self._sessions.get(_hashed(cookie))
        if session is None:
            return self._find_paired(cookie, now_s, is_use=is_use) if cookie else None
        if session.is_over(now_s):
            return None
        if is_use:
            session.used_s = now_s
        return session

    def _find_paired(self, cookie: str, now_s: float, *, is_use: bool) -> BrowserSession | None:
        key = _hashed(cookie)
        if self.pairings is None or (paired := self._pairing_of(key)) is None:
            return None
        if key not in self._paired:
            self._paired[key] = self._session(cookie, now_s, paired)
        if is_use:
            self.pairings.note_use(paired)
        return self._paired[key]

    def _pairing_of(self, key: bytes) -> PairedBrowser | None:
        return self.pairings.find(key, self.url) if self.pairings else None

    def _begin(self, pairing: NewPairing | None, now_s: float) -> str:
        cookie = self.draw(SECRET_BYTES)
        key = _hashed(cookie)
        if pairing is None:
            while len(self._sessions) >= SESSIONS_MAX:
                del self._sessions[next(iter(self._sessions))]
            self._sessions[key] = self._session(cookie, now_s, None)
        else:
            assert self.pairings is not None, "the service makes no such link without them"
            self.pairings.add(key, pairing.name, url=self.url, is_limited=pairing.is_limited)
        return cookie

    def _session(self, cookie: str, now_s: float, paired: PairedBrowser | None) -> BrowserSession:
        # The token follows from the cookie, so that an open form outlasts a restart of the node.
        csrf = hmac.new(cookie.encode(), b"csrf", "sha256").hexdigest()
        return BrowserSession(csrf, now_s, now_s, self.bucket(now_s), paired=paired)

    def _end(self, key: bytes) -> None:
        self._sessions.pop(key, None)
        if self.pairings is not None and (paired := self._pairing_of(key)):
            self.pairings.remove(paired.name)

    def _forget(self, now_s: float) -> None:
        self._links = {key: one for key, one in self._links.items() if now_s <= one.until_s}
        self._sessions = {key: one for key, one in self._sessions.items() if not one.is_over(now_s)}
        self._paired = {key: one for key, one in self._paired.items() if self._pairing_of(key)}


def _hashed(secret: str) -> bytes:
    return hashlib.sha256(secret.encode("utf-8", "replace")).digest()
