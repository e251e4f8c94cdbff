"""The host function that tells an agent which of its grants the task's sender may use.

An assistant builds its model's tools from the result. The result is only advice: the gate still
checks each call. See docs/spec/agent-abi.md.
"""

from dataclasses import dataclass
from typing import Final

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, mount_name
from sandbox.assistant.calls import documents, skills
from sandbox.assistant.calls.base import AssistantCall, json_response
from sandbox.assistant.calls.memory import may_remember
from sandbox.assistant.calls.notes import writable_folders
from sandbox.assistant.calls.offers import has_offers
from sandbox.assistant.calls.schedule_changes import may_pause
from sandbox.assistant.calls.schedules import may_schedule
from sandbox.builtin import PYTHON_ADDRESS, RESEARCH
from sandbox.capabilities.a2a import SELF, pattern_of
from sandbox.capabilities.base import CallContext, Effect, no_flow
from sandbox.rules.endpoint import WEB, EndpointRule, Url
from sandbox.rules.permissions import Use

_ANY_PAGE: Final = Use(Capability.HTTP_FETCH, is_any=True)


@dataclass(frozen=True, slots=True)
class ReadGrants(AssistantCall):
    """Return the folders, hosts and agents that both the agent and the task's sender may use."""

    name = "task.grants"
    capability = None
    effect = Effect.NONE
    flow = no_flow  # the owner wrote every name in the result
    is_synchronous = False

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        permissions = context.ports.permissions
        agents = _agents(context)
        own_documents = documents.own_agents(context, agents)
        grants = {
            "is_owner": permissions is not None and permissions.is_owner(context.task),
            "folders": _folders(context),
            "writable": writable_folders(context),
            "hosts": _hosts(context),
            "has_web": WEB in context.agent.endpoints and _may_use(context, _ANY_PAGE),
            "skills": await skills.descriptions(context),
            "has_schedules": may_schedule(context),
            "is_watcher": may_pause(context),
            "has_memory": may_remember(context),
            "has_offers": has_offers(context),
            "research": _research(context),
            "agents": agents,
            "documents": own_documents,
            "has_documents_rules": documents.have_rules(context, own_documents),
            "may_get_documents": documents.may_get_files(context),
        }
        if agents and (port := context.ports.delegations) and port.late_questions(context.task):
            grants["has_late_question"] = True
        return json_response(grants)


def _may_use(context: CallContext, use: Use) -> bool:
    return use.capability in context.agent.capabilities and context.may_use(use)


def _folders(context: CallContext) -> list[str]:
    names = map(mount_name, context.agent.filesystem_allowed)
    return [f"/{name}" for name in names if _may_use(context, Use(Capability.FILESYSTEM, name))]


def _hosts(context: CallContext) -> list[str]:
    """Return the URL prefixes that the task may GET, such as `https://*.example.org/docs`."""
    prefixes = []
    for rule in context.agent.endpoints:
        if rule.is_web:
            continue
        example = Url(rule.scheme, rule.host.replace("*", "www"), rule.port, rule.path)
        use = Use(Capability.HTTP_FETCH, url=example, method="GET")
        if "GET" in rule.methods and not rule.is_index and _may_use(context, use):
            place = str(EndpointRule(rule.host, rule.scheme, rule.port, rule.path))
            prefixes.append(place if "://" in place else f"https://{place}")
    return list(dict.fromkeys(prefixes))


def _web_agent(context: CallContext, address: str) -> AgentSpec | None:
    """Return the local web agent that an entry of [agents.peers] names, if it names one."""
    node, _, name = address.partition("/")
    labels = context.ports.labels
    spec = labels.spec_of(name) if labels is not None and node == SELF else None
    return spec if spec is not None and spec.world else None


def _research(context: CallContext) -> str:
    """Return the address of a web agent that can research for the task, or ""."""
    for address in context.agent.peers_allowed:
        spec = _web_agent(context, address)
        if spec is None or (spec.builtin == RESEARCH and not spec.search):
            continue
        # The subtask runs with the sender's permissions too.
        may_ask = _may_use(context, Use(Capability.A2A, f"{context.me}/{spec.name}"))
        if may_ask and context.may_use(_ANY_PAGE):
            return address
    return ""


def _agents(context: CallContext) -> dict[str, str]:
    """Return the agents that the task may ask, with the descriptions that the owner pinned.

    An entry of [agents.peers] with a wildcard is listed as written if it covers no pinned agent.
    """
    spec = context.agent
    pinned = {pin.agent: pin.description for pin in spec.peer_descriptions}
    usable = {}
    for line in spec.peers_allowed:
        pattern = pattern_of(line)
        did = pattern.did(me=context.me, resolve=context.resolve)
        for address in [address for address in pinned if pattern.covers(address)] or [line]:
            name = address.partition("/")[2]
            is_itself = (did, name) == (context.me, spec.name)
            has_own_tool = address == PYTHON_ADDRESS or _web_agent(context, address) is not None
            is_offered = did is not None and not (is_itself or has_own_tool)
            if is_offered and _may_use(context, Use(Capability.A2A, f"{did}/{name}")):
                usable[address] = pinned.get(address, "")
    return usable
