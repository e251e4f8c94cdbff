"""Route the assistant's host calls, and serve those for skills and reminders."""

from akshi_mesh.assistant.parts import notes_of
from akshi_mesh.assistant.reminders.changes import ScheduleChanges
from akshi_mesh.assistant.reminders.port import AgentSchedules
from akshi_mesh.assistant.reminders.undoing import ScheduleUndo
from akshi_mesh.assistant.skills.store import SkillStore
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.schedule.service import ScheduleService
from sandbox.assistant.calls.routes import ROUTES
from sandbox.assistant.ports import own_ports
from sandbox.ports import TaskRun
from sandbox.rules.time_zone import LOCAL


def fill_ports(node: NodeContext, service: ScheduleService) -> None:
    labels = node.ports.labels
    assert labels is not None, "a running node has labels"
    assert node.ports.permissions is not None, "a running node has permissions"
    assert service.editor is not None, "a running node can edit its configuration"

    def confirm(task: TaskRun, sentence: str, quote: str) -> None:
        node.task.confirm(task, sentence, quote)  # `node.task` is built later

    agent_schedules = AgentSchedules(
        service.stored,
        node.ports.permissions,
        received=node.tasks.received.get,
        configured=service.configured,
        confirm=confirm,
        undo=ScheduleUndo(service.stored, notes_of(node).turns, confirm),
        will_tell_owner=lambda agent, device: node.owner_reach.will_tell(agent, device),
        zone_of=lambda name: (spec.timezone if (spec := labels.spec_of(name)) else "") or LOCAL,
    )
    node.ports.routes = ROUTES
    own_ports(node.ports).schedules = agent_schedules
    own_ports(node.ports).schedule_changes = ScheduleChanges(
        agent_schedules, service.editor.set_zone
    )
    own_ports(node.ports).skills = SkillStore(node.home)
