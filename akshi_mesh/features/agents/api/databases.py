"""The operation that lets an agent use a PostgreSQL database."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.agents.api.timeouts import INSTALL_S

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


@dataclass(frozen=True, slots=True)
class DatabaseGiven:
    """A database that was added to an agent in the configuration file `file`.

    Attributes:
        url: the server, role and database that the node logs in to.
        url_env: the variable in which the agent gets its own URL, or empty.
        secret: the name of the password in the vault.
        is_revoked: whether that secret is still revoked, so that no login will be tried.
        rights: what the trial login found that the role may do, as a sentence.
        is_read_only: whether it found no way for the role to write.
        checks_password: whether the server asked for the password.
        turned_labels_on: whether labels were turned on, because the agent was deployed.
        rule: the label rule that lets the agent use the database, or empty without labels.
        needed_rules: the label rules that the agent lacks to combine its private sources.
    """

    agent: str
    name: str
    url: str
    url_env: str
    retry: bool
    secret: str
    is_revoked: bool
    rights: str
    is_read_only: bool
    checks_password: bool
    turned_labels_on: bool
    rule: str
    needed_rules: tuple[str, ...]
    file: str


operations = Operations("agents")


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def allow_database(
    agents: StoppedAgents,
    agent: str,
    name: str,
    password: str,
    *,
    url: str | None = None,
    url_env: str | None = None,
    retry: bool = False,
    ca_file: str | None = None,
) -> DatabaseGiven:
    """Let an agent use a PostgreSQL database as ``postgres:NAME``, if a trial login succeeds.

    The password is stored in the vault, for this agent only. `url` has the form
    ``postgresql://ROLE@HOST/DATABASE``; without it, an existing database keeps its settings. The
    agent gets a URL without a password in the variable `url_env`. With `retry`, an interrupted task
    runs again, with its statements. `ca_file` is the absolute path of the certificates that verify
    the server. `deny` removes the database and its password.
    """
    from akshi_mesh.features.agents.changes import databases

    terms = databases.DatabaseTerms(name, url, url_env, retry, ca_file)
    return await databases.allow(agents.local, agent, terms, password)
