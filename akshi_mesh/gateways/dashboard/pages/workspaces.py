"""The workspaces on the page of a coding agent."""

from typing import Any, Final

from starlette.responses import Response

from akshi_mesh.cli.output import size
from akshi_mesh.feature import has
from akshi_mesh.gateways.dashboard.view import Post, View

if has("workspace", "operations"):
    from akshi_mesh.features.workspace import operations

MEASURE_S: Final = 1.0  # a larger workspace has its size when the page asks again


async def workspaces_of(view: View, agent: str) -> list[dict[str, Any]]:
    """Return a row for each workspace of `agent`."""
    if not has("workspace", "operations"):
        return []
    found = await view.call(operations.list_, agent, measure_s=MEASURE_S)
    return [
        {
            "info": one,
            "size": "" if one.size_bytes is None else size(one.size_bytes),
            "limit": "" if one.limit_bytes is None else size(one.limit_bytes),
        }
        for one in found
    ]


async def remove(view: View) -> Response:
    name = view.path["name"]
    await view.call(operations.remove, view.path["id"], agent=name)
    return view.go(f"/agents/{name}", flash="The workspace is removed.")


ROUTES = (Post("/agents/{name}/workspaces/{id}/remove", remove, needs="workspace", is_slow=True),)
