"""Convert between an agent's permissions and its `AgentSpec`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.config.agents import why_reserved
from akshi_mesh.config.limits import SMALL_MEMORY_MB
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation.human import duration
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import DECLARATIONS, RISKS
from sandbox.errors import InvalidAgent, MalformedInput
from sandbox.rules.approvals import RULE_DEFAULT, ApprovalRule, RiskTable
from sandbox.rules.data_folders import why_refused
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.labels import LabelRules

COMPILED: Final = ".wasm"
# Capabilities and their allowlist entries. Among named journals, "" is the agent's own.
Allowed = Mapping[Capability, tuple[str, ...]]


def split_journals(allowed: Allowed) -> tuple[Allowed, tuple[str, ...]]:
    """Separate the named journals, which do not turn the `journal` capability on, from the rest."""
    rest = dict(allowed)
    if (journals := rest.get(Capability.JOURNAL, ())) and "" not in journals:
        del rest[Capability.JOURNAL]
    elif journals:
        rest[Capability.JOURNAL] = ()
    return rest, tuple(filter(None, journals))


def spec_of(name: str, source: str, allowed: Allowed) -> AgentSpec:
    """Return the spec of a Python or compiled agent with the `allowed` permissions.

    Raises:
        MalformedInput: the name or an allowlist entry is invalid.
        BadRequest: the name is reserved.
    """
    if why := why_reserved(name):
        raise BadRequest(f"{why}; choose another --name")
    is_compiled = source.endswith(COMPILED)
    allowed, journals = split_journals(allowed)
    return AgentSpec(
        name,
        source if is_compiled else "",
        source="" if is_compiled else source,
        capabilities=frozenset(allowed),
        journals_allowed=journals,
        peers_allowed=allowed.get(Capability.A2A, ()),
        filesystem_allowed=allowed.get(Capability.FILESYSTEM, ()),
        endpoints=tuple(map(EndpointRule.parse, allowed.get(Capability.HTTP_FETCH, ()))),
        memory_mb=SMALL_MEMORY_MB,
    )


def with_mounts(
    spec: AgentSpec, folders: Sequence[str], home: Path, risks: RiskTable = RISKS
) -> AgentSpec:
    """Return `spec` with `folders` granted and mounted. Scans them, and raises UsageError."""
    if not folders:
        return spec
    from sandbox.runtimes.native.runner.data_scan import scan

    try:
        spec = replace(
            spec,
            capabilities=spec.capabilities | {Capability.FILESYSTEM},
            filesystem_allowed=tuple(dict.fromkeys((*spec.filesystem_allowed, *folders))),
            filesystem_mounted=tuple(folders),
            labels=spec.labels or LabelRules(),
        )
        scan(folders, [str(home)])
    except (InvalidAgent, MalformedInput) as refused:
        raise UsageError(refused.why) from refused
    if why := why_refused(spec, folders, (), risks):
        raise UsageError(why)
    return spec


@dataclass(frozen=True, slots=True)
class CapabilityAllowance:
    """One granted capability, with its targets, approval rule and maximum rate."""

    covers: tuple[str, ...]
    approval: str
    rate: str


def allowance(spec: AgentSpec, capability: Capability) -> CapabilityAllowance | None:
    """Return the targets, approval rule and rate limit that an agent has for `capability`.

    Return None if the agent was not granted that capability.
    """
    if capability not in spec.used_capabilities:
        return None
    rate = spec.rates.get(capability)
    return CapabilityAllowance(
        covers=tuple(DECLARATIONS[capability].covers(spec)),
        approval=_asked(spec.approval.get(capability, RULE_DEFAULT)),
        rate=str(rate) if rate is not None else "",
    )


def _asked(rule: ApprovalRule) -> str:
    if rule.when == "never":
        return "never"
    people = f", {rule.quorum} people" if rule.quorum > 1 else ""
    when = "always" if rule.when == "always" else f"at {rule.when} risk"
    return f"{when}, waits {duration(rule.timeout_s)}{people}"
