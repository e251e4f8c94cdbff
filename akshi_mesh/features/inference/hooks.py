"""The part of the models in `doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.config.model import Config
    from akshi_mesh.hooks import HomeHooks


def fill(hooks: HomeHooks) -> None:
    hooks.model_findings.fill(_findings)


def _findings(config: Config) -> list[Finding]:
    from akshi_mesh.features.inference.config import RouterConfig

    routes = config.section(RouterConfig).spec.routes
    if not routes:
        return []
    import trio

    from akshi_mesh.features.inference import ollama

    return trio.run(ollama.findings, routes)
