"""The switches on a built-in assistant's page: the web, folders, memory and other agents."""

from contextlib import suppress
from typing import Any

import trio
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.agents import operations
from akshi_mesh.features.memory import operations as memory_operations
from akshi_mesh.features.secrets import operations as secrets_operations
from akshi_mesh.gateways.dashboard.view import View, pasted_path
from sandbox.errors import MalformedInput
from sandbox.rules.time_zone import LOCAL, zone_named, zone_of_place


async def tools_of(view: View, name: str) -> dict[str, Any]:
    """Return the template data for the switches of the assistant `name`."""
    return {
        "web": await view.call(operations.web, name),
        "agents": await view.call(operations.askable, name),
        "facts": await view.call(memory_operations.list_, agent=name),
    }


def typed_zone(view: View) -> str | None:
    """Return the time zone in the settings form, or None to leave it as it is."""
    if zone := view.typed("timezone"):
        with suppress(MalformedInput):  # the error below suggests a similar name
            return zone_of_place(zone)
        try:
            return str(zone_named(zone) or LOCAL)
        except MalformedInput as unknown:
            raise BadRequest(unknown.why) from unknown
    # An assistant without a time zone is not told the date, so a blank field must not give it one.
    name = view.path["name"]
    has_zone = any(info["name"] == name and info.get("timezone") for info in view.node["agents"])
    return LOCAL if has_zone and "timezone" in view.form else None


def _done(view: View, flash: str) -> Response:
    return view.go(f"/agents/{view.path['name']}", flash=flash)


def with_warnings(flash: str, given: operations.RightsGiven) -> str:
    """Add the warnings about a grant, and their remedies, to the message `flash`."""
    warnings = (f"Warning: {warning.why}. Run: {warning.hint}" for warning in given.warnings)
    return " ".join((flash, *warnings))


async def _allow(view: View, right: str, flash: str, *, write: bool = False) -> Response:
    """Grant a permission, and turn on the setting without which it gives the model no tool."""
    given = await view.call(operations.allow, view.path["name"], [right], write=write)
    await view.call(operations.configure, view.path["name"], grant_tools=True)
    if given.documents:
        flash += " It is your documents agent, so asking it needs no approval."
    return _done(view, with_warnings(flash, given))


async def set_web(view: View) -> Response:
    name = view.path["name"]
    if "off" in view.form:
        await view.call(operations.set_web, name, enabled=False)
        return _done(view, f"{name} may no longer use the web.")
    access = await view.call(operations.set_web, name, search=view.typed("search"))
    if access.missing_secret and (key := view.typed("search_key")):
        await view.call(secrets_operations.set_, access.missing_secret, key)
    return _done(view, f"{name} may read the web{', and research' if access.search else ''}.")


async def add_folder(view: View) -> Response:
    if not (folder := pasted_path(view.typed("folder"))):
        raise BadRequest("enter the folder that the assistant may read, such as ~/Documents")
    if folder.startswith(("/", "~/")) and not await (await trio.Path(folder).expanduser()).is_dir():
        raise BadRequest(f"{folder[:200]} is not a folder on this node")
    write = "write" in view.form
    flash = f"{view.path['name']} may read {folder}{', and write notes there' if write else ''}."
    return await _allow(view, f"filesystem:{folder}", flash, write=write)


async def make_read_only(view: View) -> Response:
    name = view.path["name"]
    folder = view.typed("folder")
    await view.call(operations.deny, name, [f"filesystem:{folder}"], write=True)
    return _done(view, f"{name} may no longer write notes in {folder}.")


async def add_agent(view: View) -> Response:
    address = view.typed("address")
    if not address:
        raise BadRequest("this form is incomplete; reload the page")
    return await _allow(view, f"a2a:{address}", f"{view.path['name']} may ask {address}.")


async def set_memory(view: View) -> Response:
    if "shared" in view.form:
        is_shared = view.typed("shared") == "yes"
        await view.call(operations.configure, view.path["name"], shared_memory=is_shared)
        outcome = "share one memory" if is_shared else "have separate memories"
        return _done(view, f"Your devices now {outcome}. All facts were kept.")
    is_on = "off" not in view.form
    await view.call(operations.configure, view.path["name"], memory=is_on)
    return _done(view, "Memory is on." if is_on else "Memory is off. The stored facts were kept.")
