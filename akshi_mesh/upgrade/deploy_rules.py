"""Write the limits of release 0.11 into stored deploy rules, whose default limits have risen."""

from contextlib import suppress
from dataclasses import replace
from typing import Final

from akshi_mesh.features.deploy.ceiling import DeployCeiling
from identity.errors import Malformed
from sync.storage.database import Database

OLD_LIMITS: Final = {"memory_mb": 64, "fuel": 10_000_000_000, "scratch_mb": 64}


def keep_limits(database: Database) -> list[str]:
    """Add the limits that each rule lacks, in the caller's transaction. Return the notes."""
    if not database.has_table("deploy_rights"):
        return []
    rows = database.rows("SELECT key, record FROM deploy_rights")
    for key, record in rows:
        with suppress(Malformed):  # a corrupt rule allows nothing
            rule = DeployCeiling.decode(record)
            named = {limit.partition("=")[0] for limit in rule.limits}
            added = {f"{name}={limit}" for name, limit in OLD_LIMITS.items() if name not in named}
            upgraded = replace(rule, limits=rule.limits | added).encode()
            database.execute("UPDATE deploy_rights SET record = ? WHERE key = ?", (upgraded, key))
    return ["each deploy rule now names the limits that it had by default"] if rows else []
