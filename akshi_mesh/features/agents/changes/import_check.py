"""Refuse to reload Python code that cannot be imported, so that the old code keeps running."""

from contextlib import suppress

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.authoring.environments.store import CodeStore
from akshi_mesh.authoring.runner import import_failure, require_jail
from akshi_mesh.features.agents.changes.local import EditedNode
from sandbox.agent_spec import AgentSpec
from sandbox.errors import JailMissing


async def refuse_broken_import(node: EditedNode, spec: AgentSpec) -> None:
    """Import the current code of a Python agent in a jail, without permissions.

    Raises:
        BadRequest: The import failed.
    """
    why = ""
    with suppress(JailMissing):  # the agent's own start reports that
        why = await (_tier_2_failure(node, spec) if spec.uses_runner else node.trial(spec))
    if why:
        raise BadRequest(f"the new code of {spec.name} cannot start, so it was not loaded: {why}")


async def _tier_2_failure(node: EditedNode, spec: AgentSpec) -> str:
    store = CodeStore(node.home)
    code = await trio.to_thread.run_sync(store.copy, spec)
    # Installing libraries can take minutes, so the node does that after the reload.
    if not await trio.to_thread.run_sync(store.is_installed, code):
        return ""
    await trio.to_thread.run_sync(lambda: require_jail(node.last_config()))
    return await import_failure(spec, code)
