"""The part of trust in `fsck` and `backup`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from akshi_mesh.process.home import Home
    from sync.journal.messages import Policy
    from sync.storage.database import Database


def stored_policy(home: Home, config: Config, database: Database) -> Policy:
    from akshi_mesh.features.trust.manager import TrustManager
    from akshi_mesh.features.trust.members import MemberBook
    from akshi_mesh.features.trust.peer_policy import PeerPolicy
    from akshi_mesh.process.home import did_of
    from akshi_mesh.process.machine_clock import wall_ms

    me = did_of(home).public_key
    trust = TrustManager(home.path, now_ms=wall_ms)
    if database.has_table("revoked_strangers"):
        rows = database.rows("SELECT author FROM revoked_strangers")
        trust.set_revoked_strangers(frozenset(author for (author,) in rows))
    trust.members = MemberBook(
        database,
        trust,
        me=lambda: me,
        network=lambda: config.mesh.network,
        note=lambda _code, _key, _facts: None,  # only changes are audited
    )
    return PeerPolicy({}, journals=config.journals, me=me, trust=trust)
