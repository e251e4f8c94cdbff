"""The host function that reads the skills which the owner added to an agent.

A skill counts as the owner's instructions, like a system prompt, so reading one adds nothing to the
task's label. Only the owner's tasks may read skills. See docs/spec/agent-abi.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from sandbox.assistant.calls.base import AssistantCall, json_response
from sandbox.assistant.ports import own_ports
from sandbox.capabilities.base import THREAD_MS, CallContext, Effect, no_flow
from sandbox.errors import ActFailed, FaultCode
from sandbox.rules.skill_pins import SkillPin

TARGET_CHARS_MAX: Final = 200  # in the audit log
PARSE_MS_PER_MIB: Final = 5.0  # a thread that parses JSON holds the GIL


@dataclass(frozen=True, slots=True)
class StoredSkill:
    """A skill's description, and its text files by relative path."""

    description: str
    files: Mapping[str, str]


class SkillPort(Protocol):
    """The node's copies of skills."""

    def known_description(self, pin: SkillPin) -> str | None:
        """Return a skill's description without I/O, or None if it was never loaded."""

    def load(self, pin: SkillPin) -> StoredSkill:
        """Read a skill and verify its hash. This blocks. Raises ActFailed."""


def _usable_pins(context: CallContext) -> tuple[SkillPin, ...]:
    permissions = context.ports.permissions
    is_owner = permissions is not None and permissions.is_owner(context.task)
    return context.agent.pinned_skills if is_owner and context.ports.skills else ()


async def _load(context: CallContext, pin: SkillPin) -> StoredSkill:
    port = own_ports(context.ports).skills
    assert port is not None, "no pin is usable without the port"
    skill = await context.in_thread(partial(port.load, pin))
    context.charge(THREAD_MS + PARSE_MS_PER_MIB * sum(map(len, skill.files.values())) / (1 << 20))
    return skill


async def descriptions(context: CallContext) -> dict[str, str]:
    """Return the descriptions of the skills that the task may read, by name."""
    found = {}
    for pin in _usable_pins(context):
        port = own_ports(context.ports).skills
        assert port is not None, "no pin is usable without the port"
        known = port.known_description(pin)
        try:
            found[pin.name] = known or (await _load(context, pin)).description
        except ActFailed as failure:
            if failure.fault.code is not FaultCode.UNAVAILABLE:
                raise
            # The skill stays listed, so that the model can tell the user what is wrong.
            found[pin.name] = f"Unavailable: {failure.fault.why}."
    return found


@dataclass(frozen=True, slots=True)
class ReadSkill(AssistantCall):
    """Return a text file of a skill, and the paths of all of them. `text` is `SKILL/PATH`."""

    name = "task.read-skill"
    past_tense = "read the skill"
    capability = None
    effect = Effect.READ
    flow = no_flow
    is_synchronous = False

    @property
    def target(self) -> str:
        return self.text[:TARGET_CHARS_MAX]

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        name, _, path = self.text.partition("/")
        pin = next((pin for pin in _usable_pins(context) if pin.name == name), None)
        if pin is None:
            raise ActFailed(FaultCode.INVALID, "this task has no skill of that name")
        files = (await _load(context, pin)).files
        if path not in files:
            raise ActFailed(FaultCode.INVALID, f"the skill {name} has no text file at that path")
        return json_response({"text": files[path], "files": list(files)})
