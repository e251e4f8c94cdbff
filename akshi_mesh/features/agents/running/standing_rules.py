"""Delete the standing rules whose permissions the owner has removed from runtime.toml by hand.

A reload compares the file with the running agents. A start has no such agents, so the node keeps a
list of the rules that are in force, in rows of `agent_records`. A rule that was on that list and is
no longer in force has lost its permission. A rule that was never in force is left alone, because
the owner may have written it ahead of its permission.
"""

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog

from akshi_mesh.config.model import Config
from akshi_mesh.config.stale_rules import StaleRule, dids_by_name, rules_in_force, stale_rules
from akshi_mesh.process.config_change import config_file, delete_stale_rules
from akshi_mesh.process.home import Home
from identity.files import load_trust
from identity.keys import Did
from identity.trust import TrustStore
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.a2a import SELF
from sync.errors import StorageUnavailable
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

log = structlog.get_logger()

_KIND: Final = "in-force"  # of the rows in `agent_records`


def drop_at_start(home: Home, database: Database, config: Config, me: Did) -> bool:
    """Delete the rules that lost their permissions since the last run. Return whether any did."""
    names = {spec.name for spec in config.agents}
    earlier = {rule for rule in _stored(database) if rule.agent in names}
    if not earlier or config.source is None:
        return False
    stale = earlier - _in_force(config.agents, _dids(load_trust(home.path), me))
    notes = delete_stale_rules(Path(config.source), sorted(stale))
    for note in notes:
        log.warning("config.stale_rule", why=note)
    return bool(notes)


def drop_at_reload(node: NodeContext, spec: AgentSpec) -> list[str]:
    """Delete the rules that the running agent loses with the settings `spec`. Return notes."""
    running = node.agents.get(spec.name)
    stale = stale_rules([running], [spec], dids_by_name(node.trust.store)) if running else []
    return delete_stale_rules(config_file(node.config, node.home), stale)


def attach(node: NodeContext) -> None:
    """Keep the stored list equal to the rules of the running agents."""

    def save(_change: object = None) -> None:
        with suppress(StorageUnavailable):  # the next change or start tries again
            _store(
                node.database, _in_force(node.agents.values(), _dids(node.trust.store, node.did))
            )

    save()
    node.follow(save, after_agents=True)
    node.agent_added.append(save)


def _dids(store: TrustStore, me: Did) -> dict[str, str]:
    return dids_by_name(store) | {SELF: str(me)}


def _in_force(specs: Iterable[AgentSpec], dids: Mapping[str, str]) -> set[StaleRule]:
    return {rule for spec in specs for rule in rules_in_force(spec, dids)}


def _stored(database: Database) -> set[StaleRule]:
    found: set[StaleRule] = set()
    sql = "SELECT agent, json FROM agent_records WHERE kind = ?"
    for agent, text in database.rows(sql, (_KIND,)):
        with suppress(ValueError, TypeError):  # a damaged row must not keep the node from starting
            found |= {StaleRule(agent, tuple(place), rule) for place, rule in json.loads(text)}
    return found


def _store(database: Database, rules: set[StaleRule]) -> None:
    if rules == _stored(database):
        return
    with database.transaction():
        database.execute("DELETE FROM agent_records WHERE kind = ?", (_KIND,))
        for agent in {rule.agent for rule in rules}:
            own = sorted((rule.place, rule.text) for rule in rules if rule.agent == agent)
            row = (agent, _KIND, json.dumps(own))
            database.execute("INSERT INTO agent_records VALUES (?, ?, ?)", row)
