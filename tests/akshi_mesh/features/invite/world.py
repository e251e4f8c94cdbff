"""Two nodes that invite each other, without a network: a handshake is a function call."""

import itertools
from pathlib import Path

from akshi_mesh.features.invite.service import InviteService, forget_peer
from akshi_mesh.features.trust.service import TrustService
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import Unanswered
from akshi_mesh.transport.handshake import invitation_key
from identity.files import create_node_key
from identity.keys import SigningKey
from identity.trust import TrustStore
from sync.storage.database import Database
from tests.akshi_mesh.features.audit.logs import SmallLog

AT = Address("192.0.2.7", 4820)
NOW_MS = 1_800_000_000_000
HOUR_MS = 3_600_000


class InvitingNode:
    """The trust and the invitations of one node; `others` are the nodes that it can reach."""

    def __init__(self, home: Path, seed: bytes, *, network: str = "akshi") -> None:
        create_node_key(home)
        self.key = SigningKey.from_seed(seed * 32)
        self.pk, self.did = self.key.public_key, str(self.key.did)
        self.now_ms = NOW_MS
        self.log = SmallLog()
        self.database = Database.open(":memory:", schemas=())
        self.others: dict[bytes, InvitingNode] = {}
        self.trust = TrustService(
            home,
            now_ms=lambda: self.now_ms,
            network=lambda: network,
            withdraw=lambda _: False,
            pass_on=lambda _author, _proof: None,
            has_forked=lambda _: False,
            me=self.pk,
        )
        reserve = DiskReserve(home / "reserve")

        def withdraw_removed(before: TrustStore, after: TrustStore) -> None:
            for trusted in before:
                if after.get(trusted.public_key) is None:
                    forget_peer(self.database, trusted.public_key, reserve)

        self.trust.before_write(withdraw_removed)
        draws = itertools.count(seed[0] << 8)
        self.invite = InviteService(
            self.database,
            self.trust,
            self.log.log,
            me=self.pk,
            network=network,
            may_share=lambda journal: journal != "diary",
            reached_at=lambda: (AT,),
            dial_once=self._dial_once,
            draw=lambda size: next(draws).to_bytes(size, "big"),
        )

    def line(self, *allow: str, name: str | None = None, caps: tuple[str, ...] = ()) -> str:
        """Create an invitation that is valid for an hour."""
        return self.invite.make(
            name=name, allow=allow, caps=caps, addresses=(), until_ms=self.now_ms + HOUR_MS
        ).line

    async def _dial_once(self, peer: bytes, addresses: tuple[Address, ...], _likely: object) -> str:
        secret = self.invite.secret_for(peer)
        self.others[peer].knocked(self.pk, secret)
        return str(addresses[0])

    def knocked(self, peer: bytes, secret: bytes) -> None:
        """Act as the handshake's listener; raise if `peer` would get no response."""
        invitation = invitation_key(secret).public_key
        if self.invite.why_not(peer, invitation) is not None:
            raise Unanswered("no answer")
        self.invite.take(peer, invitation)
        if self.trust.lookup(peer) is None:
            raise Unanswered("closed")


def nodes(directory: Path, *seeds: bytes) -> list[InvitingNode]:
    """Return nodes that can reach each other, with empty trust stores."""
    made = [InvitingNode(directory / seed.decode(), seed) for seed in seeds]
    for node in made:
        node.others = {other.pk: other for other in made if other is not node}
    return made
