"""The host functions that tell an assistant the date, and when its messages were sent."""

from dataclasses import dataclass

from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.base import AssistantCall, assistant_of, json_response
from sandbox.assistant.ports import own_ports
from sandbox.capabilities.base import Allow, CallContext, Deny, Effect, NodeState, no_flow
from sandbox.errors import FaultCode
from sandbox.rules.time_zone import describe_date, describe_time


@dataclass(frozen=True, slots=True)
class ReadDate(AssistantCall):
    """Return today's date and the time zone of the schedule or agent, as text for a prompt."""

    name = "task.date"
    capability = None
    effect = Effect.NONE
    flow = no_flow

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        if not agent.timezone:  # the machine's time zone hints at the owner's location
            return Deny(
                FaultCode.NOT_ALLOWED,
                f"cannot provide the date: agent {agent.name} has no timezone setting",
            )
        return Allow()

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = own_ports(context.ports).assistant
        local_name = port.local_zone_name() if port else ""
        zone = _zone_of(context)
        return json_response(describe_date(context.wall_ms(), zone, local_name=local_name))


@dataclass(frozen=True, slots=True)
class ReadMessageTimes(AssistantCall):
    """Return when the task and the conversation's earlier requests were sent."""

    name = "task.message-times"
    capability = None
    effect = Effect.NONE
    flow = no_flow

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = assistant_of(context)
        zone = _zone_of(context)
        local_name = port.local_zone_name()
        # Without the setting, a local time would reveal the machine's time zone.
        has_zone = bool(context.agent.timezone)
        times = {
            key: (at_ms, describe_time(at_ms, zone, local_name=local_name) if has_zone else "")
            for key, at_ms in port.message_times(context.task).items()
        }
        return json_response(times)


def _zone_of(context: CallContext) -> str:
    """Return the time zone of the schedule that started the task, or else the agent's."""
    terms = context.ports.run_terms(context.task.id) if context.ports.run_terms else None
    return (terms.timezone if terms else "") or context.agent.timezone
