"""The page for an agent's data flow labels: allow rules, trusted sources and labeled storage."""

from typing import Final

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.agents import operations
from akshi_mesh.features.approvals.choices import describe_rules, joined, split_identifier
from akshi_mesh.features.approvals.reasons import describe_source
from akshi_mesh.gateways.dashboard.view import Get, Post, View

INCOMPLETE: Final = "this form is incomplete; reload the page"


async def labels(view: View) -> Response:
    found = await view.call(operations.labels, view.path["name"])
    sources = dict.fromkeys((*found.sources, *found.trusted))
    held = ((store.name, {*store.label.outside, *store.label.private}) for store in found.stores)
    caps = await view.call(operations.caps, view.path["name"])
    return view.page(
        "labels.j2",
        found=found,
        ask_less_text=(operations.ASK_LESS_EFFECT, operations.ASK_LESS_COST),
        rules=[(line, _tool_of(line), describe_rules([line])) for line in found.allow],
        always={kind: rules for kind, rules in caps.always.items() if kind != "labels"},
        sources=[(source, describe_source(source), source in found.trusted) for source in sources],
        public=[(source, describe_source(source)) for source in found.public],
        stores=[
            (describe_source(name), joined(sorted(map(describe_source, read))))
            for name, read in held
            if read
        ],
    )


def _tool_of(line: str) -> str:
    """Describe the MCP tool in a rule such as ``call-tool SERVER/TOOL``, for display.

    Return an empty string for any other kind of rule.
    """
    act, _, rest = line.partition(" ")
    server, _, tool = rest.partition(" ")[0].partition("/")
    return f"{split_identifier(tool)}, using {server}" if act == "call-tool" else ""


async def change(view: View) -> Response:
    """Handle a form that changes an agent's data flow rules ("labels").

    The form's `value` is the data source to trust, or the entry to remove.
    """
    name = view.path["name"]
    value = view.form.get("value", "")
    match view.path["change"]:
        case "on":
            await view.call(operations.set_labels, name, on=True)
            flash = f"Enabled labels for {name}."
        case "clear":
            await view.call(operations.clear_labels, name)
            flash = "Cleared the labels on the agent's stored data."
        case "ask-less" if value in ("on", "off"):
            await view.call(operations.change_labels, name, ask_less=value == "on")
            flash = f"Asking less is {value} for {name}."
        case "trust":
            await view.call(operations.change_labels, name, trusted=[value])
            flash = f"Text from {describe_source(value)} is now trusted."
        case "remove" if (key := view.form.get("key")) in ("trusted", "public", "allow"):
            await view.call(operations.change_labels, name, remove=[value], only=key)
            flash = f"Removed. {name} will ask for approval again."
        case _:
            raise BadRequest(INCOMPLETE)
    return view.go(f"/agents/{name}/labels", flash=flash)


ROUTES = (
    Get("/agents/{name}/labels", labels),
    Post("/agents/{name}/labels/{change}", change, again=labels, is_slow=True),
)
