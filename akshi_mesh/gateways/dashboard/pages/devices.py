"""The page that shows the owner's device group.

It has no forms, because the recovery code must never pass through the node.
"""

from starlette.responses import Response

from akshi_mesh.features.devices import operations as devices_operations
from akshi_mesh.gateways.dashboard.view import Get, View


async def devices(view: View) -> Response:
    return view.page("devices.j2", devices=await view.call(devices_operations.list_))


ROUTES = (Get("/devices", devices),)
