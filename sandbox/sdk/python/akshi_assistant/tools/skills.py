"""The tool for the skills that the owner added: `read_skill`.

The system prompt lists each skill's name and description, and the model loads the rest when it
needs it. The docstring of the tool function is sent to the model.
"""

import posixpath
from dataclasses import replace
from typing import TYPE_CHECKING

from akshi_assistant.files.pagination import text_part
from akshi_assistant.node import call_node
from akshi_assistant.tools.base import Tool, tool_of

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

_MAIN = "SKILL.md"
PART_CHARS = 64_000  # instructions should arrive whole; published ones have up to 52,000 characters
FILES_SHOWN_MAX = 60
_INTRODUCTION = (
    "If one of these skills fits the task, read it first, and follow it. "
    "You cannot run a skill's scripts."
)


def tools(grants: Grants) -> list[Tool]:
    """Return `read_skill`, if the task may use a skill."""
    if not grants.skills:
        return []
    lines = [f"- {name}: {description}" for name, description in grants.skills.items()]
    instructions = "\n".join([_INTRODUCTION, *lines])
    return [replace(_READ_SKILL, instructions=instructions, is_trusted=True)]


def read_skill(name: str, file: str = _MAIN, part: int = 1) -> str:
    """Read a skill, or one of its files."""
    file = posixpath.normpath(file.partition("#")[0] or _MAIN)  # as Markdown links write it
    skill = call_node("skill", f"{name}/{file}")
    # The result counts as instructions, so it must never repeat the model's arguments.
    text = text_part(skill["text"], part, PART_CHARS)
    others = [path for path in skill["files"] if path != _MAIN]
    if file != _MAIN or not others:
        return text
    more = ", …" if len(others) > FILES_SHOWN_MAX else ""
    return f"{text}\n\n(Its other files: {', '.join(others[:FILES_SHOWN_MAX])}{more})"


_READ_SKILL = tool_of(read_skill, title=lambda arguments: f"read the skill {arguments['name']}")
