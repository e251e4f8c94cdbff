"""The labels of an agent: its rules, the sources that the owner vouches for, and its stores."""

from typing import Final

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.agents import operations
from akshi_mesh.features.approvals.choices import joined, meaning_of, name_in_words
from akshi_mesh.features.approvals.reasons import source_in_words
from akshi_mesh.gateways.dashboard.view import Get, Post, View

INCOMPLETE: Final = "this form is incomplete; load the page again"


async def labels(view: View) -> Response:
    found = await view.call(operations.labels, view.path["name"])
    sources = dict.fromkeys((*found.sources, *found.trusted))
    held = ((one.name, {*one.label.outside, *one.label.private}) for one in found.stores)
    return view.page(
        "labels.j2",
        found=found,
        rules=[(line, _tool_of(line), meaning_of([line])) for line in found.allow],
        sources=[(one, source_in_words(one), one in found.trusted) for one in sources],
        public=[(one, source_in_words(one)) for one in found.public],
        stores=[
            (source_in_words(name), joined(sorted(map(source_in_words, read))))
            for name, read in held
            if read
        ],
    )


def _tool_of(line: str) -> str:
    """Return the tool of a line in words; an empty text for another line."""
    act, _, rest = line.partition(" ")
    server, _, tool = rest.partition(" ")[0].partition("/")
    return f"{name_in_words(tool)}, using {server}" if act == "call-tool" else ""


async def change(view: View) -> Response:
    """Make one change; `value` is the source or the line that it is about."""
    name = view.path["name"]
    value = view.form.get("value", "")
    match view.path["change"]:
        case "on":
            await view.call(operations.set_labels, name, on=True)
            flash = f"{name} has labels."
        case "clear":
            await view.call(operations.clear_labels, name)
            flash = "What it has stored counts as yours."
        case "trust":
            await view.call(operations.change_labels, name, trusted=[value])
            flash = f"Text from {source_in_words(value)} counts as yours."
        case "remove" if (key := view.form.get("key")) in ("trusted", "public", "allow"):
            await view.call(operations.change_labels, name, remove=[value], only=key)
            flash = f"Removed. {name} asks for that again."
        case _:
            raise BadRequest(INCOMPLETE)
    return view.go(f"/agents/{name}/labels", flash=flash)


ROUTES = (
    Get("/agents/{name}/labels", labels),
    Post("/agents/{name}/labels/{change}", change, again=labels, is_slow=True),
)
