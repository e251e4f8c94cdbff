"""Construct the node's `ModelPort` and its supporting services."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import structlog

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.config.model import Config
from akshi_mesh.context.providers.agents import Transcriber
from akshi_mesh.errors import UsageError
from akshi_mesh.features.inference.clients import ModelClients
from akshi_mesh.features.inference.config import (
    TRANSCRIPTION,
    FollowedPeer,
    RouteProfile,
    RouterConfig,
)
from akshi_mesh.features.inference.encoder import EncoderRoute
from akshi_mesh.features.inference.followed import catalog
from akshi_mesh.features.inference.followed.catalog import ModelCatalog, usable_profile
from akshi_mesh.features.inference.followed.follower import Follower
from akshi_mesh.features.inference.lender import Lender
from akshi_mesh.features.inference.needs import ModelNeeds
from akshi_mesh.features.inference.operations import ProposedRoute, RouteInfo, RouteTest
from akshi_mesh.features.inference.proposals import (
    propose,
    refuse_provider_prefix,
    split_peer_model,
)
from akshi_mesh.features.inference.remote.offers import propose_borrowed
from akshi_mesh.features.inference.remote.wire import refuse_while_stopped
from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouterSpec
from akshi_mesh.features.inference.side_process import SideProcess
from akshi_mesh.features.inference.transcription.transcriber import transcribe
from akshi_mesh.features.inference.trials import Trials
from akshi_mesh.process.config_change import config_file
from akshi_mesh.transport.streams.errors import StreamRefused
from akshi_mesh.transport.streams.stream import LinkStream
from identity.errors import Malformed
from identity.files import load_trust
from sandbox.ports import SecretsPort
from sandbox.rules.budget import SpendPolicy

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.context.trusted_nodes import TrustedNodes
    from akshi_mesh.features.inference.adding import RouteEditor
    from akshi_mesh.features.inference.followed.editor import FollowEditor
    from akshi_mesh.features.inference.transcription.editor import TranscriptionEditor
    from akshi_mesh.storage.hold import AccessKind

TABLES = catalog.TABLES


@dataclass(frozen=True, slots=True)
class InferenceService:
    """Implements the operations that manage models, and those with which API clients call them."""

    trials: Trials
    node: NodeContext | StoppedNode
    running_clients: ModelClients | None = None
    follower: Follower | None = None
    trust: TrustedNodes | None = None
    needs: ModelNeeds | None = None

    @property
    def clients(self) -> ModelClients:
        assert self.running_clients is not None, "clients only call a running node"
        return self.running_clients

    @property
    def editor(self) -> RouteEditor:
        from akshi_mesh.features.inference.adding import RouteEditor  # loads tomlkit

        path = config_file(self.node.config, self.node.home).absolute()
        return RouteEditor(path, self.trials, self.node.call, self.running_clients is not None)

    @property
    def follow_editor(self) -> FollowEditor:
        from akshi_mesh.features.inference.followed.editor import FollowEditor  # loads tomlkit

        assert self.follower is not None, "only a running node follows peers"
        assert self.trust is not None, "only a running node follows peers"
        return FollowEditor(self.editor, self.follower, self.trust)

    @property
    def transcription(self) -> TranscriptionEditor:
        from akshi_mesh.features.inference.transcription.editor import TranscriptionEditor

        return TranscriptionEditor(self.editor)

    def access_of_models(self) -> set[AccessKind]:
        assert self.needs is not None, "only a running node delays tasks"
        return self.needs.access()

    def budget_of_peer(self, agent: str) -> SpendPolicy | None:
        return self.clients.budget_of_peer(agent)

    def transcriber(self) -> Transcriber | None:
        route = self.trials.section.transcription
        return partial(transcribe, cast("NodeContext", self.node), route) if route else None

    async def test(self, name: str | None) -> list[RouteTest]:
        """Test the route `name`, or all routes. Raises NotFound."""
        section = self.trials.section
        if section.transcription is None or name not in {None, TRANSCRIPTION}:
            return await self.trials.test(name)
        from akshi_mesh.features.inference.transcription.probe import probe  # loads tomlkit

        tests = await self.trials.test(None) if name is None and section.routes else []
        return [*tests, await probe(self.trials, section.transcription)]

    def listed(self) -> list[RouteInfo]:
        """Return the models, each with the agents that use it unless a prompt names another."""
        return [replace(route, agents=self._users(route.name)) for route in self.trials.listed()]

    def _users(self, route: str) -> tuple[str, ...]:
        config = self.node.config
        profiles = config.of_agents(RouteProfile)
        default = self.trials.section.spec.default_route
        users = []
        for spec in config.agents:
            profile = profiles.get(spec.name)
            usual = (profile.prefer, profile.fallback) if profile else (default,)
            if "inference" in spec.capabilities and route in (
                (spec.model,) if spec.model else usual
            ):
                users.append(spec.name)
        return tuple(users)

    async def remove(self, name: str) -> str:
        """Remove a model, or all of a peer's for `NODE/*`. Return a confirmation message."""
        if name.endswith(("/*", ".*")):
            return await self._unfollow(name[:-2])
        if name == TRANSCRIPTION and self.trials.section.transcription:
            return await self.transcription.remove()
        for route in self.trials.listed():
            if route.name == name and route.follows:
                raise BadRequest(
                    f"{name} comes from the list of {route.node}, so remove it on that node",
                    hint=f"to remove all of them: akshi-node models remove '{route.follows}/*'",
                )
        users = ", ".join(self._users(name))
        note = await self.editor.remove(name)
        return f"{note}; it was the model of {users}" if users else note

    async def _unfollow(self, name: str) -> str:
        from akshi_mesh.features.inference.followed.editor import remove_peer

        editor = self.editor
        entry = load_trust(self.node.home.path).by_petname(name)
        key = entry.public_key if entry else None
        peer = await editor.save(lambda edit: remove_peer(edit, name, key))
        await editor.reload()
        ModelCatalog(self.node.database).forget(peer.node)
        return f"the models of {name} were removed"

    async def propose(
        self,
        provider: str,
        *,
        url: str | None,
        name: str | None,
        model: str | None,
        settings: dict[str, Any] | None,
        may_load: bool = False,
    ) -> ProposedRoute:
        """Suggest the settings for a new model from the user's input. Raises UsageError."""
        names = [route.name for route in self.trials.section.routes]
        refuse_provider_prefix(provider, self._is_petname)
        if peer_model := split_peer_model(provider, self._is_petname):
            node, named = peer_model
            if url or (named and model):
                raise UsageError(f"{provider[:80]} names a peer's model; omit --url and --model")
            router = self.trials.router
            open_stream = router.open_stream if router else refuse_while_stopped
            return await propose_borrowed(
                open_stream, node, named or model, name=name, settings=settings or {}, names=names
            )
        return await propose(
            provider,
            given_url=url,
            name=name,
            model=model,
            settings=settings or {},
            names=names,
            may_load=may_load,
        )

    def _is_petname(self, name: str) -> bool:
        return load_trust(self.node.home.path).by_petname(name) is not None


async def _open_stream(
    node: NodeContext, name: str, service: str, arguments: Mapping[str, Any]
) -> LinkStream:
    """Open a stream to the peer with this name or DID. Raises StreamRefused."""
    try:
        peer = node.trust.find(name)
    except (NotFound, Malformed) as failure:
        raise StreamRefused(str(failure)) from failure
    if not node.trust.may_dial(peer):
        raise StreamRefused("the node is not a trusted peer")
    return await node.links.streams.open(peer, service, arguments)


def _follower(node: NodeContext, router: Router, trials: Trials) -> Follower:
    """Create the follower of peers' models. Its `on_change` gives `router` the current routes."""

    def name_of(key: bytes) -> str | None:
        return node.trust.name_of(key) if node.trust.may_dial(key) else None

    def peers() -> Sequence[FollowedPeer]:
        return node.config.section(RouterConfig).follow

    def apply() -> None:
        trials.section = follower.catalog.merged(node.config.section(RouterConfig), name_of)
        names = {route.name for route in trials.section.routes}
        profiles = node.config.of_agents(RouteProfile).items()
        usable = {agent: usable_profile(profile, names) for agent, profile in profiles}
        router.change(trials.section.spec, usable)

    node.database.create(TABLES)
    follower = Follower(ModelCatalog(node.database), router.open_stream, peers, apply)
    node.trust.listen(lambda _old, _new: apply() if peers() else None)
    node.observers.append(follower)
    node.runs.append(follower.run)
    return follower


def build(node: NodeContext) -> InferenceService:
    hidden = (str(node.home.security), str(node.home.database_path))
    router = Router(RouterSpec(), node.secrets, SideProcess(hidden))
    router.open_stream = partial(_open_stream, node)
    if (encoder := node.journal.encoder) is not None:
        router.encoder = EncoderRoute(encoder)
    clients = ModelClients(
        node.ports,
        node.database,
        me=str(node.did),
        route_names=lambda: router.names,
        serving=lambda client, scope: node.clients.serving(client, scope),
        risks=node.config.risks,
    )

    def use(config: Config) -> None:
        router.side.needs_jail = not config.sandbox.accepts_no_jail
        follower.on_change()
        clients.change(risks=config.risks, rate=config.section(RouterConfig).client_rate)

    def warnings() -> Iterator[str]:
        if router.side.pid is not None and router.side.no_jail:
            yield f"the helper process for models is running without a jail: {router.side.no_jail}"

    trials = Trials(
        RouterConfig(),
        lambda: node.secrets,
        hidden=hidden,
        router=router,
        is_halted=lambda: node.ports.spend is not None and node.ports.spend.halted,
    )
    follower = _follower(node, router, trials)
    use(node.config)
    node.follow(use)
    node.models = router
    needs = ModelNeeds(
        router,
        node.secrets,
        missing_secrets=node.vault.missing,
        is_watched=lambda: bool(node.trust.store.fleets),
    )
    node.hooks.needs.append(needs.lacks)
    node.runs += [router.side.run, router.connections.run, clients.run, needs.run]
    node.runs.append(router.late.run)
    node.runs.append(Lender(node, router, clients).run)
    node.warnings.append(warnings)
    node.ports.models = router
    node.inference = service = InferenceService(trials, node, clients, follower, node.trust, needs)
    return service


def build_offline(node: StoppedNode) -> InferenceService:
    """Create the inference service for a stopped node.

    The node's secrets are only unlocked when a request to a model provider needs them.
    """

    def connect() -> SecretsPort:
        # Silence logging, because the command prints errors itself.
        structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
        secrets = node.home_hooks.secrets.open_broker(node)
        node.home_hooks.proxy.use(node.config, secrets)
        return secrets

    def name_of(key: bytes) -> str | None:
        return node.trust.name_of(key) if node.trust.may_dial(key) else None

    hidden = (str(node.home.security), str(node.home.database_path))
    section = ModelCatalog(node.database).merged(node.config.section(RouterConfig), name_of)
    needs_jail = not node.config.sandbox.accepts_no_jail
    return InferenceService(Trials(section, connect, hidden=hidden, needs_jail=needs_jail), node)
