"""Check whether an agent has a usable model.

A model counts as unavailable for a while after a prompt fails to reach it. Fleet members run
unattended, so they also probe the ports of their local model servers.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import KW_ONLY, dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.api.readiness import Lack
from akshi_mesh.features.inference.config import SET_PRICES
from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouteSpec, is_loopback
from akshi_mesh.storage.hold import AccessKind
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

POLL_S: Final = 3.0  # interval between port probes
CONNECT_S: Final = 1.0  # a slower server is busy, not down
_TEST: Final = "akshi-node models test"


async def is_refused(url: Url) -> bool:
    """Return whether nothing is listening on the port of `url`. No data is sent."""
    with trio.move_on_after(CONNECT_S):
        try:
            stream = await trio.open_tcp_stream(url.host, url.port)
        except OSError:
            return True
        await trio.aclose_forcefully(stream)
    return False


@dataclass(eq=False, repr=False)
class ModelNeeds:
    """Reports agents that need a model but have no usable one.

    Attributes:
        missing_secrets: yields a route's secrets that are unset or revoked.
        is_watched: returns whether this node trusts a fleet. Only then are local model servers
            probed to see if they are running.
    """

    router: Router
    secrets: SecretsPort
    _: KW_ONLY
    missing_secrets: Callable[[str], Iterable[Lack]]
    is_watched: Callable[[], bool]
    _closed: set[Url] = field(default_factory=set)

    def lacks(self, agent: AgentSpec) -> Iterator[Lack]:
        """If an agent needs a model and none of its routes is usable, yield the reason."""
        if Capability.INFERENCE not in agent.capabilities or not agent.needs("model"):
            return
        routes = self.router.routes_of(agent.name)
        if state := self.router.states.get(agent.model):
            routes = [state.spec]
        found = [self._lack(agent, route) for route in routes]
        if agent.model and state is None:
            why = f"its settings name the model {agent.model}, which this node does not have"
            hint = f"akshi-node models add PROVIDER --name {agent.model}"
            yield Lack(state="no-model", why=why, hint=hint)
        elif not found:
            hint = "akshi-node models add PROVIDER"
            yield Lack(state="no-model", why="this node has no model", hint=hint)
        elif all(found) and found[0] is not None:
            yield found[0]

    def access(self) -> set[AccessKind]:
        """Return the kinds of access of all models together, since a prompt can choose any."""
        needed = set()
        for state in self.router.states.values():
            route = state.spec
            if route.node:
                needed.add(AccessKind.PEERS)
            elif not is_loopback(route.base_url):
                needed.add(AccessKind.AGENTS)
            if self.secrets.names_for(route.user, route.url, "POST"):
                needed.add(AccessKind.SECRETS)
            if route.price and (route.price.million_in.micro or route.price.million_out.micro):
                needed.add(AccessKind.MONEY)
        return needed

    def _lack(self, agent: AgentSpec, route: RouteSpec) -> Lack | None:
        if lack := next(iter(self.missing_secrets(route.user)), None):
            return lack
        if route.needs_key and not self.secrets.names_for(route.user, route.url, "POST"):
            why = f"the API key for model {route.name} is missing"
            return Lack(state="no-secret", why=why, hint="akshi-node secrets list")
        if route.refusal and not route.node:
            return Lack(state="no-model", why=route.refusal, hint=SET_PRICES)
        price = route.price
        if price and (price.million_in.micro or price.million_out.micro):
            currency = price.million_in.currency
            hint = f"akshi-node agents allow {agent.name} --budget 2.00{currency}"
            if not (agent.spend or agent.world):  # a web agent spends the budget of its asker
                why = f"model {route.name} has a price, and the agent has no budget"
                return Lack(state="no-model", why=why, hint=hint)
            if agent.spend and (own := agent.spend.daily.currency) != currency:
                why = f"model {route.name} is priced in {currency}, and the budget is in {own}"
                return Lack(state="no-model", why=why, hint=hint)
        if route.base_url in self._closed:
            why = f"the server for model {route.name} is not running at {route.base_url.origin}"
            return Lack(state="no-model", why=why, hint=f"start the server; then: {_TEST}")
        if self.router.was_recently_unavailable(agent.name, route.name):
            why = f"model {route.name} was unavailable at its last prompt"
            return Lack(state="no-model", why=why, hint=_TEST)
        return None

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Probe the ports of local model servers, until cancelled."""
        task_status.started()
        while True:
            states = self.router.states.values() if self.is_watched() else ()
            urls = {state.spec.base_url for state in states if is_loopback(state.spec.base_url)}
            self._closed = {url for url in urls if await is_refused(url)}
            await wait_tick(POLL_S)
