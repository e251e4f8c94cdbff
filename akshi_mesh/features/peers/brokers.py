"""Configure the transport with `[mesh] brokers`, their credentials, and iroh's caller filter."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.http.broker import broker_access, broker_login
from akshi_mesh.http.proxy import proxy_for
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from akshi_mesh.transport.iroh_relay import IrohAccess
from sandbox.formats.hints import RunOn
from sandbox.rules.endpoint import Url

IN_A_FLEET: Final = f"these credentials come from the fleet; {RunOn.REGISTRAR} akshi-node doctor"
REVOKED: Final = "this node was revoked from its fleet: akshi-node fleet leave"


def use_brokers(node: NodeContext) -> None:
    """Connect a running node to its configured brokers, and follow configuration reloads."""
    links = node.links

    def access(url: BrokerUrl) -> BrokerAccess:
        found = broker_access(node.secrets, url)
        login = "" if found.login else node.fleet.broker_login(url)
        if not login:
            return found
        is_revoked = node.trust.members.is_revoked(node.me)
        return replace(found, login=login, hint=REVOKED if is_revoked else IN_A_FLEET)

    links.brokers.access = access
    links.use_brokers(node.config.mesh.brokers)
    node.follow(lambda config: links.use_brokers(config.mesh.brokers))
    _follow_logins(node)

    def warnings() -> Iterator[str]:
        for error in filter(None, links.brokers.errors().values()):
            yield f"{error}; {error.hint}" if error.hint else str(error)
        for url, relay in links.brokers.relays.items():
            if relay.no_jail:
                yield f"the process for {url} holds this node's key without a jail: {relay.no_jail}"

    node.warnings.append(warnings)


def _follow_logins(node: NodeContext) -> None:
    """Reconnect to a broker or relay when its stored credentials, or its proxy's, change.

    A server checks a login only once, so the connection would outlive a revoked secret.
    """
    known: dict[BrokerUrl, object] = {}

    def recheck() -> None:
        current = {url: _stored_logins(node, url) for url in node.config.mesh.brokers}
        for url, logins in current.items():
            if known.get(url, logins) != logins:
                node.links.brokers.reconnect(url)
        known.clear()
        known.update(current)

    node.starts.append(recheck)
    node.secrets_changed.append(recheck)
    node.follow(lambda _config: recheck())


def _stored_logins(node: NodeContext, url: BrokerUrl) -> object:
    """Return a value that changes with the secrets for the connection to `url`."""
    try:
        login = broker_login(node.secrets, url, is_sent=False)
    except BrokerLost:
        return None
    proxy = None if url.is_iroh else proxy_for(Url.parse(url.origin))
    return login, proxy and proxy.stored_login()


def iroh_access(node: NodeContext) -> IrohAccess:
    """Collect the settings that `node` needs to use iroh relay servers.

    They include its key, its relay access tokens, and checks for which peers may connect.
    """

    def is_expected(key: bytes) -> bool:
        if node.trust.store.is_revoked(key):
            return False
        return node.trust.may_dial(key) or any(expects(key) for expects in node.expects)

    def token(url: BrokerUrl) -> str:
        return broker_login(node.secrets, url)

    def is_token_outdated(url: BrokerUrl, used: str) -> bool:
        return broker_login(node.secrets, url, is_sent=False) != used

    hidden = (str(node.home.security), str(node.home.database_path))
    needs_jail = not node.config.sandbox.accepts_no_jail
    return IrohAccess(
        node.key, hidden, node.trust.is_trusted, is_expected, needs_jail, token, is_token_outdated
    )
