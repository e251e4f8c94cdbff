"""List routes for the owner, and send test prompts to saved or unsaved routes.

A test prompt goes through the router but not the gate, because the owner requested it. It does not
count against any budget.
"""

# ruff: noqa: ARG002 - `OneKey` has the methods of its protocol
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.config.load import DiskFiles
from akshi_mesh.config.section import ProblemReport, Section
from akshi_mesh.features.inference.config import RouteConfig, RouterConfig
from akshi_mesh.features.inference.failures import HTTP_LOADING, ProviderUnreachable
from akshi_mesh.features.inference.listing import get_json
from akshi_mesh.features.inference.operations import RouteInfo, RouteTest
from akshi_mesh.features.inference.proposals import NO_PRICES
from akshi_mesh.features.inference.providers import PROVIDERS, plain_name
from akshi_mesh.features.inference.retries import LOADING_PAUSE_S
from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouterSpec, RouteSpec
from akshi_mesh.features.inference.side_process import SideProcess
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import MalformedInput, ModelRefused, PortRefused, first_of
from sandbox.pacing.rate import LoopShare
from sandbox.ports import SecretsPort
from sandbox.rules.budget import KILL_SWITCH
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import Injection, Redactor, Search, Watch, check_value, texts_of

QUESTION: Final = "Answer with the one word: ready"
TEXT_CHARS_MAX: Final = 200
LIST_S: Final = 15.0
LOADING_S: Final = 120.0  # time to load several gigabytes from a slow disk
LIST_MAX: Final = 2_048
# Anthropic's list has pages of 20 models by default, and of at most 1,000.
_LIST_PATHS: Final = {"ollama": "/api/tags", "anthropic": "/models?limit=1000"}
OWNER: Final = "owner"


@dataclass(eq=False)
class Trials:
    """Lists the model routes in the [router] `section`, and sends test prompts to them.

    Attributes:
        connect: prepares the node for outbound requests, and returns its secrets.
        hidden: paths that a helper process must not see.
        router: the running node's router, if any.
        is_halted: returns True while spending is halted.
        needs_jail: whether a helper process that is started without `router` must be jailed.
    """

    section: RouterConfig
    connect: Callable[[], SecretsPort]
    hidden: Sequence[str]
    router: Router | None = None
    is_halted: Callable[[], bool] = bool
    needs_jail: bool = True

    def listed(self) -> list[RouteInfo]:
        spec = self.section.spec
        states = self.router.states if self.router else {}
        return [
            RouteInfo(
                name=route.name,
                provider=written.provider,
                model=route.model,
                base_url=route.origin if route.node else str(route.base_url),
                node=route.node or None,
                dialect=route.dialect,
                is_local=route.is_local,
                is_default=route.name == spec.default_route,
                price_in=str(route.price.million_in) if route.price else None,
                price_out=str(route.price.million_out) if route.price else None,
                max_tokens=route.max_tokens,
                mends=tuple(sorted(states[route.name].workarounds)) if route.name in states else (),
                problem=route.refusal
                or (states[route.name].problem if route.name in states else ""),
                follows=route.name.partition(".")[0] if route.is_followed else None,
                tiers_above=tuple(above for above, _ in route.price.tiers) if route.price else (),
                stated_percent=states[route.name].billing.percent if route.name in states else 100,
            )
            for written, route in zip(self.section.routes, spec.routes, strict=True)
        ]

    async def test(self, name: str | None) -> list[RouteTest]:
        """Test the route `name`, or all routes concurrently. Raises NotFound."""
        routes = [route for route in self.section.spec.routes if name in {None, route.name}]
        if not self.section.routes:
            raise NotFound("this node has no models", hint="akshi-node models add PROVIDER")
        if not routes:
            raise NotFound(f"no model {str(name)[:64]!r}", hint="akshi-node models list")
        return await self._ask_all(routes, self.connect(), self.router)

    async def try_new(self, table: Mapping[str, Any], key: str | None) -> RouteTest:
        """Send a test prompt to the unsaved model that `table` configures.

        The API key is `key`, or else the stored one.
        """
        spec, secrets = self._draft(table, key)
        if self.router is None:
            return (await self._ask_all([spec], secrets, None))[0]
        # Use the node's helper process, so that it is already running once the route is saved.
        draft = Router(RouterSpec((spec,)), secrets)
        draft.side = self.router.side
        draft.open_stream = self.router.open_stream
        test = await self._ask(draft, spec)
        if not test.ok:
            self.router.preload_dialects()
        return test

    async def offered(self, table: Mapping[str, Any], key: str | None) -> list[str]:
        """Return the models that an unsaved route's provider lists, or [] on any failure."""
        spec, secrets = self._draft({**table, **NO_PRICES, "model": "any"}, key)
        url = spec.below(_LIST_PATHS.get(spec.provider, "/models"))
        try:
            injected = secrets.injections(spec.user, spec.url, "POST")
            headers = spec.headers | {secret.header: secret.value for secret in injected}
            with LoopShare().charged():
                listing = await _get_when_loaded(url, headers, spec)
                names = [
                    entry.get("id") or entry["name"]
                    for entry in listing.get("data") or listing["models"]
                ]
                clean = secrets.redactor(spec.user, spec.url).text
                return [
                    plain_name(table["provider"], clean(name[:1_000])) for name in names[:LIST_MAX]
                ]
        except PortRefused, MalformedInput, trio.TooSlowError:
            return []
        except LookupError, TypeError, AttributeError:  # an unexpected response format
            return []

    def _draft(self, table: Mapping[str, Any], key: str | None) -> tuple[RouteSpec, SecretsPort]:
        route = read_route(table, key)
        secrets = self.connect()
        if key is not None:
            secrets = OneKey(key, *PROVIDERS[route.provider].key_header)
        return route.spec(self.section.timeout_secs), secrets

    async def _ask_all(
        self, routes: Sequence[RouteSpec], secrets: SecretsPort, running: Router | None
    ) -> list[RouteTest]:
        side = SideProcess(self.hidden, needs_jail=self.needs_jail)
        router = running or Router(RouterSpec(tuple(routes)), secrets, side)
        tests: dict[str, RouteTest] = {}

        async def ask(spec: RouteSpec) -> None:
            tests[spec.name] = await self._ask(router, spec)

        try:
            async with trio.open_nursery() as outer:
                if running is None:
                    await outer.start(router.side.run)
                async with trio.open_nursery() as nursery:
                    for spec in routes:
                        nursery.start_soon(ask, spec)
                outer.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise first_of(group) from None
        return [tests[spec.name] for spec in routes]

    async def _ask(self, router: Router, spec: RouteSpec) -> RouteTest:
        request = {"embed": [QUESTION]} if spec.only_embeds else {"prompt": QUESTION}
        prompt = read_prompt({**request, "model": spec.name})
        began_s = trio.current_time()

        def allowed() -> str | None:
            return KILL_SWITCH if spec.price is not None and self.is_halted() else None

        state = None
        try:
            route = router.route(OWNER, prompt)
            state = router.states[spec.name]
            state.problem = ""
            answer = json.loads((await router.ask(spec.user, state, route, prompt, allowed)).json)
        except PortRefused as failure:
            return RouteTest(
                spec.name,
                ok=False,
                seconds=round(trio.current_time() - began_s, 2),
                why=state.problem if state and state.problem else failure.why,
                status=failure.provider.status if isinstance(failure, ModelRefused) else None,
                unreachable=failure.cause if isinstance(failure, ProviderUnreachable) else "",
            )
        is_empty = not answer.get("text", "vectors").strip()
        return RouteTest(
            spec.name,
            ok=not is_empty,
            seconds=round(trio.current_time() - began_s, 2),
            text=answer.get("text", "")[:TEXT_CHARS_MAX],
            tokens_in=answer["usage"]["tokens_in"],
            tokens_out=answer["usage"]["tokens_out"],
            cost=answer["cost"],
            why=f"the response is empty (finish reason {answer['finish']!r})" if is_empty else "",
        )


def read_route(table: Mapping[str, Any], key: str | None) -> RouteConfig:
    """Parse the route in `table`. Raises BadRequest if it or `key` is malformed."""
    return read_table(RouteConfig, table, key)


def read_table[RouteT](kind: type[RouteT], table: Mapping[str, Any], key: str | None) -> RouteT:
    """Like `read_route`, for any `kind` of route."""
    report = ProblemReport("route", {}, DiskFiles(Path("/")))
    route = Section(report, ("router", "routes", 0), table).read(kind)
    if route is None:
        raise BadRequest(report.problems[0].text)
    try:
        if key is not None:
            check_value("key", key)
    except MalformedInput as malformed:
        raise BadRequest(f"invalid API key: {malformed.why}") from None
    return route


async def _get_when_loaded(url: Url, headers: Mapping[str, str], spec: RouteSpec) -> Any:
    """Return the JSON at `url`, retrying while a local server is still loading its model."""
    end_s = trio.current_time() + (LOADING_S if spec.is_local else 0)
    while True:
        with trio.fail_after(LIST_S):
            status, listing = await get_json(url, headers)
        if status != HTTP_LOADING or trio.current_time() >= end_s:
            return listing
        await trio.sleep(LOADING_PAUSE_S)


@dataclass(frozen=True, slots=True)
class OneKey:
    """Adds an API key that is not in the vault yet to a test request. Implements `SecretsPort`."""

    key: str = field(repr=False)
    header: str
    format: str

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        return ("key",)

    def injections(
        self, agent: str, url: Url, method: str, *, are_sent: bool = True
    ) -> tuple[Injection, ...]:
        return (Injection("key", self.header, self.format.format(self.key)),)

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> None:
        """Skip the check for leaked secrets, because the node writes the test prompt itself."""

    def has_secret_for(self, url: Url) -> bool:
        return True

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        return Redactor(Search([Watch.over("key", *texts_of(self.key, [self.format]))]))
