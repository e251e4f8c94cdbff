"""`fleet init`: make this node a fleet's registrar, and write the broker configuration."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Literal

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.features.fleet import member_list, sites
from akshi_mesh.features.fleet.accounts import BrokerAccounts
from akshi_mesh.features.fleet.host import Enrolment, FleetHost
from akshi_mesh.features.fleet.invitation import RegistrarContact, parse_brokers
from akshi_mesh.features.fleet.member import check_name, default_member_name
from akshi_mesh.features.fleet.operations import REGISTRAR_TAG, NewFleet
from akshi_mesh.features.fleet.registrar import Registrar
from akshi_mesh.features.fleet.server_config import (
    FOLDER,
    BrokerServer,
    Certificates,
    config_name,
    plan_servers,
    server_config,
)
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_url import BROKERS_MAX, BrokerUrl, nats_only
from akshi_mesh.transport.interfaces import reached_at
from identity import keys
from identity.errors import MalformedKey
from identity.files import make_private_directory, write_private
from identity.keys import SEED_BYTES, Did, SigningKey
from identity.membership import Appointment, appoint, check_tags
from sandbox.formats.text_encoding import NotUtf8, decode_utf8

KEY_FILE: Final = "fleet_key.pem"
NAME_DEFAULT: Final = "fleet"
_EVERYWHERE: Final = Address("0.0.0.0", 4222)  # noqa: S104 - only to find this machine's address


@dataclass(frozen=True, slots=True)
class FleetPlan:
    """The arguments of `fleet init`."""

    name: str | None
    node_name: str | None
    tags: Sequence[str]
    brokers: Sequence[str]
    broker_kind: Literal["own", "stock", "none"]
    route_ports: Sequence[int]
    certificates: Certificates
    data: str
    key_file: str


def found_fleet(host: FleetHost, plan: FleetPlan) -> NewFleet:
    """Create a fleet, or reconfigure its broker if this node is already the registrar.

    Raises:
        BadRequest, Malformed: an argument is invalid; nothing was changed.
        Denied: this node is an ordinary member of a fleet.
    """
    before = host.enrolment
    _check(host, plan)
    urls = _urls(host, plan)
    is_own = plan.broker_kind == "own"
    servers = plan_servers(urls, plan.route_ports, plan.certificates) if is_own else []
    appointment, key_file = _appointment(host, plan)
    network = host.config().mesh.network
    fleet = appointment.fleet
    enrolment = Enrolment(RegistrarContact(fleet, host.me, network, (), urls), "", len(servers))
    registrar = Registrar(host, enrolment, appointment)
    with host.database.transaction(fsync=True):
        if before is None:  # clear leftovers from a fleet that this node left
            member_list.clear(host.database)
            host.database.execute("DELETE FROM fleet_sites")
    configs = _write_configs(host, plan, servers, registrar.accounts, registrar.member_list)
    if servers:
        sites.restore_leaf_listener(host, urls)
    host.change_brokers(add=urls, drop=before.contact.brokers if before else ())
    host.note("fleet-made", fleet, name=appointment.name, brokers=" ".join(map(str, urls)))
    row = registrar.member_list.get(host.me) or member_list.MemberRow(
        host.me, default_member_name(), "member", joined_ms=host.now_ms()
    )
    kept = {REGISTRAR_TAG}.intersection(row.tags.split())  # members granted permissions to it
    tags = " ".join(sorted({*plan.tags, *kept})) if plan.tags else row.tags
    row = replace(row, name=plan.node_name or row.name, tags=tags)
    addresses = enrolment.contact.useful(host.reached_at()) if host.running else ()
    membership = registrar.renew(row, addresses)
    host.keep(enrolment)
    host.members.join(membership.raw)
    if plan.key_file:  # a list under the new certificate invalidates all earlier registrars
        registrar.publish_list(always=True)
    return NewFleet(str(Did(fleet)), appointment.name, key_file, tuple(map(str, urls)), configs)


def _check(host: FleetHost, plan: FleetPlan) -> None:
    check_name(plan.name)
    check_name(plan.node_name)
    check_tags(plan.tags)
    own = host.members.own
    if own is not None and not host.is_registrar:
        why = (
            f"this node is a member of the fleet {own.appointment.name}, so it cannot create a "
            "fleet"
        )
        raise Denied(why, hint="akshi-node fleet leave")
    if own is not None:
        is_other = plan.key_file or plan.name not in (None, own.appointment.name)
        if is_other or not (plan.brokers or plan.broker_kind == "none"):
            why = f"this node is already the registrar of the fleet {own.appointment.name}"
            hint = (
                "to change the broker or regenerate its files: akshi-node fleet init --broker URL"
            )
            raise BadRequest(why, hint=hint)
        holder = member_list.MemberList(host.database).named(plan.node_name or "", host.now_ms())
        if holder is not None and holder.key != host.me:
            raise BadRequest(f"another member is named {plan.node_name}")
    for_servers = plan.route_ports or plan.data or plan.certificates != Certificates()
    if plan.broker_kind != "own" and for_servers:
        raise BadRequest(
            "certificates, routes and --data only apply to the fleet's own broker, not to "
            "--stock or --no-broker"
        )
    if plan.broker_kind == "none" and plan.brokers:
        raise BadRequest("pass either --broker or --no-broker, not both")


def _urls(host: FleetHost, plan: FleetPlan) -> tuple[BrokerUrl, ...]:
    """Return the URLs of a new fleet's brokers.

    Use --broker if it was given, else the configured NATS brokers, else an address of this machine.
    """
    if plan.broker_kind == "none":
        return ()
    urls = parse_brokers(plan.brokers) or nats_only(host.config().mesh.brokers)
    if len(urls) > BROKERS_MAX:
        raise BadRequest(f"a node can use at most {BROKERS_MAX} brokers")
    if not urls and plan.broker_kind == "stock":
        raise BadRequest("--stock needs the broker's URL", hint="--broker nats://HOST:4222")
    here = (*reached_at(_EVERYWHERE), replace(_EVERYWHERE, host="127.0.0.1"))
    return urls or (BrokerUrl("nats", here[0]),)


def _appointment(host: FleetHost, plan: FleetPlan) -> tuple[Appointment, str | None]:
    """Return the certificate that makes this node the fleet's registrar, creating it if needed.

    Also return the path of the fleet's private key, or None if the certificate already existed or
    the user supplied the key.
    """
    path = host.home.security / KEY_FILE
    if (own := host.members.own) is not None:
        return own.appointment, None
    if plan.key_file or path.exists():  # never replace a key from an earlier `init`
        key = _read_key(Path(plan.key_file or path))
    else:
        key = SigningKey(secrets.token_bytes(SEED_BYTES))
        write_private(path, keys.plain_pem(key.seed), replace=False)
    if key.public_key == host.me:
        raise BadRequest(f"{plan.key_file} is this node's key, not a fleet key")
    appointment = appoint(
        key,
        host.me,
        name=plan.name or NAME_DEFAULT,
        network=host.config().mesh.network,
        nonce=host.nonce(),
        issued_ms=host.now_ms(),
    )
    return appointment, None if plan.key_file else str(path)


def _read_key(path: Path) -> SigningKey:
    try:
        with path.open("rb") as file:
            data = file.read(keys.FILE_BYTES_MAX)
        text = decode_utf8(data)
        pem = "".join(f"{line.strip()}\n" for line in text.strip().splitlines())
        return SigningKey(keys.read_pem(pem.encode(), None, path=str(path)))
    except OSError as failure:
        raise BadRequest(f"{path}: {failure.strerror}") from failure
    except NotUtf8 as failure:
        raise BadRequest(f"{path} is not a {KEY_FILE}: {failure}") from failure
    except MalformedKey as failure:
        raise BadRequest(f"{path} is not a {KEY_FILE}") from failure


def _write_configs(
    host: FleetHost,
    plan: FleetPlan,
    servers: Sequence[BrokerServer],
    accounts: BrokerAccounts,
    members: member_list.MemberList,
) -> tuple[str, ...]:
    folder = host.home.path / FOLDER
    now_s = host.now_ms() // 1_000
    written = []
    # Backdate the JWT, so that a restarting server prefers any account that the registrar sent.
    account_jwt = accounts.account_jwt(members.revoked_logins(now_s), now_s - 1)
    for number, server in enumerate(servers, 1):
        name = config_name(number, len(servers))
        text = server_config(
            server,
            servers,
            accounts,
            account_jwt=account_jwt,
            certificates=plan.certificates,
            data=Path(plan.data or folder) / f"{name}-{accounts.account_name[1:9].lower()}",
            now_s=now_s,
        )
        make_private_directory(folder)
        write_private(folder / f"{name}.conf", text.encode())
        written.append(str(folder / f"{name}.conf"))
    return tuple(written)
