"""The list of paired browsers, and logout."""

from starlette.responses import Response

from akshi_mesh.features.dashboard import operations
from akshi_mesh.gateways.dashboard.view import Get, Post, View


async def browsers(view: View) -> Response:
    return view.page("browsers.j2", browsers=await view.call(operations.list_))


async def remove(view: View) -> Response:
    name = view.path["name"]
    await view.call(operations.remove, name)
    return view.go("/browsers", flash=f"Removed {name} and logged it out.")


async def log_out(view: View) -> Response:
    view.session.has_ended = True
    if view.session.paired is not None:
        await view.call(operations.remove, view.session.paired.name)
    return view.go("/")


ROUTES = (
    Get("/browsers", browsers),
    Post("/browsers/{name}/remove", remove),
    Post("/logout", log_out),
)
