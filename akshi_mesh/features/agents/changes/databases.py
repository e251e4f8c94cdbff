"""Give an agent a PostgreSQL database, and take it away again.

A grant has two parts: a table in runtime.toml, and a password in the vault. Nothing is written
until the settings are valid and a login has succeeded. The password is then stored first and
deleted last, so a crash can leave an unused password, but never a database without one.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.toml_text import KeyPath
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.private_sources import drop_label_rules, rules_to_report
from akshi_mesh.features.agents.changes.rights import add_labels, allow_databases, is_deployed
from akshi_mesh.features.agents.operations import DatabaseGiven, RightsTaken
from akshi_mesh.features.secrets import operations as secrets
from akshi_mesh.process.config_change import changing
from identity.permissions import POSTGRES, CapRight
from sandbox.agent_spec import AgentSpec
from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.connection import inspect_role
from sandbox.postgres.errors import DatabaseFailure
from sandbox.postgres.roles import RoleRights
from sandbox.rules.postgres_grants import PostgresGrant, secret_name, why_unsupported
from sandbox.rules.postgres_labels import use_rule
from sandbox.rules.secrets import DATABASE_PLACES, PLAIN, SecretBinding, check_value


@dataclass(frozen=True, slots=True)
class DatabaseTerms:
    """The options of `agents allow postgres:NAME`. None keeps an existing database's setting."""

    name: str
    url: str | None
    url_env: str | None
    retry: bool
    ca_file: str | None


def write_grant(edit: ConfigEdit, agent: str, terms: DatabaseTerms) -> PostgresGrant:
    """Add or replace a database in the pending configuration `edit`, and return it.

    Raises:
        UsageError, MalformedInput: the agent cannot have this database.
    """
    spec = edit.check().agent(agent)
    _require_supported(spec)
    grant = _grant_for(spec, terms)
    table: dict[str, Any] = {"name": grant.name, "url": str(grant.address)}
    if grant.secret != secret_name(agent, grant.name):
        table["secret"] = grant.secret
    if grant.url_env:
        table["url_env"] = grant.url_env
    if grant.retry:
        table["retry"] = True
    others = [other for other in spec.postgres if other.name != grant.name]
    replace(spec, postgres=(*others, grant))  # reports a conflict without a line of the file
    _drop_table(edit, edit.agent(agent), grant.name)
    edit.append((*edit.agent(agent), "postgres"), table)
    return grant


def _require_supported(spec: AgentSpec) -> None:
    if why := why_unsupported(spec):
        can_move = spec.is_own_python and not spec.version  # a package has a fixed tier
        hint = f"akshi-node agents reload {spec.name} --approve --tier 2" if can_move else ""
        raise BadRequest(
            f"could not give {spec.name} a database: {why}",
            hint=hint or "use an agent that was added or packed with --tier 2",
        )


def _grant_for(spec: AgentSpec, terms: DatabaseTerms) -> PostgresGrant:
    old = next((grant for grant in spec.postgres if grant.name == terms.name), None)
    url = terms.url or (old and str(old.address))
    if not url:
        raise UsageError(
            f"{POSTGRES}:{terms.name} needs an address: add --url postgresql://ROLE@HOST/DATABASE"
        )
    address = DatabaseAddress.parse(url, ca_file=terms.ca_file or "")
    if address.ca_file and not Path(address.ca_file).is_absolute():
        raise UsageError(f"expected the absolute path of the CA file, not {address.ca_file}")
    filled = {grant.url_env for grant in spec.postgres}
    reserved = [variable for variable in spec.url_env if variable not in filled]
    default = (old.url_env if old else "") or (reserved[0] if len(reserved) == 1 else "")
    return PostgresGrant(
        terms.name,
        address,
        secret=old.secret if old else secret_name(spec.name, terms.name),
        url_env=terms.url_env or default,
        # A new URL may name a role that can write, so the owner must ask for retries again.
        retry=terms.retry or bool(old and old.retry and not terms.url),
    )


async def allow(node: EditedNode, agent: str, terms: DatabaseTerms, password: str) -> DatabaseGiven:
    """Try the login, and then store the grant. Raises BadRequest, UsageError, MalformedInput."""
    grant = await node.run(_planned, agent, terms)
    check_value(grant.secret, password, [SecretBinding.parse(grant.secret, grant.secret_place)])
    # The login can take many seconds, during which `agents deny` must not have to wait.
    try:
        rights = await inspect_role(grant.address, password)
    except DatabaseFailure as failure:
        why = f"could not log in to {grant.address}: {failure}"
        raise BadRequest(why, hint=failure.hint or "") from failure
    return await node.run(_store, agent, terms, password, grant=grant, rights=rights)


def _planned(node: EditedNode, agent: str, terms: DatabaseTerms) -> PostgresGrant:
    grant = write_grant(node.edit(), agent, terms)
    for secret in node.call(secrets.list_):
        is_ours = secret.agent == agent and secret.endpoint.startswith(DATABASE_PLACES)
        if secret.name == grant.secret and not is_ours:
            raise BadRequest(
                f"could not store the password: the secret {secret.name} has another use",
                hint="akshi-node secrets list",
            )
    return grant


def _store(
    node: EditedNode,
    agent: str,
    terms: DatabaseTerms,
    password: str,
    *,
    grant: PostgresGrant,
    rights: RoleRights,
) -> DatabaseGiven:
    before = node.spec(agent)
    was_deployed = is_deployed(node, agent)
    stored = node.call(
        secrets.set_,
        grant.secret,
        password,
        endpoints=[grant.secret_place],
        format=PLAIN,
        agent=agent,
    )
    with _deleted_on_failure(node, before, grant), changing(node.path()) as edit:
        if write_grant(edit, agent, terms) != grant:
            raise UsageError(f"{agent} changed during the login; run the command again")
        if was_deployed:
            add_labels(edit, agent)
        allow_databases(edit, agent, [grant.name])
    node.reload()
    spec = edit.check().agent(agent)
    return DatabaseGiven(
        agent=agent,
        name=grant.name,
        url=str(grant.address),
        url_env=grant.url_env,
        retry=grant.retry,
        secret=grant.secret,
        is_revoked=any(secret.state == "revoked" for secret in stored),
        rights=str(rights),
        is_read_only=rights.is_read_only,
        checks_password=rights.checks_password,
        turned_labels_on=was_deployed and before.labels is None,
        rule=use_rule(grant.name) if spec.labels else "",
        needed_rules=rules_to_report(node, spec),
        file=str(edit.path),
    )


@contextmanager
def _deleted_on_failure(node: EditedNode, spec: AgentSpec, grant: PostgresGrant) -> Iterator[None]:
    """Delete the password of a database that `spec` did not have before, if the block fails."""
    try:
        yield
    except OperatorError, OSError:
        if grant.cap not in spec.postgres_caps:
            with suppress(OperatorError):  # the first error is more useful
                node.call(secrets.remove, grant.secret)
        raise


def deny(node: EditedNode, agent: str, texts: Sequence[str]) -> RightsTaken:
    """Remove the databases in `texts` from an agent, with their label rules and passwords.

    Raises:
        UsageError, Malformed: the agent has no such database; nothing was written.
    """
    caps = [CapRight.parse(text) for text in dict.fromkeys(texts)]
    passwords = []
    with changing(node.path()) as edit:
        key_path = edit.agent(agent)
        for name in (cap.scope or "" for cap in caps):
            # The file is not validated first, because this table may be what makes it invalid.
            table = _drop_table(edit, key_path, name)
            if table is None:
                raise BadRequest(
                    f"{agent} has no database {name}", hint=f"akshi-node agents show {agent}"
                )
            rules = {f"{POSTGRES}:{name}", use_rule(name), use_rule(name, to_any=True)}
            drop_label_rules(edit, key_path, rules)
            passwords.append(table.get("secret", secret_name(agent, name)))
    node.reload()
    for password in passwords:
        _delete_password(node, agent, password)
    return RightsTaken(agent, tuple(texts), False, str(edit.path))


def _delete_password(node: EditedNode, agent: str, name: str) -> None:
    uses = [secret for secret in node.call(secrets.list_) if secret.name == name]
    if any(use.agent != agent or not use.endpoint.startswith(DATABASE_PLACES) for use in uses):
        return  # a table that was written by hand can share its secret
    try:
        with suppress(NotFound):
            node.call(secrets.remove, name)
    except OperatorError as failure:  # for example, the vault is locked
        why = f"{agent} has lost the database, but its password was not deleted: {failure}"
        raise BadRequest(why, hint=f"akshi-node secrets remove {name}") from failure


def _drop_table(edit: ConfigEdit, agent: KeyPath, name: str) -> dict[str, Any] | None:
    """Remove the [[agents.postgres]] table `name` from `edit`, and return it if there was one."""
    tables = edit.get((*agent, "postgres"), [])
    for number, table in enumerate(tables):
        if table.get("name") == name:
            # An empty `postgres = []` would make each later [[agents.postgres]] an error.
            edit.remove((*agent, "postgres", number) if len(tables) > 1 else (*agent, "postgres"))
            return dict(table)
    return None
