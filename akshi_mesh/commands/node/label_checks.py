"""Find agents that prompt injection could trick into exfiltrating private data."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from akshi_mesh.api.findings import passed
from identity.trust import Capability
from sandbox.rules.tool_lines import unbound_warnings

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from sandbox.agent_spec import AgentSpec


def label_findings(
    agents: Sequence[AgentSpec], secrets: Sequence[tuple[str | None, str]]
) -> Iterator[Finding]:
    """Report the agents that a prompt injection could make leak private data.

    Such an agent reads untrusted text and private data, can send data out, and has data-flow labels
    turned off. That is the owner's choice, so the finding is not a failure.

    `secrets` holds an (agent, host) pair for each secret, where the agent is None if every agent
    may use the secret.
    """
    for spec in agents:
        for warning in unbound_warnings(spec.labels.allow if spec.labels else ()):
            why = f"{warning}; to review them: akshi-node agents labels {spec.name}"
            yield passed(f"rules of {spec.name}", why)
        hosts = [host for agent, host in secrets if agent in (None, spec.name)]
        outside, private, sends = _data_flows(spec, hosts)
        if spec.labels is None and not spec.url and outside and private and sends:
            why = (
                f"none, so untrusted text from {', '.join(outside)} can make the agent send "
                f"private data from {', '.join(private)} via {', '.join(sends)}; to require "
                f"approval: akshi-node agents labels {spec.name} --on"
            )
            yield passed(f"labels of {spec.name}", why)


def _data_flows(spec: AgentSpec, secret_hosts: Sequence[str]) -> tuple[list[str], ...]:
    """Sort an agent's capabilities by the data flows that they allow.

    Return three lists of capability names: those that read untrusted text, those that read private
    data, and those that send data out.
    """
    rules = spec.endpoints
    servers = spec.mcp_servers
    has_peers = bool(spec.peers_allowed)
    has_secret = any(rule.covers_host(host) for rule in rules for host in secret_hosts)
    has_files = bool(spec.filesystem_allowed)
    flows = {
        Capability.HTTP_FETCH: (
            bool(rules or spec.s3),
            has_secret or bool(spec.s3) or any(rule.is_private for rule in rules),
            bool(rules or spec.s3),
        ),
        Capability.MCP: (
            bool(servers),
            any(server.world != "web" for server in servers),
            any(server.network or server.url for server in servers),
        ),
        Capability.FILESYSTEM: (has_files, has_files, False),
        Capability.A2A: (has_peers, has_peers, has_peers),
        Capability.JOURNAL: (bool(spec.journals_allowed), True, bool(spec.journals_writable)),
        Capability.DATABASE: (False, True, False),
        Capability.SPEND: (False, False, True),
    }
    held = {str(name): flows[name] for name in flows if name in spec.used_capabilities}
    if spec.workspace:
        held["workspace"] = (True, True, False)
    return tuple([name for name, flow in held.items() if flow[column]] for column in range(3))
