"""Add routes to runtime.toml, and remove them.

    test prompt ─▶ write the route ─▶ store the key ─▶ reload

Nothing is stored until the test prompt succeeds.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import OwnerCall
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.model import Config
from akshi_mesh.errors import CommandFailed, OperatorError
from akshi_mesh.features.inference.config import RouteProfile, RouterConfig
from akshi_mesh.features.inference.operations import AddedRoute, RouteTest
from akshi_mesh.features.inference.proposals import price_notes
from akshi_mesh.features.inference.providers import PROVIDERS
from akshi_mesh.features.inference.routes import is_loopback
from akshi_mesh.features.inference.trials import Trials, read_route
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.secrets import operations as secrets_operations
from akshi_mesh.http.proxy import proxy_for
from akshi_mesh.process.config_change import changing, reloading, undone_on_failure
from identity.errors import AkshiError
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url

ROUTES: Final = ("router", "routes")
DEFAULT: Final = ("router", "default_route")
_HINTS: Final = {401: "check the API key", 404: "check the model name and the URL"}


@dataclass(frozen=True, slots=True)
class RouteEditor:
    """Adds and removes models in the configuration file at `path`.

    If `is_running` is True, the node reloads the file after each change.
    """

    path: Path
    trials: Trials
    call: OwnerCall
    is_running: bool

    async def add(
        self, route: Mapping[str, Any], key: str | None, *, default: bool, replace: bool, test: bool
    ) -> AddedRoute:
        """Atomically add the model that `route` configures, and store its API key, `key`.

        The key is not stored if `route` reads it from an environment variable (`api_key`).

        Raises:
            UsageError: the route or the key is invalid, or the name is taken.
            CommandFailed: the test prompt failed, or the running node rejected the file.
        """
        tiers = route.get("price_tiers", [])
        tables = [{**route, "price_tiers": ""}, *(tiers if isinstance(tiers, list) else [tiers])]
        if not all(map(_is_flat, tables)):
            raise BadRequest("the model's route settings must be strings or numbers")
        checked = read_route(route, key)
        if checked.node and key is not None:
            raise BadRequest("a peer's model needs no API key")
        is_paid = checked.price is not None

        def put(edit: ConfigEdit) -> tuple[ConfigEdit, Config]:
            _put_route(edit, route, default=default, replace=replace)
            return edit, edit.check()

        tested = None
        if test:
            # Validate the edit first, because the test prompt may cost money.
            await trio.to_thread.run_sync(lambda: put(ConfigEdit(self.path)))
            tested = await self._tested(route, key)
        with trio.CancelScope(shield=True):
            # Write the file first: that can be undone, but replacing a key cannot.
            edit, config = await self.save(put)
            if key is not None and "api_key" not in route:
                header = PROVIDERS[checked.provider].key_header
                with undone_on_failure(edit):
                    await self.store_key(checked.name, key, checked.url, *header)
        await self.reload()
        return AddedRoute(
            dict(route),
            str(edit.path),
            tested,
            budget=f"2.00{Money.parse_written(route['price_in']).currency}" if is_paid else "",
            askers={
                agent.name: agent.spend is not None
                for agent in config.agents
                if "inference" in agent.capabilities
            },
            price_notes=tuple(await trio.to_thread.run_sync(price_notes, checked)),
        )

    async def remove(self, name: str) -> str:
        """Remove a route and its API key, and return a confirmation message. Raises UsageError."""
        default = await self.save(lambda edit: _remove(edit, name))
        await self.reload()
        await self.delete_key(name)
        return f"{name} was removed" + (f"; the default is {default}" if default else "")

    async def save[ResultT](self, change: Callable[[ConfigEdit], ResultT]) -> ResultT:
        """Apply `change` to the locked file in a thread, and return its result."""

        def write() -> ResultT:
            with changing(self.path) as edit:
                return change(edit)

        return await trio.to_thread.run_sync(write)

    async def store_key(self, name: str, key: str, url: Url, header: str, form: str) -> None:
        """Store the API key of the route `name`, for requests to `url` and below."""
        await self.call(
            secrets_operations.set_,
            _secret(name),
            key,
            endpoints=(str(url),),
            methods=("POST",),
            header=header,
            format=form,
            agent=f"route.{name}",
        )

    async def delete_key(self, name: str) -> None:
        with suppress(OperatorError, AkshiError):  # there is no key, or the secret store is locked
            stored = await self.call(secrets_operations.list_)
            users = {entry.agent for entry in stored if entry.name == _secret(name)}
            if users == {f"route.{name}"}:
                await self.call(secrets_operations.remove, _secret(name))

    async def reload(self) -> None:
        """Apply the saved file to the node, if it is running. Raises CommandFailed."""
        if self.is_running:
            with reloading():
                await self.call(node_operations.reload)

    async def _tested(self, route: Mapping[str, Any], key: str | None) -> RouteTest:
        draft = {setting: value for setting, value in route.items() if setting != "api_key"}
        test = await self.trials.try_new(draft, key)
        if not test.ok and "node" in route:
            raise CommandFailed(f"{test.why}; nothing was changed")
        if not test.ok:
            url = read_route(route, None).url
            raise CommandFailed(
                f"{route['model']} at {url}: {test.why}; nothing was changed",
                hint=failure_hint(test, url),
            )
        return test


def failure_hint(test: RouteTest, url: Url) -> str:
    """Return the most likely fix for a failed test prompt to `url`."""
    if test.unreachable == "certificate":
        return "if a private CA signed it, set SSL_CERT_FILE=ca.pem for this command and the node"
    if not test.unreachable:
        return _HINTS.get(test.status or 0, "--no-test adds the model without a test prompt")
    if is_loopback(url):
        return "start the model server, or pass its address with --url"
    if proxy_for(url) is not None:
        return "check the address, and the settings under [proxy] in runtime.toml"
    return "check the address; if this network needs a proxy, set url under [proxy] in runtime.toml"


def _is_flat(table: object) -> bool:
    return isinstance(table, dict) and all(
        isinstance(value, str | int | float) for value in table.values()
    )


def _put_route(edit: ConfigEdit, route: Mapping[str, Any], *, default: bool, replace: bool) -> None:
    name = route["name"]
    before = edit.check().section(RouterConfig).spec
    names = [spec.name for spec in before.routes]
    if name not in names:
        edit.append(ROUTES, route)
    elif replace:
        edit.set((*ROUTES, names.index(name)), route)
    else:
        raise BadRequest(f"model {name} already exists; choose another name, or replace it")
    has_chat_default = any(
        spec.name == before.default_route and not spec.only_embeds for spec in before.routes
    )
    # A lone route was the implicit default, so make that explicit.
    if default or (has_chat_default and name not in names):
        edit.set(DEFAULT, name if default else before.default_route)


def _remove(edit: ConfigEdit, name: str) -> str | None:
    """Remove a route from the file. If it was the default, return the new default."""
    config = edit.check()
    names = [route.name for route in config.section(RouterConfig).routes]
    if name not in names:
        raise NotFound(f"no model {name[:64]!r}", hint="akshi-node models list")
    for agent, profile in config.of_agents(RouteProfile).items():
        if name in {profile.prefer, profile.fallback}:
            raise BadRequest(
                f"[agents.route_profile] of {agent} refers to {name}; change that first"
            )
    edit.remove((*ROUTES, names.index(name)))
    names.remove(name)
    new_default = None
    if edit.get(DEFAULT) == name:
        edit.remove(DEFAULT)
        if new_default := next(iter(names), None):
            edit.set(DEFAULT, new_default)
    return new_default


def _secret(route: str) -> str:
    return f"model.{route}"[:64]
