"""The features that each peer advertised in its last hello (docs/spec/handshake.md §5.1).

To add something that older nodes would not understand, add a `Feature` and check for it:

    if mesh.support.supports(peer, Feature.AGENT_ENTRIES): ...       choose a fallback
    mesh.support.require(peer, Feature.AGENT_ENTRIES, name="bob")    fail with an upgrade hint

`PeerSupport` caches nothing, so each engine may create its own. A hello is stored before the task
engine receives `PeerHello`. Between `LinkUp` and that event, results reflect the previous
connection.
"""

from enum import Enum
from typing import Final

from sync.errors import PeerTooOld
from sync.messages import Hello
from sync.sql import SqlConnection

RELEASE: Final = "0.12.0"  # as in pyproject.toml; reading a package's metadata loads 40 modules
UNNAMED_RELEASE: Final = "0.1.0"  # assumed when a hello has no release

SCHEMA: Final = """CREATE TABLE IF NOT EXISTS peer_support (
    peer BLOB PRIMARY KEY,
    release TEXT NOT NULL,
    features TEXT NOT NULL   -- names with spaces between, unknown ones included
) STRICT, WITHOUT ROWID"""


class Feature(Enum):
    """A protocol feature that older peers may not support.

    Attributes:
        wire_name: The name under which a node advertises the feature.
        ability: A phrase for error messages that completes "the peer cannot ...".
    """

    AGENT_ENTRIES = ("agent-entries", "exchange the journal entries of agents")
    ALL_WRITERS = ("all-writers", "relay the journal entries of all writers")
    DEVICE_JOURNALS = ("device-journals", "join a journal that all your devices share")
    JOURNAL_DELIVERY = ("journal-delivery", "report which journal entries it has stored")
    JOURNAL_ERASURES = ("journal-erasures", "erase a journal entry")
    JOURNAL_HOLES = ("journal-holes", "catch up with a journal whose old entries are removed")
    JOURNAL_RANGES = ("journal-ranges", "store journal entries from more than 4,096 runs of a node")
    JOURNAL_TALLIES = ("journal-tallies", "tell whether it shows the same journal entries")
    RECORD_ERASURES = ("record-erasures", "erase a record of several authors")
    RECORD_OPERATIONS = ("record-operations", "show the counters and sets of records")
    LONG_TASKS = ("long-tasks", "accept a task that lasts more than 7 days")
    WINDOWS = ("windows", "move files and journals quickly over a long distance")
    WIDE_CIRCUITS = ("wide-circuits", "relay large files quickly between two other nodes")
    FRAGMENTS = ("fragments", "receive large messages over a slow link")
    QUESTIONS = ("questions", "reply to an agent's question")
    FILES = ("files", "store or pass on the files of entries")
    FLEETS = ("fleets", "belong to a fleet, or trust one")
    MEMBER_JOURNALS = ("member-journals", "exchange the journal entries of a fleet's members")
    PIECES = ("pieces", "stream a result")
    POOLS = ("pools", "accept pool tasks")
    POOL_BATCHES = ("pool-batches", "prefetch the tasks of a batch")
    MAIL = ("mail", "exchange tasks by mail")
    FORGET = ("forget", "delete a conversation")
    DEPLOY = ("deploy", "accept agent deployments")
    CALLS = ("calls", "share a task's calls with your other devices")
    ALWAYS = ("always", "always allow a request from another node")
    READINESS = ("readiness", "recognize that a pool member is failing or not ready")
    DEPLOY_ERRORS = ("deploy-errors", "show the errors of a deployed agent")
    PACKAGE_MEMORY = ("package-memory", "install a package that requests more than 64 MiB")
    NATIVE_PACKAGES = ("native-packages", "install a package that runs in tier 2")
    STEPS = ("steps", "store a coding agent's steps")
    CONFIRMATIONS = ("confirmations", "show the changes that an assistant has made")
    DEVICES = ("devices", "continue the conversation of another device")
    DEVICE_GROUPS = ("device-groups", "belong to a device group")
    DEVICE_UPKEEP = ("device-upkeep", "share a device group's blocks, renames and reviews")
    REASONS = ("reasons", "read the reason of an approval request as fields")
    CHOICES = ("choices", "choose among the rules that an approval request offers")
    POSTS = ("posts", "receive reminders and other messages that answer no question")
    PRIVATE_REMINDERS = ("private-reminders", "tell whether a reminder may hold private data")
    SILENT_POSTS = ("silent-posts", "deliver a reminder to a messenger without a sound")
    DELEGATION = ("delegation", "let you check out a conversation that an agent started")
    PUBLIC_FACTS = ("public-facts", "store an approved fact as not private")
    PRIVATE_FACTS = ("private-facts", "store an approved fact as private on request")
    CHAT_COMMANDS = ("chat-commands", "answer the commands of a chat on another device")
    ATTENDED = ("attended", "tell that you are looking at a chat")
    COPIES = ("copies", "hold the sealed copies of your other devices")
    COPY_LABELS = ("copy-labels", "keep the last complete copy of another device")
    GENERATIONS = ("generations", "stop an old machine after its device was restored")
    NAMED_JOURNALS = ("named-journals", "read the capability journal:NAME")
    POSTGRES = ("postgres", "read the capability postgres:NAME")
    QUIET_LINKS = ("quiet-links", "keep a metered link quiet")
    STREAMS = ("streams", "share its models, or forward a port")

    def __init__(self, wire_name: str, ability: str) -> None:
        self.wire_name = wire_name
        self.ability = ability


FEATURE_NAMES: Final = frozenset(feature.wire_name for feature in Feature)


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
        return feature in self.lacking(peer)

    def require(self, peer: bytes, feature: Feature, *, name: str) -> None:
        """Raise `PeerTooOld` if `peer` is known not to support `feature`.

        `name` is the peer's display name in the error message.
        """
        if self.lacks(peer, feature):
            raise self.too_old(peer, feature, name=name)

    def too_old(self, peer: bytes, feature: Feature, *, name: str) -> PeerTooOld:
        """Build the `PeerTooOld` error which says that `peer`, called `name`, lacks `feature`."""
        release = self.release_of(peer) or UNNAMED_RELEASE
        return PeerTooOld(name, release=release, ability=feature.ability, wanted=RELEASE)

    def lacking(self, peer: bytes) -> list[Feature]:
        """Return the features that `peer` is known not to support."""
        advertised = self._advertised(peer)
        return [
            feature
            for feature in Feature
            if advertised is not None and feature.wire_name not in advertised[1]
        ]

    def release_of(self, peer: bytes) -> str | None:
        """Return the peer's version string, or None if it has never connected."""
        advertised = self._advertised(peer)
        return None if advertised is None else advertised[0]

    def remember(self, peer: bytes, hello: Hello) -> None:
        """Store the release and features from `hello`, in the caller's transaction."""
        names = hello.features | (
            {Feature.AGENT_ENTRIES.wire_name} if hello.reads_mutual else set()
        )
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
