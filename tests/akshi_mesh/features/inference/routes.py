"""Build routes that point to mock providers."""

from akshi_mesh.features.inference.config import RouterConfig
from tests.akshi_mesh.features.inference.config_text import read
from tests.free_routes import free_if_unpriced


def spec_of(text):
    return read(text).section(RouterConfig).spec


def route_at(url, provider, model, *more):
    lines = ['name = "it"', f'provider = "{provider}"', f'model = "{model}"', f'base_url = "{url}"']
    return "\n".join(["[[router.routes]]", *lines, *free_if_unpriced(model, *more), ""])
