"""Apply the configured proxy and its credentials to the node's HTTP client."""

from functools import partial
from typing import Final

import structlog

from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.proxy.config import ProxyConfig
from akshi_mesh.features.proxy.environment import unused_proxy
from akshi_mesh.http.proxy import SECRETS_USER, Proxy, use_proxy
from sandbox.errors import PortRefused
from sandbox.ports import SecretsPort
from sandbox.rules.secrets import Injection

log = structlog.get_logger()

TABLES: Final[tuple[str, ...]] = ()


def build(node: NodeContext) -> None:
    """Apply a running node's proxy settings, and follow configuration reloads."""
    use = partial(use_config, node.secrets)
    use(node.config)
    node.follow(use)
    if notice := unused_proxy(node.config):
        log.info("proxy.unused", why=notice)


def use_config(secrets: SecretsPort, config: Config) -> None:
    """Use the proxy settings in `config` for this process's future connections."""
    section = config.section(ProxyConfig)
    url = section.place
    if url is None:
        use_proxy(None)
        return

    def login(*, is_sent: bool) -> Injection | None:
        if not section.secret:
            return None
        found = secrets.injections(SECRETS_USER, url, "GET", are_sent=is_sent)
        return next((secret for secret in found if secret.name == section.secret), None)

    def credentials() -> str | None:
        secret = login(is_sent=True)
        return secret.value if secret else None

    def stored_login() -> Injection | None:
        try:
            return login(is_sent=False)
        except PortRefused:
            return None

    use_proxy(Proxy(url, section.direct, section.resolves, credentials, stored_login))
