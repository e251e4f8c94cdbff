"""What each peer supports, as its last hello said (docs/spec/handshake.md §5.1).

To add something that an older node would not understand, give it a line in `Feature`, and ask:

    if mesh.support.supports(peer, Feature.AGENT_ENTRIES): ...       choose between two ways
    mesh.support.require(peer, Feature.AGENT_ENTRIES, name="bob")    refuse, and name the upgrade

`PeerSupport` keeps nothing in memory, so an engine may construct its own on the database. A hello
is stored before the task engine gets its `PeerHello`. Between `LinkUp` and that event, the answers
are those of the link before.
"""

from enum import Enum
from typing import Final

from sync.errors import PeerTooOld
from sync.messages import Hello
from sync.sql import SqlConnection

RELEASE: Final = "0.5.0"  # as in pyproject.toml; reading a package's metadata loads 40 modules
UNNAMED_RELEASE: Final = "0.1.0"  # of a hello that names none

SCHEMA: Final = """CREATE TABLE IF NOT EXISTS peer_support (
    peer BLOB PRIMARY KEY,
    release TEXT NOT NULL,
    features TEXT NOT NULL   -- names with spaces between, unknown ones included
) STRICT, WITHOUT ROWID"""


class Feature(Enum):
    """Something that not every release can do: its name in a hello, and words after "cannot"."""

    AGENT_ENTRIES = ("agent-entries", "exchange the journal entries of agents")
    JOURNAL_HOLES = ("journal-holes", "catch up with a journal whose old entries are removed")
    LONG_TASKS = ("long-tasks", "take a task that lives more than 7 days")
    WINDOWS = ("windows", "move files and journals quickly over a long distance")
    WIDE_CIRCUITS = ("wide-circuits", "relay large files quickly between two other nodes")
    QUESTIONS = ("questions", "reply to the question of an agent")
    FLEETS = ("fleets", "belong to a fleet, or trust one")
    MEMBER_JOURNALS = ("member-journals", "exchange the journal entries of a fleet's members")
    PIECES = ("pieces", "show an answer while it is written")
    POOLS = ("pools", "take the tasks of a pool")
    MAIL = ("mail", "exchange tasks by mail")
    FORGET = ("forget", "delete a conversation")
    DEPLOY = ("deploy", "take the deployment of an agent")
    CALLS = ("calls", "tell an own device the calls of its tasks")
    ALWAYS = ("always", "allow a request of another node always")
    READINESS = ("readiness", "hear that a member of a pool is unable or failing")
    DEPLOY_ERRORS = ("deploy-errors", "show the errors of a deployed agent")
    STEPS = ("steps", "keep the steps of a coding agent")
    DEVICES = ("devices", "continue the conversation of another device")
    REASONS = ("reasons", "read the reason of an approval request as fields")
    CHOICES = ("choices", "choose among the rules that an approval request offers")

    def __init__(self, wire_name: str, ability: str) -> None:
        self.wire_name = wire_name
        self.ability = ability


FEATURE_NAMES: Final = frozenset(feature.wire_name for feature in Feature)


class PeerSupport:
    """The releases and features of all peers that ever had a link. `me` supports everything."""

    def __init__(self, database: SqlConnection, *, me: bytes) -> None:
        self._database = database
        self._me = me

    def supports(self, peer: bytes, feature: Feature) -> bool:
        """Return whether `peer` has said that it has `feature`; False if it never had a link."""
        said = self._said(peer)
        return said is not None and feature.wire_name in said[1]

    def lacks(self, peer: bytes, feature: Feature) -> bool:
        """Return whether `peer` is known to be without `feature`; False if it never had a link."""
        return feature in self.lacking(peer)

    def require(self, peer: bytes, feature: Feature, *, name: str) -> None:
        """Raise `PeerTooOld` if `peer`, which people call `name`, lacks `feature`."""
        if self.lacks(peer, feature):
            raise self.too_old(peer, feature, name=name)

    def too_old(self, peer: bytes, feature: Feature, *, name: str) -> PeerTooOld:
        """Return the error of `require`, for a caller that stores or shows it."""
        release = self.release_of(peer) or UNNAMED_RELEASE
        return PeerTooOld(name, release=release, ability=feature.ability, wanted=RELEASE)

    def lacking(self, peer: bytes) -> list[Feature]:
        """Return the features that `peer` is known to be without."""
        said = self._said(peer)
        return [one for one in Feature if said is not None and one.wire_name not in said[1]]

    def release_of(self, peer: bytes) -> str | None:
        """Return the release of `peer`, for people; None if it never had a link."""
        said = self._said(peer)
        return None if said is None else said[0]

    def remember(self, peer: bytes, hello: Hello) -> None:
        """Store what `hello` says, in the caller's transaction."""
        names = hello.features | (
            {Feature.AGENT_ENTRIES.wire_name} if hello.reads_mutual else set()
        )
        release = hello.release or UNNAMED_RELEASE
        if peer != self._me and self._said(peer) != (release, names):
            row = (peer, release, " ".join(sorted(names)))
            self._database.execute("INSERT OR REPLACE INTO peer_support VALUES (?, ?, ?)", row)

    def _said(self, peer: bytes) -> tuple[str, frozenset[str]] | None:
        if peer == self._me:
            return RELEASE, FEATURE_NAMES
        sql = "SELECT release, features FROM peer_support WHERE peer = ?"
        row = self._database.row(sql, (peer,))
        return None if row is None else (row[0], frozenset(row[1].split()))
