"""Routes and settings of the first release (docs/reference/compatibility.md).

They work, but neither the OpenAPI document nor the manual names them.
"""

from collections.abc import Iterator
from typing import Any, Final

ROUTES: Final = {
    "agents": "agents_list",
    "agent_caps": "agents_caps",
    "agent_start": "agents_start",
    "agent_stop": "agents_stop",
    "agent_restart": "agents_restart",
    "agent_reload": "agents_reload",
    "journals": "journal_list",
    "why": "task_why",
}
ARGUMENTS: Final = {"name": "agent"}  # of these routes
# A line of these streams was the object under this key. It has the keys of that object, too,
# unless the request has `after`, which the first release did not know.
BARE_EVENTS: Final = {"task_watch": "event", "approvals_watch": "question"}

_DASHBOARD: Final = {
    "token": "the pages need no token, and open with akshi-node dashboard",
    "auth": "nobody sees the pages without akshi-node dashboard",
    "cors_origins": "no other site may use the pages",
}
_ROUTE_PROFILE: Final = ("profile", "cost_weight", "quality_weight")
_NO_EFFECT: Final = "has no effect"


def arguments_of(route: str, body: object) -> object:
    """Return the arguments of a request to `route` under their present names."""
    if route not in ROUTES or type(body) is not dict:
        return body
    return {ARGUMENTS.get(key, key): value for key, value in body.items()}


def remove_idle_settings(values: dict[str, Any]) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Remove from runtime.toml what the first release ignored; yield each place with a note."""
    dashboard = _table(values, "dashboard")
    for key, why in _DASHBOARD.items():
        if dashboard.pop(key, None) is not None:
            yield ("dashboard", key), f"{key!r} {_NO_EFFECT}: {why}"
    endpoint = _table(values, "telemetry").get("otel_endpoint")
    if type(endpoint) is str and "://" not in endpoint:
        del values["telemetry"]["otel_endpoint"]
        why = 'without a scheme: write a URL such as "http://127.0.0.1:4318"'
        yield ("telemetry", "otel_endpoint"), f"'otel_endpoint' {_NO_EFFECT} {why}"
    agents = values.get("agents")
    for number, agent in enumerate(agents if type(agents) is list else ()):
        profile = _table(agent, "route_profile")
        idle = [key for key in _ROUTE_PROFILE if profile.pop(key, None) is not None]
        for key in idle:
            why = "write prefer, fallback, and max_cost or max_latency_ms"
            yield ("agents", number, "route_profile", key), f"{key!r} {_NO_EFFECT}: {why}"
        if idle and not profile:
            del agent["route_profile"]


def _table(values: object, key: str) -> dict[str, Any]:
    table = values.get(key) if type(values) is dict else None
    return table if type(table) is dict else {}
