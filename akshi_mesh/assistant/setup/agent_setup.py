"""The functions that make up the `AssistantSetup` of the `agents` feature."""

from akshi_mesh.assistant.setup.create import from_builtin
from akshi_mesh.assistant.setup.settings import configure, settings_of
from akshi_mesh.assistant.setup.web_access import set_web, web_access
from akshi_mesh.assistant.skills import changes

__all__ = ["configure", "from_builtin", "set_web", "settings_of", "web_access"]

list_skills = changes.listed
preview_skills = changes.preview
add_skills = changes.add
remove_skill = changes.remove
