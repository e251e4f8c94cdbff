"""Add skills to an agent, list them, and remove them.

An assistant's skills are pinned in runtime.toml, and read through a host call. A coding agent finds
skills itself, so they are copied into the home that its workspaces start with. There, the content
ID of the agent's directory pins them.
"""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.skills.folder import (
    InvalidSkill,
    SkillFolder,
    find_skills,
    read_skill,
)
from akshi_mesh.assistant.skills.store import SkillStore
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.operations import FoundSkill, FoundSkills, SkillInfo
from akshi_mesh.process.config_change import changing
from akshi_mesh.process.folders import replacing_folder
from akshi_mesh.process.installer import make_world_readable
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT
from sandbox.errors import ActFailed
from sandbox.rules.skill_pins import SkillPin

# Most coding agents read ~/.agents/skills. These have a directory of their own.
_OWN_SKILL_HOMES: Final = (".qwen", ".claude")


def preview_skills(node: EditedNode, name: str, path: str) -> FoundSkills:
    """Describe the skills at `path` that the agent `name` would get. Raises UsageError."""
    return _described(_spec(node, name), *_find(path))


def add_skills(node: EditedNode, name: str, path: str, digests: Sequence[str]) -> FoundSkills:
    """Copy the skills at `path` for the agent `name`, replacing any that have the same names.

    Raises:
        UsageError: There is no usable skill, or `digests` is given and the files no longer match.
    """
    spec = _spec(node, name)
    skills, problems = _find(path)
    if digests and set(digests) != {skill.digest for skill in skills}:
        raise UsageError(f"{path} changed while its skills were being added; add them again")
    if spec.workspace:
        with _changing_home(node, spec) as folder:
            for skill in skills:
                _write_folder(folder, skill)
    else:
        added = [SkillStore(node.home).add(skill) for skill in skills]
        with _changing_pins(node, name) as pins:
            pins |= {pin.name: pin for pin in added}
    return _described(spec, skills, problems)


def remove_skill(node: EditedNode, name: str, skill: str) -> list[SkillInfo]:
    """Remove one of an agent's skills, and return the others. Raises NotFound, UsageError."""
    spec = _spec(node, name)
    if all(info.name != skill for info in list_skills(node, name)):
        why = f"{name} has no skill {skill[:80]!r}"
        raise NotFound(why, hint=f"akshi-node agents skills {name}")
    if spec.workspace:
        with _changing_home(node, spec) as folder:
            shutil.rmtree(folder / skill)
    else:
        with _changing_pins(node, name) as pins:
            del pins[skill]
    return list_skills(node, name)


def list_skills(node: EditedNode, name: str) -> list[SkillInfo]:
    """Return the skills of the agent `name`. Raises UnknownAgent."""
    spec = node.spec(name)
    found = []
    for pin in spec.pinned_skills:
        try:
            found.append(SkillInfo(pin.name, SkillStore(node.home).load(pin).description))
        except ActFailed as failure:
            found.append(SkillInfo(pin.name, "", failure.fault.why))
    for folder in sorted(_home_folder(spec).glob("[!.]*/")) if spec.workspace else ():
        try:
            found.append(SkillInfo(folder.name, read_skill(folder).description))
        except InvalidSkill as invalid:
            found.append(SkillInfo(folder.name, "", str(invalid)))
    return found


def _spec(node: EditedNode, name: str) -> AgentSpec:
    spec = node.spec(name)
    if spec.url or spec.world or spec.builtin not in ("", ASSISTANT):
        why = "only the assistant, coding agents and agents with their own code can have skills"
        raise UsageError(f"could not change the skills of {name}: {why}")
    return spec


def _find(path: str) -> tuple[list[SkillFolder], list[str]]:
    if not path.startswith(("/", "~/")) or "\0" in path:
        raise UsageError(f"{path[:200]!r}: expected an absolute path, starting with / or ~/")
    return find_skills(Path(path).expanduser())


def _described(
    spec: AgentSpec, skills: Sequence[SkillFolder], problems: Sequence[str]
) -> FoundSkills:
    found = []
    for skill in skills:
        unreadable = () if spec.workspace else skill.files.keys() - skill.texts.keys()
        left_out = tuple(sorted({*skill.links, *unreadable}))
        found.append(
            FoundSkill(skill.name, skill.description, skill.digest, skill.has_scripts, left_out)
        )
    return FoundSkills(tuple(found), tuple(problems), runs_scripts=bool(spec.workspace))


@contextmanager
def _changing_pins(node: EditedNode, name: str) -> Iterator[dict[str, SkillPin]]:
    """Yield an agent's pins by skill name, then save the changes and reload the node."""
    with changing(node.path()) as edit:
        spec = edit.check().agent(name)
        pins = {pin.name: pin for pin in spec.pinned_skills}
        yield pins
        _write_pins(edit, spec, list(pins.values()))
    node.reload()
    in_use = [pin for agent in node.last_config().agents for pin in agent.pinned_skills]
    SkillStore(node.home).prune(in_use)


def _write_pins(edit: ConfigEdit, spec: AgentSpec, pins: Sequence[SkillPin]) -> None:
    agent = edit.agent(spec.name)
    if not pins:
        edit.remove((*agent, "pinned_skills"))
        return
    edit.set((*agent, "pinned_skills"), sorted(map(str, pins)))
    if spec.builtin == ASSISTANT:
        edit.set((*agent, "grant_tools"), True)


def _home_folder(spec: AgentSpec) -> Path:
    home = Path(spec.source, "home")
    own = next((name for name in _OWN_SKILL_HOMES if (home / name).is_dir()), ".agents")
    return home / own / "skills"


@contextmanager
def _changing_home(node: EditedNode, spec: AgentSpec) -> Iterator[Path]:
    """Yield a coding agent's skills directory, then approve the agent's changed files."""
    name = spec.name
    if spec.is_pinned:
        why = "wasm_cid pins its files; remove that setting first"
        raise UsageError(f"could not change the skills of {name}: {why}")
    # Otherwise, adding a skill would also approve changes that the owner has never seen.
    if node.call(operations.approved, name) not in ("", file_cid(spec)):
        why = f"could not change the skills of {name}: its files have unapproved changes"
        raise UsageError(why, hint=f"akshi-node agents reload {name} --approve")
    folder = _home_folder(spec)
    for directory in (folder.parent.parent, folder.parent, folder):
        if not directory.exists():
            directory.mkdir()
            make_world_readable(directory)
    yield folder
    if node.is_running:
        node.call(operations.reload, name, cid=file_cid(spec))
    else:
        node.call(operations.approve, name, file_cid(spec))


def _write_folder(parent: Path, skill: SkillFolder) -> None:
    with replacing_folder(parent / skill.name, prefix=".new") as new:
        for path, data in skill.files.items():
            (new / path).parent.mkdir(parents=True, exist_ok=True)
            (new / path).write_bytes(data)
            (new / path).chmod(0o700 if path in skill.executables else 0o600)
        make_world_readable(new)
