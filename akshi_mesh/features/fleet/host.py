"""The fleet feature's interface to a running or stopped node, and the node's enrollment."""

import secrets
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated, Any, Final

from akshi_mesh.api.errors import Denied
from akshi_mesh.config.model import Config
from akshi_mesh.context.trusted_nodes import Members
from akshi_mesh.errors import UsageError
from akshi_mesh.features.fleet.accounts import BrokerAccounts, credentials, login_key
from akshi_mesh.features.fleet.invitation import RegistrarContact
from akshi_mesh.process.config_change import config_file, write_brokers
from akshi_mesh.process.home import Home
from akshi_mesh.storage.audit_log import AuditLog
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BROKERS_MAX, BrokerUrl
from identity.cbor import OPTIONAL, Between, Length, Record
from identity.keys import Did, SigningKey
from sandbox.audit import AuditEvent
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

TABLE: Final = """
CREATE TABLE IF NOT EXISTS fleet_enrolment (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    record BLOB NOT NULL
) STRICT
"""
NONCE_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class Enrolment(Record):
    """The fleet settings that a member stores alongside its signed membership.

    Attributes:
        contact: how to reach the registrar, the node that manages the fleet's membership.
        jwt: the member's NATS user JWT, if the fleet runs its own broker.
        servers: the number of NATS servers that `fleet init` configured. Only set on the registrar.
    """

    contact: Annotated[RegistrarContact, 1]
    jwt: Annotated[str, 2, OPTIONAL, Length(1, 3_072)] = ""
    servers: Annotated[int, 3, OPTIONAL, Between(0, BROKERS_MAX)] = 0


@dataclass(eq=False, repr=False, kw_only=True)
class FleetHost:
    """The parts of a running or stopped node that the fleet code uses.

    Most are lazy callables, because a stopped node may have to prompt for a passphrase.

    Attributes:
        reached_at: returns the addresses at which other nodes may reach this one.
        access: returns a broker's connection settings and stored credentials. Raises BrokerLost.
        call: calls another feature's operation.
        running: the running node, or None.
    """

    home: Home
    database: Database
    me: bytes
    members: Members
    key: Callable[[], SigningKey]
    audit: Callable[[], AuditLog]
    config: Callable[[], Config]
    now_ms: Callable[[], int]
    reached_at: Callable[[], tuple[Address, ...]]
    access: Callable[[BrokerUrl], BrokerAccess]
    call: Callable[..., Awaitable[Any]]
    running: NodeContext | None = None

    def __post_init__(self) -> None:
        record = self.database.value("SELECT record FROM fleet_enrolment")
        self.stored_enrolment = None if record is None else Enrolment.decode(record)

    @property
    def enrolment(self) -> Enrolment | None:
        """This node's stored fleet settings, or None if it has not joined or created a fleet."""
        own = self.members.own
        found = self.stored_enrolment
        return found if own and found and own.fleet == found.contact.fleet else None

    @property
    def is_registrar(self) -> bool:
        return self.enrolment is not None and self.enrolment.contact.registrar == self.me

    def keep(self, enrolment: Enrolment | None) -> None:
        """Store or clear this node's fleet settings. Call this before storing its membership."""
        with self.database.transaction(fsync=True):
            self.database.execute("DELETE FROM fleet_enrolment")
            if enrolment is not None:
                sql = "INSERT INTO fleet_enrolment VALUES (1, ?)"
                self.database.execute(sql, (enrolment.encode(),))
        self.stored_enrolment = enrolment

    def login_at(self, url: BrokerUrl) -> str:
        """Return this node's NATS credentials for the broker at `url`.

        Return "" if that broker is not one of the fleet's, or the fleet issued no credentials for
        it.
        """
        enrolment = self.enrolment
        if enrolment is None or url not in enrolment.contact.brokers:
            return ""
        if enrolment.servers:
            return BrokerAccounts(self.key(), enrolment.contact.fleet).registrar_login()
        key = login_key(self.key().seed, enrolment.contact.fleet)
        return credentials(enrolment.jwt, key) if enrolment.jwt else ""

    def note(self, code: str, subject: bytes, **facts: str) -> None:
        """Audit the fleet event `code`, which concerns the public key `subject`.

        The non-empty values in `facts` are added to the audit record.
        """
        given = [(name, value) for name, value in facts.items() if value]
        self.audit().note(AuditEvent.TRUST, subject=str(Did(subject)), code=code, facts=given)

    def nonce(self) -> bytes:
        return secrets.token_bytes(NONCE_BYTES)

    def change_brokers(self, *, add: Sequence[BrokerUrl], drop: Sequence[BrokerUrl] = ()) -> None:
        """Change `[mesh] brokers` in runtime.toml, and in the node if it runs.

        Raises:
            Denied: the node would have too many brokers, or the file cannot be changed.
        """
        config = self.config()
        wanted = tuple(
            dict.fromkeys((*(url for url in config.mesh.brokers if url not in drop), *add))
        )
        if set(wanted) == set(config.mesh.brokers):
            return
        try:
            write_brokers(config_file(config, self.home), add=add, drop=drop)
        except UsageError as failure:
            listed = ", ".join(f'"{url}"' for url in wanted)
            hint = f"set brokers = [{listed}] under [mesh], reload, and run this command again"
            raise Denied(f"could not save the brokers: {failure}", hint=hint) from failure
        if self.running is not None:
            self.running.use_config(replace(config, mesh=replace(config.mesh, brokers=wanted)))

    def reconnect_with_new_credentials(self, urls: Sequence[BrokerUrl]) -> None:
        """Reconnect to these brokers after the credentials have changed."""
        if self.running is not None:
            used = self.config().mesh.brokers
            self.running.links.use_brokers([url for url in used if url not in urls])
            self.running.links.use_brokers(used)
