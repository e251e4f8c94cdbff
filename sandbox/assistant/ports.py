"""The types of the assistant's fields of `Ports`, which the rest of the sandbox may not import."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, cast

if TYPE_CHECKING:
    from sandbox.assistant.calls.base import AssistantPort
    from sandbox.assistant.calls.notes import NotePort
    from sandbox.assistant.calls.offers import OfferPort
    from sandbox.assistant.calls.recall import RecallPort
    from sandbox.assistant.calls.schedule_changes import ScheduleChangePort
    from sandbox.assistant.calls.schedules import SchedulePort
    from sandbox.assistant.calls.skills import SkillPort
    from sandbox.ports import Ports


class AssistantPorts(Protocol):
    assistant: AssistantPort | None
    recall: RecallPort | None
    notes: NotePort | None
    offers: OfferPort | None
    skills: SkillPort | None
    schedules: SchedulePort | None
    schedule_changes: ScheduleChangePort | None


def own_ports(ports: Ports) -> AssistantPorts:
    """Return `ports` with these types. Set the fields through it too, so that mypy checks them."""
    return cast("AssistantPorts", ports)
