"""The `Wiring` that every `Session` gets. Most commands need none of it, so imports are local."""

from __future__ import annotations

import atexit
import gc
from typing import TYPE_CHECKING, Any

from akshi_mesh.feature import HAS_ASSISTANT

if TYPE_CHECKING:
    from akshi_mesh.cli.assistant_slot import AssistantCommands
    from akshi_mesh.context.home_hooks import HomeHooks


def call_offline(*arguments: Any) -> Any:
    from akshi_mesh.context import stopped_node

    atexit.unregister(gc.freeze)  # the last collection closes the search indexes; see `main.py`
    return stopped_node.call_offline(home_hooks(), *arguments, upgrade=_upgrade)


def _upgrade(*arguments: Any) -> None:
    from akshi_mesh.upgrade.home import upgrade_before_command

    upgrade_before_command(*arguments)


def home_hooks() -> HomeHooks:
    from akshi_mesh.program import hook_providers

    return hook_providers.home_hooks()


def assistant() -> AssistantCommands | None:
    if not HAS_ASSISTANT:
        return None
    from akshi_mesh.assistant import hooks

    return hooks
