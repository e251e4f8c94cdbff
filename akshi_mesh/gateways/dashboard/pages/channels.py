"""The list of connected messengers."""

from starlette.responses import Response

from akshi_mesh.features.channels import operations
from akshi_mesh.gateways.dashboard.view import Get, Post, View


async def channels(view: View) -> Response:
    listed = await view.call(operations.list_)
    return view.page("channels.j2", channels=listed, messengers=operations.MESSENGERS)


async def remove(view: View) -> Response:
    name = view.path["name"]
    await view.call(operations.remove, name)
    return view.go("/channels", flash=f"Removed {name}. Its chat can no longer reach this node.")


ROUTES = (
    Get("/channels", channels),
    Post("/channels/{name}/remove", remove),
)
