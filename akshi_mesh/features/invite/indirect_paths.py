"""Indirect network paths between an inviting and a joining node: brokers and relaying peers."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.errors import UsageError
from akshi_mesh.process.config_change import config_file, write_brokers
from akshi_mesh.transport.broker_url import BROKERS_MAX, BrokerUrl

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

TRIED_S: Final = 15.0  # time to start the iroh helper, plus its 10 s relay timeout


@dataclass(frozen=True, slots=True)
class Ways:
    """Looks up a running node's brokers and direct peers, and adds brokers from invitations."""

    node: NodeContext

    def brokers(self) -> tuple[BrokerUrl, ...]:
        return self.node.config.mesh.brokers

    def neighbours(self) -> list[bytes]:
        return self.node.links.neighbours()

    def is_at_relay(self, urls: Sequence[BrokerUrl]) -> bool:
        """Return True if this node is connected to an iroh relay among `urls`."""
        relays = self.node.links.brokers.relays
        return any(url in relays and relays[url].error is None for url in urls)

    async def wait_for_attempt(self, urls: Sequence[BrokerUrl]) -> None:
        """Wait up to TRIED_S seconds for each iroh relay in `urls` to connect or fail."""
        with trio.move_on_after(TRIED_S):
            for relay in filter(None, map(self.node.links.brokers.relays.get, urls)):
                await relay.tried.wait()

    def relay_errors(self, urls: Sequence[BrokerUrl]) -> tuple[str, ...]:
        """Return an error message with a hint for each iroh relay in `urls` that failed."""
        relays = filter(None, map(self.node.links.brokers.relays.get, urls))
        errors = [relay.error for relay in relays if relay.error and relay.tried.is_set()]
        return tuple(f"{error}; {error.hint}" if error.hint else str(error) for error in errors)

    async def add_relay(self, url: BrokerUrl) -> None:
        """Connect to an iroh relay, and save it in runtime.toml on success. Raises Denied."""
        with self.adding([url]):
            relay = self.node.links.brokers.relays[url]
            await relay.tried.wait()
            if relay.error is not None:
                raise Denied(str(relay.error), hint=relay.error.hint or "")

    @contextmanager
    def adding(self, brokers: Sequence[BrokerUrl]) -> Iterator[None]:
        """Use `brokers` during the block, and save them to runtime.toml if it succeeds.

        Raises:
            Denied: the node would have too many brokers, or the file cannot be changed.
        """
        new = [url for url in dict.fromkeys(brokers) if url not in self.brokers()]
        if not new:
            yield
            return
        if len(self.brokers()) + len(new) > BROKERS_MAX:
            hint = "remove one from [mesh] brokers, or: akshi-node join --direct"
            raise Denied(f"a node can use at most {BROKERS_MAX} brokers", hint=hint)
        self.node.links.use_brokers((*self.brokers(), *new))
        try:
            yield
            self._write(new)
        finally:
            self.node.links.use_brokers(self.brokers())

    def _write(self, new: Sequence[BrokerUrl]) -> None:
        config = self.node.config
        try:
            write_brokers(config_file(config, self.node.home), add=new)
        except UsageError as failure:
            hint = (
                f'add "{new[0]}" to [mesh] brokers, reload, and join with the same invitation again'
            )
            raise Denied(f"could not save the broker: {failure}", hint=hint) from failure
        mesh = replace(config.mesh, brokers=tuple(dict.fromkeys((*config.mesh.brokers, *new))))
        self.node.use_config(replace(config, mesh=mesh))
