"""Login links and browser sessions. Everything except pairings is held in memory.

    link ──60 s──▶ expired
      └─ first use ──▶ session ── idle, too old, logged out ──▶ ended
           second use by another browser within 60 s ──▶ ended

A paired browser's session ends only when its pairing is removed.

A link that is used twice may have been stolen, and there is no way to tell which use was
legitimate. So the second use also ends the first session, and the owner needs a new link.
"""

import hashlib
import hmac
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from akshi_mesh.errors import Refused
from akshi_mesh.features.dashboard.operations import PairedBrowser
from akshi_mesh.features.dashboard.pairings import Pairings
from akshi_mesh.gateways.dashboard.submissions import Submissions
from sandbox.pacing.rate import TokenBucket

LINK_S: Final = 60.0
IDLE_S: Final = 8 * 3_600.0  # a working day; background polling does not count as use
LIFE_S: Final = 7 * 86_400.0
LINKS_MAX: Final = 16  # the oldest is evicted
SESSIONS_MAX: Final = 16  # the oldest is evicted
SECRET_BYTES: Final = 24
SESSION_ID_BYTES: Final = 9  # not a secret; it only has to differ after a restart


@dataclass(slots=True)
class BrowserSession:
    """The session of a logged-in browser. `csrf` is the CSRF token that its forms must submit."""

    csrf: str
    began_s: float
    used_s: float
    requests: TokenBucket
    flash: str = ""  # the result of the last form, for the next page
    # The address of a conversation, and the answer to its last command until the next message.
    command_reply: tuple[str, str] = ("", "")
    # API keys from an unfinished form, by placeholder. They must never appear on a page.
    keys: dict[str, str] = field(default_factory=dict, repr=False)
    submissions: Submissions = field(default_factory=Submissions)
    # The journals in which this browser last saw conflicts. Counting on every page is too slow.
    conflicted: set[str] = field(default_factory=set)
    has_ended: bool = False  # the user logged out
    paired: PairedBrowser | None = None

    @property
    def is_limited(self) -> bool:
        """Return True if the browser may use only chat and approvals."""
        return self.paired is not None and self.paired.is_limited

    def is_over(self, now_s: float) -> bool:
        is_old = now_s - self.used_s > IDLE_S or now_s - self.began_s > LIFE_S
        return is_old or self.has_ended

    def allows(self, csrf: str) -> bool:
        """Return True if `csrf` was issued to this browser, even before a restart."""
        sent = csrf.partition("~")[0].encode("utf-8", "replace")
        return hmac.compare_digest(sent, self.csrf.partition("~")[0].encode())

    def has_issued(self, csrf: str) -> bool:
        """Return True if an allowed `csrf` is from this session, and not from before a restart."""
        return csrf.partition(".")[0] == self.csrf


@dataclass(frozen=True, slots=True)
class NewPairing:
    """Settings for pairing a browser with the dashboard, which keeps it logged in permanently.

    `name` identifies the browser, and is generated if None. `is_limited` restricts the browser to
    chat and approvals.
    """

    name: str | None
    is_limited: bool


@dataclass(slots=True)
class _LoginLink:
    until_s: float
    pairing: NewPairing | None
    session: bytes | None = None  # the hash of the session's cookie, once the link was used


@dataclass(slots=True)
class BrowserSessions:
    """All login links and sessions. Only the hashes of their secrets are stored."""

    draw: Callable[[int], str]  # returns a random token with the given number of bytes
    bucket: Callable[[float], TokenBucket]  # creates a session's rate limiter, given the time
    pairings: Pairings | None = None  # None if the dashboard has no stable URL
    url: str = ""
    _paired: dict[bytes, BrowserSession] = field(default_factory=dict)
    _links: dict[bytes, _LoginLink] = field(default_factory=dict)
    _sessions: dict[bytes, BrowserSession] = field(default_factory=dict)

    def make_link(self, now_s: float, pairing: NewPairing | None = None) -> str:
        """Return the secret of a new single-use login link that expires after LINK_S."""
        self._forget(now_s)
        while len(self._links) >= LINKS_MAX:
            del self._links[next(iter(self._links))]
        secret = self.draw(SECRET_BYTES)
        self._links[_hashed(secret)] = _LoginLink(now_s + LINK_S, pairing)
        return secret

    def log_in(self, secret: str, cookie: str, now_s: float) -> str:
        """Redeem a login link's `secret` and return the session cookie.

        `cookie` is the browser's current cookie, or an empty string.

        Raises:
            Refused: The link is invalid, expired or already used.
            OperatorError: The pairing could not be stored.
        """
        self._forget(now_s)
        link = self._links.get(_hashed(secret))
        if link is None:
            raise Refused("This link has expired or is invalid.")
        if link.session is not None:
            if link.session == _hashed(cookie) and self.find(cookie, now_s, is_use=False):
                return cookie  # the same browser loads the link again
            self._end(link.session)
            raise Refused(
                "This link was already used. The browser that used it has been logged out."
            )
        paired = self._pairing_of(_hashed(cookie))
        # A fully paired browser keeps its cookie, unless it is being paired again.
        if paired is None or paired.is_limited or link.pairing is not None:
            if paired is not None:  # the browser is about to lose that cookie
                self._end(_hashed(cookie))
            cookie = self._begin(link.pairing, now_s)
        link.session = _hashed(cookie)
        return cookie

    def find(self, cookie: str, now_s: float, *, is_use: bool) -> BrowserSession | None:
        """Return the active session for a cookie, or None.

        If `is_use` is true, reset the session's idle timer. Background polling passes False.
        """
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
            assert self.pairings is not None, "pairing links require a pairing store"
            self.pairings.add(key, pairing.name, url=self.url, is_limited=pairing.is_limited)
        return cookie

    def _session(self, cookie: str, now_s: float, paired: PairedBrowser | None) -> BrowserSession:
        # A paired browser's cookie outlasts a restart, but the list of its used forms does not. The
        # first part of the token proves that a form is this browser's, so that its input is safe to
        # display again. The second part shows whether this session would know of an earlier use.
        proof = hmac.new(cookie.encode(), b"csrf", "sha256").hexdigest()
        csrf = f"{proof}~{self.draw(SESSION_ID_BYTES)}"
        return BrowserSession(csrf, now_s, now_s, self.bucket(now_s), paired=paired)

    def _end(self, key: bytes) -> None:
        self._sessions.pop(key, None)
        if self.pairings is not None and (paired := self._pairing_of(key)):
            self.pairings.remove(paired.name)

    def _forget(self, now_s: float) -> None:
        self._links = {key: link for key, link in self._links.items() if now_s <= link.until_s}
        self._sessions = {
            key: session for key, session in self._sessions.items() if not session.is_over(now_s)
        }
        self._paired = {
            key: session for key, session in self._paired.items() if self._pairing_of(key)
        }


def _hashed(secret: str) -> bytes:
    return hashlib.sha256(secret.encode("utf-8", "replace")).digest()
