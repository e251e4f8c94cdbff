"""The release and features in each peer's last hello (docs/spec/handshake.md §5.1).

A node links with `OLDEST_RELEASE` and newer. To add something that those would not understand, add
a `Feature` and check for it:

    if mesh.support.supports(peer, Feature.NAME): ...       choose a fallback
    mesh.support.require(peer, Feature.NAME, name="bob")    fail with an upgrade hint

`PeerSupport` caches nothing, so each engine may create its own. A hello is stored before the task
engine receives `PeerHello`. Between `LinkUp` and that event, results reflect the previous
connection.
"""

import re
from collections.abc import Sequence
from enum import Enum
from typing import Final

from identity.keys import Did
from identity.trust import NOTHING, Scope
from sync.errors import PeerTooOld
from sync.messages import Hello
from sync.sql import SqlConnection

RELEASE: Final = "0.13.0"  # as in pyproject.toml; reading a package's metadata loads 40 modules
UNNAMED_RELEASE: Final = "0.1.0"  # assumed when a hello has no release
OLDEST_RELEASE: Final = "0.12"

# Every release that this node links with has these features, so nothing here checks for them. The
# hello lists them because release 0.12 does check.
BASE_FEATURES: Final = frozenset({"copy-files", "journal-trees", "peer-caps"})

SCHEMA: Final = """CREATE TABLE IF NOT EXISTS peer_support (
    peer BLOB PRIMARY KEY,
    release TEXT NOT NULL,
    features TEXT NOT NULL   -- names with spaces between, unknown ones included
) STRICT, WITHOUT ROWID"""


class Feature(Enum):
    """A protocol feature that is newer than `OLDEST_RELEASE`.

    Attributes:
        wire_name: The name under which a node advertises the feature.
        ability: A phrase for error messages that completes "the peer cannot ...".
    """

    TASK_EXTENSION = ("task-extension", "let a task wait beyond its signed expiry")
    JOURNAL_CUT_OFF = ("journal-cut-off", "learn that its branch of a tree is cut off")

    def __init__(self, wire_name: str, ability: str) -> None:
        self.wire_name = wire_name
        self.ability = ability


FEATURE_NAMES: Final = BASE_FEATURES | {feature.wire_name for feature in Feature}


def is_before(release: str | None, other: str) -> bool:
    """Return whether `release` precedes `other`. So does a missing or unreadable release."""
    return _version(release or "") < _version(other)


def _version(release: str) -> tuple[int, ...]:
    found = re.match(r"(\d+)\.(\d+)", release)
    return tuple(map(int, found.groups())) if found else ()


def release_refusal(release: str) -> str:
    """Return why a node that runs `release` gets no link. Its owner reads this too."""
    return f"release {release} is too old: release {RELEASE} links with {OLDEST_RELEASE} or later"


class Announces(Enum):
    """Which of a peer's posts a node announces. Unlike a `Feature`, this comes and goes."""

    ALL = "announces"  # the peer is an own device
    OWN_CHATS = "announces-own-chats"  # the node has a messenger for an agent of the peer


class WriteFailure(Enum):
    """Why a node accepts no messages. Its hellos have this name for as long as that lasts."""

    DISK_FULL = "disk-full"
    OTHER = "cannot-write"


class PeerSupport:
    """The release and protocol features of every peer that has ever connected.

    This node itself, whose key is `me`, counts as supporting every feature.
    """

    def __init__(self, database: SqlConnection, *, me: bytes) -> None:
        self._database = database
        self._me = me

    def is_too_old(self, peer: bytes) -> bool:
        """Return whether `peer` last ran a release that this node refuses.

        It may have been upgraded since, so this must never stop an attempt to reach it.
        """
        release = self.release_of(peer)
        return release is not None and is_before(release, OLDEST_RELEASE)

    def is_recent(self, peer: bytes) -> bool:
        """Return whether `peer` has connected, and last ran a release that this node accepts."""
        return not is_before(self.release_of(peer), OLDEST_RELEASE)

    def supports(self, peer: bytes, feature: Feature) -> bool:
        """Return whether `peer` advertised `feature`. False if it has never connected."""
        return self.advertises(peer, feature.wire_name)

    def announces(self, peer: bytes, posts: Announces) -> bool:
        """Return whether `peer` last said that it announces these `posts` of this node."""
        return self.advertises(peer, posts.value)

    def advertises(self, peer: bytes, name: str) -> bool:
        """Return whether the last hello of `peer` listed `name` among its features."""
        advertised = self._advertised(peer)
        return advertised is not None and name in advertised[1]

    def lacks(self, peer: bytes, feature: Feature) -> bool:
        """Return whether `peer` is known not to support `feature`.

        False if it has never connected.
        """
        return self.release_of(peer) is not None and not self.supports(peer, feature)

    def require(self, peer: bytes, feature: Feature, *, name: str) -> None:
        """Raise `PeerTooOld` if `peer` is known not to support `feature`.

        `name` is the peer's display name in the error message.
        """
        if self.lacks(peer, feature):
            release = self.release_of(peer) or UNNAMED_RELEASE
            raise PeerTooOld(name, release=release, ability=feature.ability, wanted=RELEASE)

    def scope_for(self, peer: bytes, scope: Scope, chain: Sequence[str], *, is_pool: bool) -> Scope:
        """Return `scope` as it is sent to the node or pool `peer`, in a task that has `chain`.

        A pool gets no `peer:DID`. A node only gets those that name it or a node in the chain, so a
        supplier does not learn of the others.

        One that names a node in the chain marks capabilities that the token does not have. Without
        the mark they would count on the token's own node, so they never travel without it.
        """
        if peer == self._me:
            return scope
        hops = {hop.partition("/")[0] for hop in chain}
        nodes: set[str] = set()
        if not is_pool:
            nodes = {str(Did(peer)), *hops}
        elif any(cap.names_peer and cap.scope in hops for cap in scope.caps):
            return NOTHING
        caps = frozenset(cap for cap in scope.caps if not cap.names_peer or cap.scope in nodes)
        return Scope(caps, scope.spend)

    def lacking(self, peer: bytes) -> list[Feature]:
        """Return the features that `peer` is known not to support."""
        return [feature for feature in Feature if self.lacks(peer, feature)]

    def release_of(self, peer: bytes) -> str | None:
        """Return the peer's version string, or None if it has never connected."""
        advertised = self._advertised(peer)
        return None if advertised is None else advertised[0]

    def remember(self, peer: bytes, hello: Hello) -> None:
        """Store the release and features from `hello`, in the caller's transaction."""
        names = hello.features
        release = hello.release or UNNAMED_RELEASE
        if peer != self._me and self._advertised(peer) != (release, names):
            row = (peer, release, " ".join(sorted(names)))
            self._database.execute("INSERT OR REPLACE INTO peer_support VALUES (?, ?, ?)", row)

    def _advertised(self, peer: bytes) -> tuple[str, frozenset[str]] | None:
        if peer == self._me:
            return RELEASE, FEATURE_NAMES
        sql = "SELECT release, features FROM peer_support WHERE peer = ?"
        row = self._database.row(sql, (peer,))
        return None if row is None else (row[0], frozenset(row[1].split()))
