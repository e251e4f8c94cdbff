"""The page that lists the owner's devices, with their sync state and last copy.

It has no forms, because the recovery code must never pass through the node.
"""

from starlette.responses import Response

from akshi_mesh.features.backups import operations as backups_operations
from akshi_mesh.features.devices import operations as devices_operations
from akshi_mesh.gateways.dashboard.view import Get, View


async def devices(view: View) -> Response:
    return view.page(
        "devices.j2",
        devices=await view.call(devices_operations.list_),
        peers={peer["did"]: peer for peer in view.node["peers"]},
        copied_ms={copy.did: copy.received_ms for copy in await view.call(backups_operations.held)},
    )


ROUTES = (Get("/devices", devices),)
