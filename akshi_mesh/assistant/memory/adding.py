"""Add an untrusted fact from another device's backup, for `restore --data-only`."""

import json
from dataclasses import dataclass

from akshi_mesh.api.shapes import AddOutcome
from akshi_mesh.assistant.memory.owner import OwnerMemory
from akshi_mesh.assistant.memory.port import AssistantStore
from akshi_mesh.context.heirs import heir_of
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.memory.operations import CopiedFact
from akshi_mesh.process.machine_clock import wall_ms
from identity.errors import Malformed
from identity.keys import Did
from sandbox.assistant.calls.memory import FACT_CHARS_MAX


@dataclass(frozen=True, slots=True)
class FactAdder:
    """Stores restored facts, within the same limits as facts that an agent remembers."""

    node: NodeContext
    store: AssistantStore
    owner: OwnerMemory

    def add(self, agent: str, device: bytes, fact: CopiedFact, *, is_preview: bool) -> AddOutcome:
        """Store a fact from the backup of `device`. With `is_preview`, only return the outcome."""
        if not fact.text.strip() or len(fact.text) > FACT_CHARS_MAX:
            return "invalid"
        if "/" in fact.principal:  # an agent or an API client, whose name means nothing here
            return "foreign"
        try:
            keys = [Did.parse(did).public_key for did in (fact.principal, *fact.causes)]
        except Malformed:
            return "invalid"
        # A fact is only restored if one of the owner's devices takes over from each of its senders.
        heirs = [heir for key in keys if (heir := heir_of(self.node, device, key))]
        if len(heirs) < len(keys):
            return "foreign"
        writer, *causing_devices = heirs
        scope = self.owner.scope_of_chat(agent, writer)
        if any(text == fact.text for _, text, _ in self.store.facts_in(agent, scope)):
            return "present"
        if self.store.is_full(agent, scope, is_private=fact.is_private):
            return "full"
        if not is_preview:
            causes = sorted({str(Did(key)) for key in causing_devices if key != self.node.me})
            at_ms = max(0, min(fact.at_ms, wall_ms()))  # the backup may claim any time
            with self.node.database.transaction():
                # The same fact may already exist, but be hidden because a lost device caused it.
                self.node.database.execute(
                    "INSERT INTO memory_facts (agent, principal, text, at_ms, is_private, causes)"
                    " VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE"
                    " SET causes = excluded.causes, is_private = is_private OR excluded.is_private",
                    (agent, scope.writer, fact.text, at_ms, fact.is_private, json.dumps(causes)),
                )
        return "new"
