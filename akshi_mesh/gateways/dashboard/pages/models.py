"""Models: list, test and remove them; add one with its key, its prices and a test prompt."""

from typing import Any, Final

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.feature import has
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.gateways.dashboard.view import Get, Post, View

if has("inference", "operations"):
    from akshi_mesh.features.inference import operations
    from akshi_mesh.features.inference.operations import RouteInfo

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
    "": "Another server, by its address",
}
PRICES: Final = ("price_in", "price_out")
OFFERED_MAX: Final = 500


async def routes_of(view: View) -> "list[RouteInfo]":
    """Return the models of the node; none if it lacks the feature."""
    return await view.call(operations.routes) if has("inference", "operations") else []


async def models(view: View) -> Response:
    routes = await routes_of(view)
    return view.page("models.j2", routes=routes, poor=await _without_budget(view, routes))


async def _without_budget(view: View, routes: "list[RouteInfo]") -> list[str]:
    """Return the agents that may ask models, and could not pay the default one."""
    if not any(route.is_default and route.price_in for route in routes):
        return []
    askers = [one["name"] for one in view.node["agents"] if "inference" in one["capabilities"]]
    return [name for name in askers if not (await view.call(agents_operations.caps, name)).budget]


async def new(view: View, **step: Any) -> Response:
    """Show the form. A step adds the models to choose from, or the prices to look at."""
    shown = {"offered": None, "prices": None, "seen": view.typed("seen"), **step}
    return view.page("model_new.j2", providers=PROVIDERS, has_key=_has_key(view), **shown)


async def add(view: View) -> Response:
    """Add the model; first ask for its name and its prices, where these are open."""
    provider = view.typed("provider")
    url = view.typed("url") or None
    if not provider and not url:
        raise BadRequest("write the address of the server")
    given: dict[str, Any] = {"url": url if provider else None, "name": view.typed("name") or None}
    provider = provider or url or ""
    model = view.typed("model")
    proposed = await view.call(operations.propose, provider, **given)
    key = _key(view, proposed.route["base_url"])
    replace = "replace" in view.form
    if proposed.is_taken and not replace:
        name = proposed.route["name"]
        raise BadRequest(f"there is a model {name} already; choose another name, or replace it")
    if key is None and proposed.needs_key and not proposed.is_taken:
        raise BadRequest(f"{proposed.route['name']} needs an API key")
    if not model:
        offered = await view.call(operations.offered, proposed.route, key)
        if len(offered) != 1:
            return await new(view, offered=offered[:OFFERED_MAX], at=proposed.route["base_url"])
        model = offered[0]
    proposed = await view.call(operations.propose, provider, model=model, **given)
    route = dict(proposed.route)
    if proposed.has_price:
        seen = f"{model} at {route['base_url']}"
        if view.typed("seen") != seen:
            return await new(view, prices=[route.get(one, "") for one in PRICES], seen=seen)
        route = operations.with_prices(route, **{one: view.typed(one) for one in PRICES})
    how = {"default": "default" in view.form, "test": "no_test" not in view.form}
    added = await view.call(operations.add, route, key, replace=replace, **how)
    view.session.keys.clear()
    flash = f"Added {route['name']}." + (f" {_answer(added.test)}" if added.test else "")
    return view.go("/models" if view.node["agents"] else "/", flash=flash)


def _key(view: View, address: str) -> str | None:
    """Return the key that was typed now, or in an earlier step for the same address."""
    keys = view.session.keys
    key = view.typed("key") or (keys.get(address) if "has_key" in view.form else None)
    keys.clear()
    if key:
        keys[address] = key
    return key


def _has_key(view: View) -> bool:
    return bool(view.session.keys and (view.typed("key") or "has_key" in view.form))


def _answer(test: "operations.RouteTest") -> str:
    said = " ".join(test.text.split())
    return f"It answers in {test.seconds:g} s" + (f": “{said}”" if said else ".")


async def check(view: View) -> Response:
    (test,) = await view.call(operations.check, view.path["name"])
    if not test.ok:
        raise BadRequest(f"{test.name} does not answer: {test.why}")
    return view.go("/models", flash=_answer(test))


async def remove(view: View) -> Response:
    done = await view.call(operations.remove, view.path["name"])
    return view.go("/models", flash=f"The model {done['note']}.")


ROUTES = (
    Get("/models", models, needs="inference"),
    Get("/models/new", new, needs="inference"),
    Post("/models/new", add, needs="inference", again=new, is_slow=True),
    Post("/models/{name}/test", check, needs="inference", again=models, is_slow=True),
    Post("/models/{name}/remove", remove, needs="inference", again=models, is_slow=True),
)
