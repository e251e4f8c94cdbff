"""The page that lists the facts that assistants remember, with forms to change or delete them."""

from functools import partial
from typing import Literal

import trio
from starlette.responses import Response

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.memory import operations
from akshi_mesh.gateways.dashboard.view import Get, Post, View


async def memory(view: View) -> Response:
    page = partial(view.page, "memory.j2", facts=await view.call(operations.list_))
    return await trio.to_thread.run_sync(page)  # there may be hundreds of rows


async def _submitted_fact_id(view: View) -> int:
    """Return the ID of the fact that the form refers to. Raises NotFound if it was deleted."""
    facts = await view.call(operations.list_, agent=view.path["name"])
    # SQLite reuses the IDs of deleted rows. Comparing the timestamp too prevents an outdated
    # form from changing a newer fact.
    submitted = (view.path["id"], view.typed("at"))
    fact = next((fact for fact in facts if (str(fact.id), str(fact.at_ms)) == submitted), None)
    if fact is None:
        raise NotFound("this fact was already deleted")
    return fact.id


async def remove_fact(view: View) -> Response:
    await view.call(operations.remove, await _submitted_fact_id(view))
    return view.go("/memory", flash="Deleted the fact.")


async def mark_fact(view: View) -> Response:
    """Mark a fact as ordinary or as private, depending on the button that was pressed."""
    kind: Literal["ordinary", "private"] = "ordinary" if "ordinary" in view.form else "private"
    await view.call(operations.mark, await _submitted_fact_id(view), kind)
    return view.go("/memory", flash=f"The fact is now {kind}.")


ROUTES = (
    Get("/memory", memory),
    Post("/agents/{name}/facts/{id}/remove", remove_fact),
    Post("/agents/{name}/facts/{id}/mark", mark_fact),
)
