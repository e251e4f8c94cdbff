"""Find the label rules that an agent's private sources need, and remove those of a lost source."""

from collections.abc import Collection, Iterable, Iterator

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.labels import folders_of
from akshi_mesh.config.toml_text import KeyPath
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.secrets import operations as secrets
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import Label
from sandbox.rules.postgres_labels import use_rule
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.secrets import SecretBinding


def needed_rules(spec: AgentSpec, bindings: Iterable[SecretBinding] = ()) -> tuple[str, ...]:
    """Return the missing rule for each database that another private source of `spec` would bar.

    This is advice, based on the agent's settings. Enforcement depends on a task's actual reads.
    An endpoint is private if one of the secrets' `bindings` has its host.
    """
    rules = spec.labels
    if rules is None:
        return ()
    sources = private_sources(spec, {binding.endpoint.host for binding in bindings})
    private = {source for source in sources if rules.vouched(Label.unknown(source)).private}
    barred = [grant for grant in spec.postgres if private - {grant.cap}]
    wanted = (use_rule(grant.name, to_any=True) for grant in barred)
    return tuple(rule for rule in wanted if rule not in rules.allow)


def bucket_rules(spec: AgentSpec, grants: Iterable[BucketGrant]) -> tuple[str, ...]:
    """Return the missing label rules with which `spec` would use `grants` without approval."""
    wanted = dict.fromkeys(
        f"{verb} {grant.source}"
        for grant in grants
        for verb in (("GET", "PUT") if grant.write else ("GET",))
    )
    return tuple(rule for rule in wanted if spec.labels and rule not in spec.labels.allow)


def rules_to_report(node: EditedNode, spec: AgentSpec) -> tuple[str, ...]:
    """Return `needed_rules` for an agent of `node`, whose secrets make endpoints private."""
    known = node.call(secrets.list_) if spec.postgres else ()
    return needed_rules(spec, [SecretBinding.parse(row.name, row.endpoint) for row in known])


def drop_label_rules(edit: ConfigEdit, agent: KeyPath, entries: Collection[str]) -> None:
    """Remove a source's `entries` from [agents.labels], so that no later namesake gets them."""
    for key in ("trusted", "public", "allow"):
        key_path = (*agent, "labels", key)
        for number, entry in reversed(list(enumerate(edit.get(key_path, [])))):
            if entry in entries:
                edit.remove((*key_path, number))


def private_sources(spec: AgentSpec, hosts_with_secret: set[str]) -> Iterator[str]:
    """Yield the sources that are private unless the owner has listed them as public."""
    yield from spec.postgres_caps
    yield from (bucket.source for bucket in spec.s3)
    yield from folders_of(spec)
    yield from spec.journal_caps
    yield from (f"mcp:{server.name}" for server in spec.mcp_servers if server.world != "web")
    if Capability.HTTP_FETCH in spec.capabilities:
        private = (
            rule for rule in spec.endpoints if rule.is_private or rule.host in hosts_with_secret
        )
        yield from (Url(rule.scheme, rule.host, rule.port).origin for rule in private)
