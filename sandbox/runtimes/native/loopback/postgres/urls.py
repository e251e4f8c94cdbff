"""The host names and URLs under which an agent finds its databases. They hold no credential."""

from typing import Final

from sandbox.agent_spec import AgentSpec
from sandbox.rules.reserved_hosts import NATIVE_HOST

PORT: Final = 5432
_DOMAIN: Final = f"postgres.{NATIVE_HOST}"
# For a variable that is only reserved. No grant has this host.
_PLACEHOLDER: Final = f"postgresql://agent@{_DOMAIN}:{PORT}/none"


def url_of(name: str) -> str:
    """Return the URL of the database `name`. The node ignores its user and database.

    >>> url_of("stock")
    'postgresql://agent@stock.postgres.akshi.internal:5432/stock'
    """
    return f"postgresql://agent@{name}.{_DOMAIN}:{PORT}/{name}"


def name_at(host: str) -> str:
    """Return the name of the database that `host` stands for, or ""."""
    name, _, domain = host.partition(".")
    return name if domain == _DOMAIN else ""


def variables_of(agent: AgentSpec) -> dict[str, str]:
    """Return the environment variables in which `agent` gets URLs."""
    granted = {grant.url_env: url_of(grant.name) for grant in agent.postgres if grant.url_env}
    return dict.fromkeys(agent.url_env, _PLACEHOLDER) | granted
