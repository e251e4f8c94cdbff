"""The functions that make up the `AssistantSetup` of the `agents` feature."""

from akshi_mesh.assistant.setup.create import from_builtin
from akshi_mesh.assistant.setup.settings import configure, settings_of
from akshi_mesh.assistant.setup.web_access import set_web, web_access
from akshi_mesh.assistant.skills.changes import (
    add_skills,
    list_skills,
    preview_skills,
    remove_skill,
)

__all__ = [
    "add_skills",
    "configure",
    "from_builtin",
    "list_skills",
    "preview_skills",
    "remove_skill",
    "set_web",
    "settings_of",
    "web_access",
]
