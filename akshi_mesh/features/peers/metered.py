"""Apply `[mesh] metered`, and end a long backoff when there is a reason to dial."""

from collections.abc import Callable

from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.transport.broker_session import BrokerSession


def follow_metered(node: NodeContext, may_sync: Callable[[bytes, str], bool]) -> None:
    """Follow the setting. `may_sync` returns whether a journal is shared with a peer."""

    def apply(config: Config) -> None:
        node.mesh.set_metered(is_on=config.mesh.metered)
        node.links.set_metered(is_on=config.mesh.metered)

    def dial_readers(journal: str) -> None:
        node.links.hasten(lambda peer: may_sync(peer, journal))

    async def dial_all(_session: BrokerSession) -> None:
        node.links.hasten()

    apply(node.config)
    node.follow(apply)
    node.links.is_quiet.fill(node.mesh.metering.is_quiet)
    node.links.brokers.serve(dial_all)
    node.router.growth_observers.append(dial_readers)
