"""The fleet membership policy that the journal engine consults.

    writer ──its own logs──▶ keeper ◀──all logs, each with its membership──▶ keeper ──▶ reader

A *keeper* is a peer with the permission `keeper:NAME`. Authors choose their own timestamps, so a
signature cannot prove that an entry predates the end of a membership. Only a keeper can vouch for
that, so only a keeper may supply a former member's entries. See docs/spec/journal.md.
"""

from typing import NamedTuple, Protocol

from identity.membership import NUMBER_MAX, Membership, open_membership
from sync.journal.terms import JournalNode


def open_any_time(chain: bytes, *, network: str, holder: bytes) -> Membership:
    """Verify the fleet membership certificate `chain`, ignoring its validity period."""
    return open_membership(
        chain, network=network, now_ms=NUMBER_MAX, holder=holder, may_be_over=True
    )


class EntrySource(NamedTuple):
    """The peer that sent some entries, and the membership certificate that came with them."""

    peer: bytes = b""
    chain: bytes | None = None
    all_writers: frozenset[str] = frozenset()  # journals in which it may relay anyone's entries
    permits: frozenset[JournalNode] = frozenset()  # see `tables/permits.py`


class MemberPolicy(Protocol):
    """Decides which fleet members may write to each journal, and which may relay its entries."""

    def chain_of(self, node: bytes) -> bytes:
        """Return the fleet membership certificate that `node` presented, or empty bytes."""

    def open(self, chain: bytes, node: bytes) -> Membership | None:
        """Verify `node`'s membership in a known fleet, even if it has expired.

        Return None if invalid.
        """

    def may_write(self, membership: Membership, journal: str) -> bool:
        """Return whether `membership` is currently valid and has a tag with access to `journal`."""

    def is_reader(self, membership: Membership, journal: str) -> bool:
        """Return whether `journal` is shared with the member, but only for reading."""

    def is_revoked(self, membership: Membership) -> bool:
        """Return whether the member, its invitation or its registrar has been revoked."""

    def is_keeper(self, peer: bytes, journal: str) -> bool:
        """Return whether `peer` may supply any current or former fleet member's entries."""

    def is_write_only(self, peer: bytes, journal: str) -> bool:
        """Return whether this node is write-only for `journal` when it syncs with `peer`.

        A write-only node contributes entries, but asks `peer` only for logs that it wrote itself.
        """


class NoFleets:
    """The `MemberPolicy` of a node that knows no fleet."""

    def chain_of(self, node: bytes) -> bytes:  # noqa: ARG002 - interface
        return b""

    def open(self, chain: bytes, node: bytes) -> Membership | None:  # noqa: ARG002 - interface
        return None

    def may_write(self, membership: Membership, journal: str) -> bool:  # noqa: ARG002 - interface
        return False

    def is_reader(self, membership: Membership, journal: str) -> bool:  # noqa: ARG002 - interface
        return False

    def is_revoked(self, membership: Membership) -> bool:  # noqa: ARG002 - interface
        return False

    def is_keeper(self, peer: bytes, journal: str) -> bool:  # noqa: ARG002 - interface
        return False

    def is_write_only(self, peer: bytes, journal: str) -> bool:  # noqa: ARG002 - interface
        return False
