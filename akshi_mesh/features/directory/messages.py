"""Encode and decode agent directory queries and responses. Spec: docs/spec/directory.md."""

import re
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field, replace
from typing import Any, Final

from akshi_mesh.features.directory.operations import AgentHealth
from identity import cbor
from identity.errors import Malformed
from sandbox.agent_spec import VERSION_PATTERN
from sandbox.formats.a2a.profile import Profile
from sandbox.formats.agent_schemas import UNKNOWN_SCHEMAS, schemas_in
from sandbox.rules.names import NAME_PATTERN

DIRECTORY: Final = 0x34  # message type
QUESTION: Final = b"\x01"  # the first byte of a query's body
ANSWER: Final = b"\x02"
AGENTS_MAX: Final = 256
ENTRIES_BYTES_MAX: Final = 24 << 10  # bounds how long parsing blocks the event loop
ANSWER_BYTES_MAX: Final = ENTRIES_BYTES_MAX + 1_024
_ENTRY_BYTES: Final = 32  # per-entry overhead, excluding name, description and skills
_HEALTH_KEY_BYTES: Final = 7
_SCHEMAS_KEY_BYTES: Final = 13  # with a string header, and UNKNOWN_SCHEMAS
_STATE: Final = re.compile(r"[a-z-]{1,20}")


@dataclass(frozen=True, slots=True)
class DirectoryAnswer:
    """A peer's list of the agents that this node may use, by name.

    `has_more` is True if the list was truncated.
    """

    agents: dict[str, Profile]
    has_more: bool = False
    health: dict[str, AgentHealth] = field(default_factory=dict)


def pack_answer(
    agents: dict[str, Profile], health: Mapping[str, AgentHealth] | None = None
) -> bytes:
    """Encode a response that lists `agents`, truncating descriptions and skills to fit."""
    names = sorted(agents)[:AGENTS_MAX]
    room = ENTRIES_BYTES_MAX - sum(len(name) + _ENTRY_BYTES for name in names)
    told: dict[str, Any] = {}
    for name in names:
        if health and name in health:
            facts = list(astuple(health[name]))
            if (size := len(cbor.dumps(facts)) + _HEALTH_KEY_BYTES) <= room:
                told[name] = {"health": facts}
                room = room - size
    entries: dict[str, Any] = {}
    for done, name in enumerate(sorted(names, key=lambda name: _weight(agents[name]))):
        entries[name], used = _entry(name, agents[name], room // (len(names) - done))
        room -= used
    _add_schemas(entries, agents, room)
    listed = [entries[name] | told.get(name, {}) for name in names]
    answer: dict[str, Any] = {"agents": listed, "more": len(agents) > len(names)}
    excess = _count_values(answer) - cbor.VALUES_MAX  # a reader would reject the whole response
    for key in ("schemas", "skills", "health"):
        for entry in reversed(listed):
            if excess > 0 and key in entry:
                excess -= 1 + _count_values(entry.pop(key))
    return ANSWER + cbor.dumps(answer)


def _count_values(value: object) -> int:
    if isinstance(value, dict):
        return 1 + len(value) + sum(map(_count_values, value.values()))
    return 1 + sum(map(_count_values, value)) if isinstance(value, list) else 1


def _add_schemas(entries: dict[str, Any], agents: dict[str, Profile], room: int) -> None:
    """Use the remaining `room` to mark the typed agents, and then for the smallest schemas."""
    sizes = {name: len(agents[name].schemas.encode()) for name in entries if agents[name].schemas}
    marked = sorted(sizes, key=sizes.__getitem__)[: room // _SCHEMAS_KEY_BYTES]
    room -= len(marked) * _SCHEMAS_KEY_BYTES
    for name in marked:
        room -= sizes[name]
        entries[name]["schemas"] = agents[name].schemas if room >= 0 else UNKNOWN_SCHEMAS


def unpack_answer(body: bytes) -> DirectoryAnswer:
    """Decode a directory response, ignoring unknown fields.

    Raises:
        Malformed: it is too long, or is not a map with a list of named agents.
    """
    if len(body) > ANSWER_BYTES_MAX:
        raise Malformed("directory", f"the response exceeds {ANSWER_BYTES_MAX} bytes")
    fields: Any = cbor.loads(body[len(ANSWER) :])
    entries = fields.get("agents") if isinstance(fields, dict) else None
    if not isinstance(entries, list) or len(entries) > AGENTS_MAX:
        raise Malformed("directory", f"expected a list of at most {AGENTS_MAX} agents")
    agents = {}
    health = {}
    for entry in entries:
        name = entry.get("name") if isinstance(entry, dict) else None
        if not isinstance(name, str) or not NAME_PATTERN.fullmatch(name):
            raise Malformed("directory", "an agent has no valid name")
        agents[name] = replace(Profile.read(entry), schemas=schemas_in(entry))
        if told := _health(entry.get("health")):
            health[name] = told
    return DirectoryAnswer(agents, fields.get("more") is True, health)


def _health(facts: object) -> AgentHealth | None:
    """Parse an entry's health field. Return None if it is missing or malformed."""
    match facts:
        case [str(state), str(version), int(running), int(waiting), int(parked), *_]:
            is_version = not version or VERSION_PATTERN.fullmatch(version)
            if _STATE.fullmatch(state) and is_version and min(running, waiting) >= 0:
                parked = parked if 0 <= parked <= running else 0
                return AgentHealth(state, version, int(running), int(waiting), int(parked))
    return None


def _weight(profile: Profile) -> int:
    """Estimate the size of an agent's profile, so that short profiles can be encoded first."""
    return len(profile.description) + sum(64 + len(skill.description) for skill in profile.skills)


def _entry(name: str, profile: Profile, room: int) -> tuple[dict[str, Any], int]:
    """Return an agent's entry, truncated to `room` bytes, and the number of bytes it uses."""
    description = profile.description.encode()[:room].decode(errors="ignore")
    used = len(description.encode())
    skills = []
    for skill in profile.skills:
        size = len(cbor.dumps(skill.as_json()))
        if used + size > room:
            break
        used += size
        skills.append(skill.as_json())
    return {"name": name, "description": description, "skills": skills}, used
