"""Find the label rules that an agent needs to combine a database with its other private sources."""

from collections.abc import Iterator

from akshi_mesh.config.labels import folders_of
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import Label
from sandbox.rules.postgres_labels import use_rule


def needed_rules(spec: AgentSpec) -> tuple[str, ...]:
    """Return the missing rule for each database that another private source of `spec` would bar.

    This is advice, based on the agent's settings. The node enforces what a task has really read.
    """
    rules = spec.labels
    if rules is None:
        return ()
    private = {source for source in _sources(spec) if rules.vouched(Label.unknown(source)).private}
    barred = [grant for grant in spec.postgres if private - {grant.cap}]
    wanted = (use_rule(grant.name, to_any=True) for grant in barred)
    return tuple(rule for rule in wanted if rule not in rules.allow)


def _sources(spec: AgentSpec) -> Iterator[str]:
    """Yield the sources that are private unless the owner has listed them as public."""
    yield from spec.postgres_caps
    yield from folders_of(spec)
    yield from spec.journal_caps
    yield from (f"mcp:{server.name}" for server in spec.mcp_servers if server.world != "web")
    if Capability.HTTP_FETCH in spec.capabilities:
        private = (rule for rule in spec.endpoints if rule.is_private)
        yield from (Url(rule.scheme, rule.host, rule.port).origin for rule in private)
