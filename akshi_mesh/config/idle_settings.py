"""Settings of the first release that never had an effect (docs/reference/compatibility.md)."""

from collections.abc import Iterator
from typing import Any, Final

_DASHBOARD: Final = {
    "token": "no token is needed; open the pages with akshi-node dashboard",
    "auth": "the pages always require signing in with akshi-node dashboard",
    "cors_origins": "cross-origin requests are never allowed",
}
_ROUTE_PROFILE: Final = ("profile", "cost_weight", "quality_weight")
_NO_EFFECT: Final = "has no effect"


def remove_idle_settings(values: dict[str, Any]) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Remove settings that the first release ignored, and yield each key path with a warning."""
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
