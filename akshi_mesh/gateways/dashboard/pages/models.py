"""The pages for listing, adding, testing and removing models."""

from typing import Any, Final

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.inference import operations
from akshi_mesh.features.inference.operations import RouteInfo
from akshi_mesh.gateways.dashboard.fault_codes import without_codes
from akshi_mesh.gateways.dashboard.view import Get, Post, View

PROVIDERS: Final = {
    "ollama": "Ollama",
    "llama.cpp": "llama.cpp",
    "anthropic": "Anthropic",
    "openai": "OpenAI",
    "gemini": "Google Gemini",
    "xai": "xAI",
    "deepseek": "DeepSeek",
    "openrouter": "OpenRouter",
    "azure": "Azure OpenAI",
    "": "Another server, by its address, NODE/MODEL or NODE/*",
}
PRICES: Final = ("price_in", "price_out")
OFFERED_MAX: Final = 500


async def models(view: View) -> Response:
    routes = await view.call(operations.routes)
    return view.page("models.j2", routes=routes, poor=await _without_budget(view, routes))


async def _without_budget(view: View, routes: list[RouteInfo]) -> list[str]:
    """Return the agents that may call models but have no budget for the paid default model."""
    if not any(route.is_default and route.price_in for route in routes):
        return []
    askers = [
        agent["name"] for agent in view.node["agents"] if "inference" in agent["capabilities"]
    ]
    return [name for name in askers if not (await view.call(agents_operations.caps, name)).budget]


async def new(view: View, **step: Any) -> Response:
    """Show the multi-step form for adding a language model.

    `step` has extra template variables for later steps: models to choose from, or prices to
    confirm.
    """
    shown = {
        "offered": None,
        "prices": None,
        "seems_free": False,
        "seen": view.typed("seen"),
        **step,
    }
    return view.page("model_new.j2", providers=PROVIDERS, has_key=_has_key(view), **shown)


async def add(view: View) -> Response:
    """Add a model, first prompting for its name and prices if they are not yet confirmed."""
    provider = view.typed("provider")
    url = view.typed("url") or None
    if not provider and not url:
        raise BadRequest("enter the address of the server")
    given: dict[str, Any] = {"url": url if provider else None, "name": view.typed("name") or None}
    provider = provider or url or ""
    model = view.typed("model")
    if provider.endswith("/*"):
        return await _follow(view, provider.removesuffix("/*"))
    proposed = await view.call(operations.propose, provider, **given)
    key = _key(view, proposed.route.get("base_url", ""))
    replace = "replace" in view.form
    if proposed.is_taken and not replace:
        name = proposed.route["name"]
        raise BadRequest(f"a model named {name} already exists; choose another name, or replace it")
    if key is None and proposed.needs_key and not proposed.is_taken:
        raise BadRequest(f"{proposed.route['name']} needs an API key")
    if not model and "node" not in proposed.route:
        offered = await view.call(operations.offered, proposed.route, key)
        if len(offered) != 1:
            return await new(view, offered=offered[:OFFERED_MAX], at=proposed.route["base_url"])
        model = offered[0]
    given["may_load"] = "no_test" not in view.form
    proposed = await view.call(operations.propose, provider, model=model, **given)
    route = dict(proposed.route)
    if proposed.has_price or "node" not in route:  # even a local server may be a paid gateway
        seen = f"{model} at {route['base_url']}"
        if view.typed("seen") != seen:
            usual = "" if proposed.has_price else "0.00USD"
            prices = [route.get(field, usual) for field in PRICES]
            return await new(view, prices=prices, seen=seen, seems_free=not proposed.has_price)
        priced = operations.with_prices if proposed.has_price else operations.with_gateway_prices
        route = priced(route, **{field: view.typed(field) for field in PRICES})
    how = {"default": "default" in view.form, "test": "no_test" not in view.form}
    added = await view.call(operations.add, route, key, replace=replace, **how)
    view.session.keys.clear()
    flash = f"Added {route['name']}." + (f" {_answer(added.test)}" if added.test else "")
    if "keep_alive" in route:
        flash += f" Ollama keeps the model in memory for {route['keep_alive']} after each message."
    return view.go("/models" if view.node["agents"] else "/", flash=flash)


async def _follow(view: View, node: str) -> Response:
    followed = await view.call(
        operations.follow,
        node,
        name=view.typed("name") or None,
        default="default" in view.form,
        accept=("*",) if "replace" in view.form else (),
    )
    flash = f"Following the models of {followed.node}, which can read the prompts to them."
    return view.go("/models", flash=flash)


def _key(view: View, address: str) -> str | None:
    """Return the API key for the model server at `address` from the "add model" form, or None.

    The key is kept in the browser's session, so that later steps of the form need not ask again.
    """
    keys = view.session.keys
    key = view.typed("key") or (keys.get(address) if "has_key" in view.form else None)
    keys.clear()
    if key:
        keys[address] = key
    return key


def _has_key(view: View) -> bool:
    return bool(view.session.keys and (view.typed("key") or "has_key" in view.form))


def _answer(test: operations.RouteTest) -> str:
    reply = " ".join(test.text.split())
    return f"The model responded in {test.seconds:g} s" + (f": “{reply}”" if reply else ".")


async def check(view: View) -> Response:
    (test,) = await view.call(operations.check, view.path["name"])
    if not test.ok:
        raise BadRequest(f"{test.name} failed the test: {without_codes(test.why)}")
    return view.go("/models", flash=_answer(test))


async def remove(view: View) -> Response:
    done = await view.call(operations.remove, view.path["name"])
    return view.go("/models", flash=f"Done: {done['note']}.")


ROUTES = (
    Get("/models", models),
    Get("/models/new", new),
    Post("/models/new", add, again=new, is_slow=True),
    Post("/models/{name}/test", check, again=models, is_slow=True),
    Post("/models/{name}/remove", remove, again=models, is_slow=True),
)
