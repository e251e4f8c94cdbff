"""The pages for adding a built-in agent or a local file, and for removing an agent."""

from starlette.responses import Response

from akshi_mesh.api.errors import WouldInherit
from akshi_mesh.features.agents import operations
from akshi_mesh.features.inference import operations as inference_operations
from akshi_mesh.gateways.dashboard.view import Get, Post, View, pasted_path
from sandbox.builtin import BUILTINS, PYTHON, RESEARCH
from sandbox.rules.budget import Money


async def new(view: View) -> Response:
    routes = await view.call(inference_operations.routes)
    prices = [Money.parse_written(route.price_in) for route in routes if route.price_in]
    currency = next((price.currency for price in prices if price.micro), "")
    return view.page(
        "agent_new.j2",
        builtins={
            key: builtin
            for key, builtin in sorted(BUILTINS.items())
            if key not in (PYTHON, RESEARCH)
        },
        models=[route.name for route in routes],
        has_model=bool(routes),
        budget=currency and f"2.00{currency}",
        would_inherit=isinstance(view.problem, WouldInherit),
    )


async def add_builtin(view: View) -> Response:
    name = view.typed("name")
    await view.call(
        operations.add_builtin,
        view.typed("builtin"),
        name,
        folders=list(map(pasted_path, view.lines("folders"))),
        budget=view.typed("budget") or None,
        inherit="inherit" in view.form,
        labels=False if "no_labels" in view.form else None,
        instructions=view.typed("instructions") or None,
        model=view.typed("model") or None,
        python="python" in view.form,
    )
    return view.go(
        f"/chat/self/{name}", flash=f"Added {name}. Its first start takes a few seconds."
    )


async def add_file(view: View) -> Response:
    name = view.typed("name") or None
    inherit = "inherit" in view.form
    source = pasted_path(view.typed("source"))
    added = await view.call(
        operations.add_file,
        source,
        name=name,
        inherit=inherit,
        once=True,
        labels=False if "no_labels" in view.form else None,
    )
    flash = f"Added {added.name}. It has no permissions until you grant them."
    return view.go(f"/agents/{added.name}", flash=flash)


async def before_removal(view: View) -> Response:
    name = view.path["name"]
    references = await view.call(operations.references, name)
    return view.page("agent_remove.j2", name=name, references=references)


async def remove(view: View) -> Response:
    removed = await view.call(operations.remove, view.path["name"], purge="purge" in view.form)
    deleted = f", with its {' and '.join(removed.purged)}" if removed.purged else ""
    note = f"; {removed.note}" if removed.note else ""
    return view.go("/agents", flash=f"Removed {removed.name}{deleted}{note}.")


ROUTES = (
    Get("/agents/~new", new),
    Post("/agents/~builtin", add_builtin, again=new, is_slow=True),
    Post("/agents/~file", add_file, again=new, is_slow=True),
    Get("/agents/{name}/remove", before_removal),
    Post("/agents/{name}/remove", remove, again=before_removal, is_slow=True),
)
