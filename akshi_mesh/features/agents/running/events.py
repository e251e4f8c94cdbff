"""Serve the host calls for events, and delete the events whose task, sender or agent is gone.

A party is one of these:

    did:key:…                        a node, with all of its agents and clients
    did:key:ME/client.NAME#DIGEST    an API client of this node, while it has one token

The task engine deletes the events of an agent or a peer that is removed while the node runs.
"""

import hashlib
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.labels.store import label_from, text_of
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import settled_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.keys import Did
from sandbox.capabilities.a2a import AgentAddress
from sandbox.capabilities.labels import TaskLabel
from sandbox.errors import FaultCode, MalformedInput, PortRefused
from sandbox.ports import TaskRun
from sandbox.rules.labels import Label
from sandbox.rules.names import CLIENT
from sandbox.rules.permissions import client_in
from sync.tasks.early_events import PER_PARTY_MAX, PER_SPONSOR_MAX, StoredEvent, Topic

_UNLABELED: Final = Label.unknown("events from before its labels")
_SENDER_FORMS: Final = "expected a node, NODE/AGENT or self/client.NAME as the sender"


@dataclass(eq=False, repr=False)
class EventAdapter:
    """Implements `EventPort`, which documents its methods. They raise PortRefused."""

    node: NodeContext

    def __post_init__(self) -> None:
        self._me = str(self.node.did)
        self._events = self.node.tasks.events

    # --- parties ----------------------------------------------------------------------------------

    @refuse_without_storage()
    def party_of(self, task: TaskRun, sender: str | None) -> str:
        if sender is not None:
            return self._party_named(sender)
        # The originator skips the local agents, and its node is the one that signed the task.
        did = task.originator.partition("/")[0]
        if did != self._me:
            return did
        client = self.node.tasks.sent.client_of(task.id)
        if not client and not client_in(task.chain):
            return self._me
        # The end of a token takes the client's name off its tasks, so they cannot use the next one.
        if not (party := client and self._party_of_client(client)):
            raise PortRefused(FaultCode.NOT_ALLOWED, "the token that sent this task has ended")
        return party

    def _party_named(self, sender: str) -> str:
        name, _, agent = sender.partition("/")
        try:
            did = AgentAddress(name, "any").did(me=self._me, resolve=self._resolve)
        except MalformedInput:
            raise PortRefused(FaultCode.INVALID, f"{_SENDER_FORMS}, not {sender!r}") from None
        if did is None:
            raise PortRefused(FaultCode.NOT_ALLOWED, f"no trusted peer has the name {name}")
        if did.startswith("@"):
            raise PortRefused(FaultCode.INVALID, f"{_SENDER_FORMS}, but {name} is a pool")
        if did != self._me or not agent.startswith(CLIENT):
            return did
        client = agent.removeprefix(CLIENT)
        if not (party := self._party_of_client(client)):
            raise PortRefused(FaultCode.NOT_ALLOWED, f"no API client has the name {client!r}")
        return party

    def _resolve(self, petname: str) -> str | None:
        trusted = self.node.trust.store.by_petname(petname)
        return str(trusted.did) if trusted else None

    def _party_of_client(self, client: str) -> str:
        """Return the party of the client's current token, or "" if there is no such client."""
        hop = f"{self._me}/{CLIENT}{client}"
        token_hash = self.node.clients.token_of(hop)
        return f"{hop}#{hashlib.sha256(token_hash).hexdigest()[:32]}" if token_hash else ""

    # --- for the host calls -----------------------------------------------------------------------

    @refuse_without_storage()
    def add(self, task: TaskRun, key: str, data_json: str) -> None:
        topic = Topic(task.agent, self.party_of(task, None), key)
        sponsor = self._sponsor_of(topic.party)
        self._require_room(topic, sponsor)
        labels = self.node.ports.labels
        label = labels.current(task.id) if labels else None
        event = StoredEvent(
            sponsor=sponsor,
            task_id=task.id,
            first_task_id=self._first_task_of(task.id),
            created_ms=settled_ms(),
            label=None if label is None else text_of(label),
            data=data_json,
        )
        self._events.add(topic, event)
        self.node.tasks.running.note_act(task.id)  # a cancellation now runs its cleanup
        self.node.tasks.parked.wake(topic.wake_key)

    def _sponsor_of(self, party: str) -> bytes | None:
        if party.startswith(self._me):
            return None
        peer = Did.parse(party).public_key
        sponsor = self.node.trust.sponsor_of(peer)
        return None if sponsor == peer else sponsor

    def _require_room(self, topic: Topic, sponsor: bytes | None) -> None:
        if self._events.count(topic.agent, topic.party) >= PER_PARTY_MAX:
            whose = f"{PER_PARTY_MAX:,} events of this sender"
        elif sponsor and self._events.count_sponsored(topic.agent, sponsor) >= PER_SPONSOR_MAX:
            whose = f"{PER_SPONSOR_MAX:,} events of the nodes that share this sender's quota"
        else:
            return
        why = f"the event was not stored: {topic.agent} has {whose} that no task has received"
        raise PortRefused(FaultCode.RATE_LIMITED, why)

    def _first_task_of(self, task_id: bytes) -> bytes:
        """Return the task from which this node's agents delegated `task_id`, or else that task.

        Erasing it also erases its subtasks, but can only find them while their rows exist.
        """
        while (sent := self.node.tasks.sent.get(task_id)) and sent.origin_task:
            task_id = sent.origin_task
        return task_id

    @refuse_without_storage()
    def take(self, task: TaskRun, party: str, key: str) -> str | None:
        self.node.tasks.pauses.qualify(task.id)
        number = self._events.oldest(Topic(task.agent, party, key), settled_ms())
        if number is None:
            return None
        event = self._events.take(number)
        labels = self.node.ports.labels
        if labels is not None and labels.current(task.id) is not None:
            label = _UNLABELED if event.label is None else label_from(event.label)
            labels.keep(task.id, TaskLabel(label))
        return event.data

    @refuse_without_storage()
    def has(self, task: TaskRun, party: str, key: str) -> bool:
        return self._events.oldest(Topic(task.agent, party, key), settled_ms()) is not None

    def wake_key(self, task: TaskRun, party: str, key: str) -> bytes:
        return Topic(task.agent, party, key).wake_key

    # --- deletion ---------------------------------------------------------------------------------

    async def erase_task(self, _peer: bytes, task_id: bytes) -> None:
        with self.node.database.joined():
            self._events.delete_of_task(task_id)

    def delete_of_client(self, client: str) -> None:
        with self.node.database.joined():
            for _, party in self._events.owners():
                if party.startswith(f"{self._me}/{CLIENT}{client}#"):
                    self._events.delete_of_party(party)

    def delete_orphans(self) -> None:
        """Delete the events of the agents and parties that were removed while the node was off."""
        with contained("conversation.kept"):
            for agent, party in self._events.owners():
                with self.node.database.joined():
                    if agent not in self.node.agents:
                        self._events.delete_of_agent(agent)
                    if self._is_removed(party):
                        self._events.delete_of_party(party)

    def _is_removed(self, party: str) -> bool:
        did, _, client = party.partition("#")[0].partition(f"/{CLIENT}")
        if did == self._me:
            return bool(client) and party != self._party_of_client(client)
        # Not being trusted is not enough, because a peer may have yet to present its grant again.
        peer = Did.parse(did).public_key
        trust = self.node.trust
        was_removed = peer in trust.former_peers() or trust.members.is_revoked(peer)
        return was_removed and not trust.is_trusted(peer)

    async def delete_expired(self) -> None:
        has_more = True
        while has_more:
            with self.node.database.joined():
                has_more = self._events.purge(settled_ms())
            await trio.lowlevel.checkpoint()


def attach(node: NodeContext) -> None:
    """Give the agents of a running node their events."""
    node.ports.events = events = EventAdapter(node)
    node.starts.append(events.delete_orphans)
    node.task_erased.append(events.erase_task)
    node.client_removed.append(events.delete_of_client)
    node.erasure.steps.append(events.delete_expired)
