"""The workspace list on a coding agent's page."""

from typing import Any, Final

from starlette.responses import Response

from akshi_mesh.features.workspace import operations
from akshi_mesh.gateways.dashboard.view import Post, View
from akshi_mesh.presentation.human import size

MEASURE_S: Final = 1.0  # if measuring takes longer, the size appears on a later refresh


async def workspaces_of(view: View, agent: str) -> list[dict[str, Any]]:
    """Return a table row for each of the agent's workspaces (git working copies)."""
    found = await view.call(operations.list_, agent, measure_s=MEASURE_S)
    return [
        {
            "info": workspace,
            "size": "" if workspace.size_bytes is None else size(workspace.size_bytes),
            "limit": "" if workspace.limit_bytes is None else size(workspace.limit_bytes),
        }
        for workspace in found
    ]


async def remove(view: View) -> Response:
    name = view.path["name"]
    await view.call(operations.remove, view.path["id"], agent=name)
    return view.go(f"/agents/{name}", flash="Removed the workspace.")


ROUTES = (Post("/agents/{name}/workspaces/{id}/remove", remove, is_slow=True),)
