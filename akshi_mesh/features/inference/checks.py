"""Check the configured models, for `doctor` and `restore`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.config.model import Config
    from akshi_mesh.process.home import Home


def local_routes(config: Config) -> list[str]:
    """Return the names of the routes whose server is on the node's own machine."""
    from akshi_mesh.features.inference.config import TRANSCRIPTION, RouterConfig
    from akshi_mesh.features.inference.routes import is_loopback

    section = config.section(RouterConfig)
    urls = {route.name: route.url for route in section.routes if route.node is None}
    if section.transcription:
        urls[TRANSCRIPTION] = section.transcription.url
    return [name for name, url in urls.items() if is_loopback(url)]


def has_paid_model(config: Config) -> bool:
    """Return whether a prompt may cost money. A peer sets the prices of its own models."""
    from akshi_mesh.features.inference.config import RouterConfig

    section = config.section(RouterConfig)
    has_paid_route = any(route.price or route.node for route in section.routes)
    return has_paid_route or bool(section.follow or section.budgets)


def findings(config: Config) -> list[Finding]:
    from akshi_mesh.api.findings import failed
    from akshi_mesh.features.inference.config import SET_PRICES, RouterConfig

    section = config.section(RouterConfig)
    if not section.routes:
        return []
    import trio

    from akshi_mesh.features.inference import ollama
    from akshi_mesh.features.inference.proposals import price_notes

    found = trio.run(ollama.findings, section.spec.routes)
    for route in section.routes:
        if route.why_unpriced:
            found.append(failed(f"model {route.name}", route.why_unpriced, SET_PRICES))
        if notes := price_notes(route):  # not a failure: the owner may have a discount
            why = f"{'; '.join(notes)}; the route's prices are set in runtime.toml"
            found.append({"what": f"model {route.name}", "ok": True, "why": why, "remedy": ""})
    return found


def helper_findings(config: Config, home: Home) -> list[Finding]:
    """Start the helper process as the node does, if a route needs it."""
    from akshi_mesh.features.inference.config import RouterConfig
    from akshi_mesh.features.inference.routes import PLAIN

    routes = config.section(RouterConfig).spec.routes
    dialects = {route.dialect for route in routes if not route.node} - {PLAIN}
    if not dialects:
        return []
    import trio

    from akshi_mesh.api.findings import failed, passed
    from akshi_mesh.features.inference.side_process import WITHOUT_JAIL, SideProcess
    from sandbox.errors import JailMissing

    what = "model helper"
    hidden = (str(home.security), str(home.database_path))
    side = SideProcess(hidden, needs_jail=not config.sandbox.accepts_no_jail)
    try:
        why = trio.run(side.try_start, dialects)
    except JailMissing as missing:
        return [failed(what, f"it cannot be jailed: {missing.why}", WITHOUT_JAIL)]
    except OSError as failure:
        why = f"it did not start: {failure}"
    if why:
        return [failed(what, why, "install akshi-mesh again, to repair its dependencies")]
    how = f"without a jail: {side.no_jail}" if side.no_jail else "in its jail"
    return [passed(what, f"started {how}")]
