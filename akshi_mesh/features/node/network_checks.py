"""`doctor` checks for listen addresses, TLS certificates and brokers."""

import ipaddress
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.findings import failed, passed
from akshi_mesh.process.late_address import is_missing

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding, NodeStatus
    from akshi_mesh.config.model import Config

_ONLY_HERE: Final = ", which is only reachable from this machine"
_ANOTHER: Final = "akshi-node run --detach --listen HOST:PORT --keep"
_NEWER_BROKER: Final = (
    "install nats-server 2.11.14, 2.12.5 or newer; see docs/reference/connections.md"
)


def port_finding(host: str, port: int) -> Finding:
    """Check whether the node could bind this address."""
    from akshi_mesh.transport.address import Address

    if not host:  # all interfaces: try IPv4, and IPv6 if the machine has it
        hosts = ("0.0.0.0", "::") if socket.has_dualstack_ipv6() else ("0.0.0.0",)  # noqa: S104
        for wildcard in hosts:
            if not (found := port_finding(wildcard, port))["ok"]:
                return found
        return passed("port", f":{port} is free")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as trial:
        # Match the node's own listener, so that connections in TIME_WAIT do not block the port.
        trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            trial.bind((host, port))
        except OSError as failure:
            why = f"{host}:{port}: {(failure.strerror or 'unusable').lower()}"
            return failed("port", why, _ANOTHER)
    why = f"{host}:{port} is free"
    if Address(host, port).is_local:
        why += "; it is only reachable from this machine"
    return passed("port", why)


def listens(status: NodeStatus) -> str:
    """Describe the address that a running node listens on."""
    if not status["listen"]:
        return "does not listen"
    return f"listens on {status['listen']}" + (_ONLY_HERE if _is_only_here(status) else "")


def unreachable_peers(status: NodeStatus, config: Config | None) -> list[str]:
    """Return the DIDs of peers that have no way to connect with this node.

    These are disconnected peers with no known address, so only they can start a connection. The
    list is empty if this node has a broker, or listens on a non-loopback address. Members of this
    node's device group are left out.
    """
    if not _is_only_here(status) or (config is not None and config.mesh.brokers):
        return []
    away = [peer for peer in status["peers"] if peer["state"] != "linked" and peer["why"]]
    return [peer["did"] for peer in away if not (peer["address"] or peer.get("device_role"))]


def opening(status: NodeStatus) -> str:
    """Return a hint with the commands that make the node reachable from other machines."""
    from akshi_mesh.transport.errors import ELSEWHERE

    port = status["listen"].rpartition(":")[2] if status["listen"] else "4820"
    return f"akshi-node stop, then: akshi-node run --detach --listen :{port} --keep; {ELSEWHERE}"


def address_findings(status: NodeStatus, config: Config | None) -> Iterator[Finding]:
    """Yield a failure for each address problem that makes the running node unreachable."""
    from akshi_mesh.config.listener import ListenerConfig
    from akshi_mesh.transport.address import parse_listening

    if unreachable_peers(status, config):
        why = f"peers must connect to this node, but it {listens(status)}"
        yield failed("listen", why, opening(status))
    hosts = [parse_listening(status["listen"]).host] if status["listen"] else []
    sections = config.sections.values() if config else ()
    hosts += [
        section.bind
        for section in sections
        if isinstance(section, ListenerConfig) and section.enabled
    ]
    for host in filter(is_missing, dict.fromkeys(filter(None, hosts))):
        why = f"this machine has no address {host}, so the node is unreachable there"
        remedy = "bring up the network that has this address, or change the address in runtime.toml"
        yield failed("address", why, remedy)


def certificate_findings(config: Config) -> Iterator[Finding]:
    """Yield a finding for the TLS certificate of each enabled listener."""
    from akshi_mesh.config.listener import ListenerConfig
    from akshi_mesh.feature import each
    from akshi_mesh.process.certificate import certificate_finding

    for feature in each("config"):
        for name, shape in getattr(feature, "SECTIONS", {}).items():
            section = config.sections.get(shape)
            if isinstance(section, ListenerConfig) and section.enabled and section.tls_cert:
                yield certificate_finding(section, name)


def broker_finding(url: str, version: str, *, is_unsafe: bool) -> Finding:
    """Return a `doctor` finding about a broker's nats-server version.

    The finding is a failure if the version is vulnerable and the broker's address may be public.
    """
    from akshi_mesh.transport.broker_url import BrokerUrl

    why = url + (version and f", nats-server {version}")
    if is_unsafe:
        why += ", which is unsafe on a public port"
        address = BrokerUrl.parse(url).address
        try:
            may_be_public = ipaddress.ip_address(address.host).is_global
        except ValueError:
            may_be_public = not address.is_local
        if may_be_public:
            return failed("broker", why, _NEWER_BROKER)
    return passed("broker", why)


def _is_only_here(status: NodeStatus) -> bool:
    from akshi_mesh.transport.address import parse_listening

    return not status["listen"] or parse_listening(status["listen"]).is_local
