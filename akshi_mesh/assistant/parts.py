"""Find the assistant's own services on a running node, which knows them only as ports."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from akshi_mesh.assistant.documents.notes.service import NoteService
    from akshi_mesh.assistant.memory.port import AssistantStore
    from akshi_mesh.assistant.reminders.port import AgentSchedules
    from akshi_mesh.context.node_context import NodeContext


def notes_of(node: NodeContext) -> NoteService:
    return cast("NoteService", node.ports.notes)


def memory_of(node: NodeContext) -> AssistantStore:
    return cast("AssistantStore", node.ports.assistant)


def reminders_of(node: NodeContext) -> AgentSchedules:
    return cast("AgentSchedules", node.ports.schedules)
