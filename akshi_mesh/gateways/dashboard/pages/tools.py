"""The pages for adding, sharing and removing MCP servers, and for approving their tools."""

import json
import re
from typing import Any, Final, Literal

from starlette.datastructures import ImmutableMultiDict
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.features.mcp import operations
from akshi_mesh.gateways.dashboard.keys import has_placeholder, placeholder, with_keys, without_keys
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from sandbox.formats.plain_text import truncate

SUMMARY_CHARS: Final = 200
_WORLDS: Final[dict[str, Literal["own", "web"]]] = {"own": "own", "web": "web"}
_SETTING: Final = re.compile(r"([\w-]{1,128}) ?([=:])(.*)")


async def tools(view: View) -> Response:
    return view.page("tools.j2", servers=await view.call(operations.list_))


async def new(view: View) -> Response:
    """Show the form for adding an MCP server. After an error, any API keys entered are masked."""
    fields = dict(view.form)
    problem = view.problem
    if problem is not None:
        keys = view.session.keys
        recipe, settings = (with_keys(view.typed(name), keys) for name in ("recipe", "settings"))
        keys.clear()
        fields["recipe"] = without_keys(recipe, keys)
        fields["settings"] = "\n".join(_hidden(line, keys) for line in settings.splitlines())
        why = str(problem)
        for name, key in keys.items():
            why = why.replace(key, name) if len(key) >= 8 else why
        problem = type(problem)(why, hint=problem.hint)
    return view.page(
        "tool_new.j2",
        typed=ImmutableMultiDict(fields),
        problem=problem,
        agents=[agent["name"] for agent in view.node["agents"]],
        chosen=view.query.get("agent", ""),
    )


def _hidden(line: str, keys: dict[str, str]) -> str:
    if found := _SETTING.fullmatch(line.strip()):
        return found[1] + found[2] + (found[3] and placeholder(found[3], keys))
    return line.strip() and placeholder(line, keys)


async def add(view: View) -> Response:
    keys = dict(view.session.keys)
    recipe, settings = (with_keys(view.typed(name), keys) for name in ("recipe", "settings"))
    if has_placeholder(recipe + settings):
        raise BadRequest("a key that you entered earlier is no longer stored; enter it again")
    given: dict[str, list[str]] = {"=": [], ":": []}
    for number, line in enumerate(filter(str.strip, settings.splitlines()), 1):
        if not (found := _SETTING.fullmatch(line.strip())):
            raise BadRequest(f"line {number} of the keys: expected NAME=VALUE, or Header: value")
        given[found[2]].append(found[1] + found[2] + found[3].strip())
    added = await view.call(
        operations.add,
        view.typed("agent"),
        view.typed("name"),
        recipe,
        read=view.lines("read"),
        write=view.lines("write"),
        env=given["="],
        headers=given[":"],
        network="network" in view.form,
        replace="replace" in view.form,
        world=_WORLDS.get(view.typed("world")),
    )
    view.session.keys.clear()
    notes = "".join(f" {note[:1].upper()}{note[1:]}." for note in added.notes)
    return view.go(f"/tools/{added.agent}/{added.server}", flash=f"Added.{notes}")


async def server(view: View) -> Response:
    place = _place(view)
    servers = await view.call(operations.list_)
    info = next((entry for entry in servers if (entry.agent, entry.server) == place), None)
    if info is None:
        raise NotFound("this agent has no such MCP server", hint="akshi-node mcp list")
    found = await view.call(operations.tools, *place)
    owners = {entry.agent for entry in servers if entry.server == info.server}
    is_confirmed = any(tool.reads for tool in found)
    return view.page(
        "tool_server.j2",
        server=info,
        path=_path(view),
        offered=[tool for tool in found if tool.offered is not None],
        approved=[_row(tool) for tool in found if tool.state == "approved"],
        is_confirmed=is_confirmed,
        others=[agent["name"] for agent in view.node["agents"] if agent["name"] not in owners],
    )


def _row(info: operations.McpToolInfo) -> dict[str, Any]:
    definition = info.approved or "{}"
    about = " ".join(str(json.loads(definition).get("description", "")).split())
    return {
        "tool": info.tool,
        "value": f"{info.pin.hex()} {info.tool}",
        "about": truncate(about, SUMMARY_CHARS),
        "definition": definition,
        "reads": info.reads,
        "says_it_reads": operations.hints_reading(definition),
    }


def _place(view: View) -> tuple[str, str]:
    return view.path["agent"], view.path["server"]


def _path(view: View) -> str:
    return "/tools/{}/{}".format(*_place(view))


def _pinned(field: str) -> tuple[str, bytes]:
    """Parse the form value "HASH NAME" into an MCP tool's name and the hash of its definition."""
    pin, _, tool = field.partition(" ")
    try:
        return tool, bytes.fromhex(pin)
    except ValueError as malformed:
        raise BadRequest("this form is incomplete; reload the page") from malformed


async def look(view: View) -> Response:
    found = await view.call(operations.look, *_place(view))
    return view.go(_path(view), flash=f"The server started. Tools: {len(found)}.")


async def approve(view: View) -> Response:
    done = await view.call(operations.approve, *_place(view), *_pinned(view.typed("tool")))
    return view.go(_path(view), flash=f"{done.tool} is approved as shown.")


async def confirm_reads(view: View) -> Response:
    pins = dict(map(_pinned, view.form.getlist("reads")))
    await view.call(operations.confirm_reads, *_place(view), list(pins), pins=list(pins.values()))
    return view.go(_path(view), flash="Saved.")


async def give(view: View) -> Response:
    other = view.typed("other")
    done = await view.call(operations.give, *_place(view), other)
    return view.go(f"/tools/{other}/{view.path['server']}", flash=f"{done['note']}.")


async def remove(view: View) -> Response:
    done = await view.call(operations.remove, *_place(view))
    return view.go("/tools", flash=f"Done: {done['note']}.")


ROUTES = (
    Get("/tools", tools),
    Get("/tools/new", new),
    Post("/tools/new", add, again=new, is_slow=True),
    Get("/tools/{agent}/{server}", server),
    *(
        Post(f"/tools/{{agent}}/{{server}}/{verb}", page, again=server, is_slow=True)
        for verb, page in (
            *(("look", look), ("approve", approve), ("reads", confirm_reads)),
            *(("give", give), ("remove", remove)),
        )
    ),
)
