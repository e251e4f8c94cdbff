"""Generate a fleet's nats-server configuration: one server, a cluster, or a leaf node. No I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.fleet.accounts import BrokerAccounts
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_liveness import LOGIN_S, WRITE_DEADLINE
from akshi_mesh.transport.broker_url import BrokerUrl

FOLDER: Final = "fleet"  # the broker's directory within the home
CLUSTER_SERVERS: Final = 3  # JetStream needs a majority, so two cannot survive a failure
ROUTE_OFFSET: Final = 2_000  # added to the client port: 4222 gives the conventional 6222
ROUTE_PORT: Final = 6_222
LEAF_OFFSET: Final = 3_200  # 4222 gives the conventional 7422
LEAF_PORT: Final = 7_422
PORT_MAX: Final = 0xFFFF
_OWN_TLS: Final = re.compile(r"tls \{ cert_file: [^\n]{1,9000}")
_LEAF_PORT: Final = "leafnodes { listen: "  # starts the line that lets a hub accept sites


@dataclass(frozen=True, slots=True)
class Certificates:
    """The paths of the TLS files on a fleet's NATS servers.

    `authority` is a CA certificate. Setting it enables TLS between the servers of a cluster.
    """

    certificate: str = ""
    key: str = ""
    authority: str = ""


@dataclass(frozen=True, slots=True)
class BrokerServer:
    """The addresses of one NATS server."""

    port: BrokerUrl | None  # for plain TCP or TLS clients
    websocket: BrokerUrl | None
    route: Address  # for the other servers in its cluster


def plan_servers(
    urls: Sequence[BrokerUrl], route_ports: Sequence[int], certificates: Certificates
) -> list[BrokerServer]:
    """Return the addresses of the NATS servers needed to serve the broker `urls`.

    Each URL gets its own server, except that a WebSocket URL shares the server on the same host.

    Raises:
        BadRequest: there are not one or three servers, or certificates are missing or unused.
    """
    _check_certificates(urls, certificates)
    pairs = pair_urls(urls)
    if len(pairs) not in (1, CLUSTER_SERVERS):
        why = f"these URLs describe {len(pairs)} servers; a fleet needs one, or a cluster of three"
        raise BadRequest(why, hint="pass --broker once, or three times")
    if route_ports and len(route_ports) not in (1, len(pairs)):
        raise BadRequest("pass --route-port once for all servers, or once for each")
    servers = []
    for number, (port, websocket) in enumerate(pairs):
        named = port or websocket
        assert named is not None, "each pair has a URL"
        route = port.address.port + ROUTE_OFFSET if port else ROUTE_PORT
        route = route_ports[number % len(route_ports)] if route_ports else route
        if len(pairs) > 1 and not 0 < route <= PORT_MAX:
            raise BadRequest(f"route port {route} is out of range", hint="--route-port 6222")
        servers.append(BrokerServer(port, websocket, Address(named.address.host, route & PORT_MAX)))
    places = [url.address for url in urls] + [
        server.route for server in servers if len(servers) > 1
    ]
    if twice := next((place for place in places if places.count(place) > 1), None):
        raise BadRequest(
            f"the address {twice} would be used twice in the broker cluster",
            hint="choose another --route-port",
        )
    return servers


def pair_urls(urls: Sequence[BrokerUrl]) -> list[tuple[BrokerUrl | None, BrokerUrl | None]]:
    """Group broker URLs by NATS server, as (TCP or TLS URL, WebSocket URL) pairs."""
    websockets = [url for url in urls if url.is_websocket]
    pairs: list[tuple[BrokerUrl | None, BrokerUrl | None]] = []
    for url in urls:
        if not url.is_websocket:
            beside = next((ws for ws in websockets if ws.address.host == url.address.host), None)
            websockets = [ws for ws in websockets if ws != beside]
            pairs.append((url, beside))
    return pairs + [(None, url) for url in websockets]


def plan_leaf(urls: Sequence[BrokerUrl], certificates: Certificates) -> BrokerServer:
    """Validate the URLs of a site's NATS leaf node, and return its addresses. Raises BadRequest."""
    if len(pair_urls(urls)) != 1:
        hint = "pass the URL that the site's members connect to: --broker nats://HOST:4222"
        raise BadRequest(
            "a site must have exactly one server (the NATS broker for fleet members at that "
            "location)",
            hint=hint,
        )
    return plan_servers(urls, (), Certificates(certificates.certificate, certificates.key))[0]


def leaf_ports(urls: Sequence[BrokerUrl], ports: Sequence[int]) -> list[BrokerUrl]:
    """Return the URL at which each NATS server in `urls` accepts leaf nodes. Raises BadRequest."""
    pairs = pair_urls(urls)
    found = list[BrokerUrl]()
    if ports and len(ports) not in (1, len(pairs)):
        raise BadRequest("pass --hub-port once for all servers, or once for each")
    for number, pair in enumerate(pairs):
        own = [url for url in pair if url]
        port = pair[0].address.port + LEAF_OFFSET if pair[0] else LEAF_PORT
        port = ports[number % len(ports)] if ports else port
        address = Address(own[0].address.host, port & PORT_MAX)
        if not 0 < port <= PORT_MAX or address in [url.address for url in (*urls, *found)]:
            raise BadRequest(
                f"hub port {port} is out of range or already assigned to the broker",
                hint="choose another port, such as --hub-port 7422",
            )
        found.append(BrokerUrl("tls" if any(url.has_tls for url in own) else "nats", address))
    return found


def config_name(number: int, servers: int) -> str:
    """Return the base name for a server's files. `number` starts at 1."""
    return "nats" if servers == 1 else f"nats-{number}"


def server_config(
    server: BrokerServer,
    servers: Sequence[BrokerServer],
    accounts: BrokerAccounts,
    *,
    account_jwt: str,
    certificates: Certificates,
    data: PurePath,
    now_s: int,
) -> str:
    """Return the nats-server configuration for `server`, one of the fleet's `servers`.

    `data` is the directory in which it stores its files.
    """
    lines = [
        "# The broker of an Akshi fleet. Start it with: nats-server -c THIS_FILE",
        f"server_name: akshi-{servers.index(server) + 1}",
        *_ports(server, certificates),
        f"jetstream {{ store_dir: {_quoted(data)} }}",
    ]
    if len(servers) > 1:
        lines += _cluster(server, servers, accounts.route_secret, certificates)
    lines += _accounts(accounts, account_jwt, data, now_s)
    return "\n".join(lines) + "\n"


def leaf_config(
    name: str,
    server: BrokerServer,
    hubs: Sequence[BrokerUrl],
    accounts: BrokerAccounts,
    *,
    revoked: Mapping[bytes, int],
    certificates: Certificates,
    folder: PurePath,
) -> str:
    """Return the whole configuration of a site's leaf node, which has its files in `folder`."""
    lines = [
        f"# The site {name} of an Akshi fleet. Start it with: nats-server -c THIS_FILE",
        f"server_name: {_quoted(f'akshi-site-{name}')}",
        *_ports(server, certificates),
        "leafnodes {",
        "  remotes: [",
    ]
    for account, file in ((accounts.account_name, "fleet"), (accounts.system_name, "system")):
        lines += [
            "    {",
            f"      urls: [{', '.join(map(_quoted, hubs))}]",
            f"      account: {account}",
            f"      credentials: {_quoted(folder / f'{file}.creds')}",
        ]
        if hubs[0].has_tls:
            signer = certificates.authority and f"ca_file: {_quoted(certificates.authority)}, "
            lines.append(f"      tls {{ {signer}timeout: {LOGIN_S} }}")
        lines.append("    }")
    # Use the earliest issue time, so that the hub's accounts supersede these.
    lines += ["  ]", "}", *_accounts(accounts, accounts.account_jwt(revoked, 1), folder, 1)]
    return "\n".join(lines) + "\n"


def with_leaf_port(config: str, hub: BrokerUrl) -> str:
    """Add or replace the leaf node listener in `config`, reusing the server's certificate."""
    lines = [line for line in config.splitlines() if not line.startswith(_LEAF_PORT)]
    settings = [_listen(hub.address), f"authorization {{ timeout: {LOGIN_S} }}"]
    if hub.has_tls:
        if (found := _OWN_TLS.search("\n".join(lines))) is None:
            hint = "to regenerate it: akshi-node fleet init --broker URL"
            raise BadRequest("the broker's configuration file has no certificate", hint=hint)
        settings.append(found[0])
    return "\n".join([*lines, f"{_LEAF_PORT}{', '.join(settings)} }}", ""])


def _ports(server: BrokerServer, certificates: Certificates) -> Iterator[str]:
    yield f"listen: {_listen(server.port.address) if server.port else _quoted('127.0.0.1:-1')}"
    if server.port and server.port.has_tls:
        yield _tls(certificates)
    yield f"authorization {{ timeout: {LOGIN_S} }}"
    yield WRITE_DEADLINE
    if url := server.websocket:
        security = _tls(certificates) if url.has_tls else "no_tls: true"
        yield from ("websocket {", f"  listen: {_listen(url.address)}", f"  {security}", "}")


def _accounts(accounts: BrokerAccounts, account_jwt: str, data: PurePath, now_s: int) -> list[str]:
    return [
        "",
        "# Each node is confined to its own subjects. The registrar sends revocations to "
        "this server.",
        f"operator: {_quoted(accounts.operator_jwt(now_s))}",
        f"system_account: {accounts.system_name}",
        f'resolver {{ type: full, dir: {_quoted(data / "accounts")}, interval: "5s" }}',
        "resolver_preload {",
        f"  {accounts.system_name}: {_quoted(accounts.system_jwt(now_s))}",
        f"  {accounts.mail_name}: {_quoted(accounts.mail_jwt(now_s))}",
        f"  {accounts.account_name}: {_quoted(account_jwt)}",
        "}",
    ]


def _cluster(
    server: BrokerServer, servers: Sequence[BrokerServer], secret: str, certificates: Certificates
) -> Iterator[str]:
    yield from ("cluster {", "  name: akshi", f"  listen: {_listen(server.route)}")
    yield f"  authorization {{ user: route, password: {_quoted(secret)} }}"
    if certificates.authority:
        yield f"  {_tls(certificates, authority=certificates.authority)}"
    yield "  routes: ["
    for other in servers:
        if other != server:
            yield f"    {_quoted(f'nats-route://route:{secret}@{other.route}')}"
    yield from ("  ]", "}")


def _check_certificates(urls: Sequence[BrokerUrl], certificates: Certificates) -> None:
    secured = [url for url in urls if url.has_tls]
    if secured and not (certificates.certificate and certificates.key):
        hint = "add --cert cert.pem --cert-key key.pem"
        raise BadRequest(f"{secured[0]} needs a certificate and its key", hint=hint)
    if not secured and certificates != Certificates():
        hint = "use a TLS URL with the certificate's hostname: --broker tls://HOST:4222"
        raise BadRequest("certificate options were given, but no broker uses TLS", hint=hint)


def _tls(certificates: Certificates, *, authority: str = "") -> str:
    files = {"cert": certificates.certificate, "key": certificates.key, "ca": authority}
    named = (f"{what}_file: {_quoted(path)}" for what, path in files.items() if path)
    return f"tls {{ {', '.join(named)}, timeout: {LOGIN_S} }}"


def _listen(address: Address) -> str:
    """Return the address that a NATS server binds to in order to be reachable at `address`.

    Unless `address` is loopback, this is all interfaces, because the host may be behind NAT.
    """
    return _quoted(address if address.is_local else f"0.0.0.0:{address.port}")


def _quoted(value: object) -> str:
    text = str(value)
    if not text.isprintable():
        raise BadRequest(f"nats-server cannot read the path {text[:200]!r}")
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
