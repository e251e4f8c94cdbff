"""Label the data that an agent stored before the upgrade gave it labels.

Data without a label counts as untrusted and private, so every task that reads it would need
approval for its next request. The upgrade labels it by the sources that the agent may read instead.

That takes two steps, because a command can upgrade a stopped node. The agent's permissions are
recorded at once, before the command can revoke one. The data is labeled at the next start, when the
secrets are unlocked that decide which hosts are private.
"""

import json
from collections.abc import Collection, Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import Final

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.changes.private_sources import private_sources
from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.features.agents.packages.records import TABLE
from identity.keys import Did
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.labels import DATABASE, JOURNAL, TaskLabel, journal_store
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.labels import ATTACHMENT, CLEAN, Label
from sandbox.rules.origins import is_attached
from sync.storage.database import Database
from sync.tasks import dialogue
from sync.tasks.conversations import received_key
from sync.tasks.fragments import CONVERSATIONS, MESSAGES

_KIND: Final = "unlabeled"  # of the rows in `agent_records`


@dataclass(frozen=True, slots=True)
class _Sources:
    """What an agent may read. `private` sources are untrusted too, and `endpoints` are rules."""

    private: list[str]
    outside: list[str]
    endpoints: list[str]
    journals: list[str]


def record_sources(database: Database, agents: Sequence[AgentSpec]) -> None:
    """Record what each of `agents` may read, for `label_stored_data`."""
    with database.transaction(fsync=True):
        database.execute(TABLE)
        for spec in agents:
            row = (spec.name, _KIND, json.dumps(asdict(_sources_of(spec))))
            database.execute("INSERT OR IGNORE INTO agent_records VALUES (?, ?, ?)", row)


def label_stored_data(node: NodeContext, secret_places: Collection[EndpointRule]) -> None:
    """Label the journal, database and conversations of each recorded agent, before it runs.

    `secret_places` are the endpoints that get a secret. Existing labels stay, even cleared ones.
    """
    database = node.database
    sql = "SELECT agent, json FROM agent_records WHERE kind = ?"
    for agent, text in database.rows(sql, (_KIND,)):
        with database.transaction(fsync=True):
            if agent in node.agents and node.agents[agent].labels:
                sources = _Sources(**json.loads(text))
                _label_agent(node, agent, _label_of(node, agent, sources, secret_places))
            sql = "DELETE FROM agent_records WHERE agent = ? AND kind = ?"
            database.execute(sql, (agent, _KIND))


def _sources_of(spec: AgentSpec) -> _Sources:
    private = set(private_sources(spec, set())).difference(spec.journal_caps)
    if Capability.A2A in spec.capabilities:
        private.update(f"agent:{address}" for address in spec.peers_allowed)
    endpoints = spec.endpoints if Capability.HTTP_FETCH in spec.capabilities else ()
    return _Sources(
        private=sorted(private),
        outside=[f"mcp:{server.name}" for server in spec.mcp_servers],
        endpoints=list(map(str, endpoints)),
        journals=[*spec.journals_allowed, *([spec.name] if spec.owns_journal(spec.name) else [])],
    )


def _label_of(
    node: NodeContext, agent: str, sources: _Sources, secret_places: Collection[EndpointRule]
) -> Label:
    label = CLEAN
    for source in sources.private:
        label |= Label.unknown(source)
    for source in sources.outside:
        label |= Label.from_outside(source)
    for rule in map(EndpointRule.parse, sources.endpoints):
        has_secret = any(rule.covers_host(place.host) for place in secret_places)
        origin = Url(rule.scheme, rule.host, rule.port).origin
        label |= Label.of(origin, is_outside=True, is_private=has_secret)
    labels = node.ports.labels
    assert labels is not None, "a running node has labels"
    for journal in sources.journals:
        label |= labels.of_entries(journal)
        if journal != agent:
            label |= labels.of_store(agent, journal_store(agent, journal))
    return label


def _label_agent(node: NodeContext, agent: str, label: Label) -> None:
    """Give an agent's data `label`, and the labels of the messages in its conversations."""
    tasks: dict[bytes, bytes] = {}
    for key, peer, task_id, message in _messages(node.database, agent):
        tasks[task_id] = key
        if peer != node.me and not node.approvals.may_vote(str(Did(peer))):
            label |= Label.from_outside(f"peer:{node.name_of(peer)}")
        sent = json.loads(message)
        if sent.get("role") != dialogue.AGENT and any(map(is_attached, sent.get("parts", ()))):
            label |= Label.unknown(ATTACHMENT)
    store = LabelStore(node.database)
    for kind in (JOURNAL, DATABASE):
        if store.of_store(agent, kind) is None and store.has_data(agent, kind, node.home):
            store.mark(agent, kind, label)
    for task_id, key in tasks.items():
        if store.of_task(task_id) is None:
            store.keep(task_id, TaskLabel(label), conversation=key)


def _messages(database: Database, agent: str) -> Iterator[tuple[bytes, bytes, bytes, str]]:
    """Yield the conversation key, node, task and JSON of each message between `agent` and a user.

    Conversations with other agents and API clients are left out, and stay untrusted and private.
    """
    conversations = f"SELECT key, peer, context_id FROM {CONVERSATIONS} WHERE agent = ?"  # noqa: S608
    messages = f"SELECT task_id, message FROM {MESSAGES} WHERE key = ?"  # noqa: S608
    for key, peer, context_id in database.rows(conversations, (agent,)):
        if key == received_key(peer, agent, context_id, ()):
            for task_id, message in database.rows(messages, (key,)):
                yield key, peer, task_id, message
