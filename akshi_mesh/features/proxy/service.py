"""Give the HTTP client of the node the proxy of its configuration, with its credentials."""

from functools import partial
from typing import Final

from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.proxy.config import SECRETS_USER, ProxyConfig
from akshi_mesh.http.proxy import Proxy, use_proxy
from sandbox.ports import SecretsPort

TABLES: Final[tuple[str, ...]] = ()


def build(node: NodeContext) -> None:
    """Use the proxy of a running node, and that of each later configuration."""
    use = partial(use_config, node.secrets)
    use(node.config)
    node.follow(use)


def use_config(secrets: SecretsPort, config: Config) -> None:
    """Make the further connections of this process as `config` says."""
    section = config.section(ProxyConfig)
    url = section.place
    if url is None:
        use_proxy(None)
        return

    def credentials() -> str | None:
        found = secrets.injections(SECRETS_USER, url, "GET") if section.secret else ()
        return next((one.value for one in found if one.name == section.secret), None)

    use_proxy(Proxy(url, section.direct, section.resolves, credentials))
