"""Parse an agent's [[agents.postgres]] tables in runtime.toml."""

from dataclasses import replace
from typing import Final

from akshi_mesh.config.section import Section
from sandbox.rules.postgres_grants import DATABASES_MAX, PostgresGrant, secret_name
from sandbox.rules.secrets import PLAIN, SecretBinding

POSTGRES_KEYS: Final = {"address": ("url",)}  # the field whose key differs from its name


def read_postgres(agent: Section, name: str) -> tuple[PostgresGrant, ...]:
    """Return the databases of the agent `name`, and report each invalid table."""
    grants = []
    for table in agent.tables("postgres", limit=DATABASES_MAX):
        table.gone("password", "`agents allow` stores the password in the vault")
        default = secret_name(name, table.get("name", str, ""))
        given = {"secret": table.get("secret", str, default)}
        if grant := table.read(PostgresGrant, keys=POSTGRES_KEYS, given=given):
            grants.append(_with_placed_ca_file(table, grant))
    return tuple(grants)


def _with_placed_ca_file(table: Section, grant: PostgresGrant) -> PostgresGrant:
    if not grant.address.ca_file:
        return grant
    path = table.files.place(grant.address.ca_file)
    if not table.files.is_file(path):
        table.note("url", why=f"no CA file {path}, so every login to {grant.cap} fails")
    return replace(grant, address=replace(grant.address, ca_file=path))


def password_binding(agent: str, grant: PostgresGrant) -> SecretBinding:
    """Return the binding under which the vault holds the password of one of `agent`'s databases."""
    return SecretBinding.parse(grant.secret, grant.secret_place, agent=agent, format=PLAIN)
