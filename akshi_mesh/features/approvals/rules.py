"""Writes "always" rules to runtime.toml, so that similar calls no longer need approval.

    http_fetch = true  ──▶  http_fetch = { when = "always", allow = ["GET https://example.org"] }

The call's scope, which its capability defines, is added to `allow`. Other calls are unaffected. If
labels caused the request, the entry goes into [agents.labels] and names the destination.
`choices.py` builds those entries for tools, along with broader alternatives.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.api.errors import Denied
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.approvals.choices import Lines, PendingToolCall, describe_rules
from akshi_mesh.features.approvals.operations import (
    AlwaysRule,
    ApprovalInfo,
    ObjectionInfo,
    is_decision,
)
from akshi_mesh.process.config_change import changing
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import FUNCTIONS, named_journals, records, web_question
from sandbox.capabilities.a2a import SendTask
from sandbox.capabilities.base import Parameter
from sandbox.capabilities.mcp import UseTool
from sandbox.errors import MalformedInput
from sandbox.rules import destinations, own_documents
from sandbox.rules.approvals import RULE_DEFAULT, SCOPES_MAX
from sandbox.rules.labels import THE_WEB
from sandbox.rules.objections import ITEMS_MAX

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

LABELS: Final = "labels"  # used instead of a capability for rules in [agents.labels]
SCOPE_SEPARATOR: Final = "; "  # between the entries in `AlwaysRule.scope`, which peers receive


def rule_of(info: ApprovalInfo, *, has_network: bool = True) -> tuple[str, str]:
    """Return the default "always allow" rule for an approval request, as (kind, entries).

    If approval is needed because the task read untrusted or private data, `kind` is LABELS and
    `entries` holds newline-separated rules for [agents.labels]. Otherwise `kind` is the name of the
    call's capability, and `entries` is the result of `scope_of`.

    Raises:
        Denied: No rule can describe the call's destination.
    """
    if not (objection := info.get("objection")):
        return info["capability"], scope_of(info)
    try:
        return LABELS, "\n".join(_narrowest(info, objection, has_network))
    except MalformedInput as unfit:
        why = f"could not create a rule for this request: {unfit.why}; answer it once"
        raise Denied(why, hint="add a rule by hand to allow under [agents.labels]") from unfit


def _narrowest(info: ApprovalInfo, objection: ObjectionInfo, has_network: bool) -> Lines:
    """Return the narrowest [agents.labels] allow rules that cover a call awaiting approval.

    Raises MalformedInput.
    """
    function = info["function"]
    scope = scope_of(info)
    if function == SendTask.name and " " not in scope:
        raise MalformedInput("a reply to a subtask does not name the receiving agent")
    if function == SendTask.name and objection["place"] == THE_WEB:
        question = web_question.question_in(json.loads(info["request"])[2])
        return (web_question.exact_rule(scope.partition("/")[2], question),)
    if function != UseTool.name:
        return (scope,)
    if objection["is_reading"] and not objection["private"]:
        return (scope,)  # an attacker who controls this call can neither change nor leak anything
    return _tool_call(info, objection, has_network).narrowest()


def _tool_call(info: ApprovalInfo, objection: ObjectionInfo, has_network: bool) -> PendingToolCall:
    return PendingToolCall(
        scope=scope_of(info),
        arguments=_arguments(info),
        values=objection["values"],
        is_reading=objection["is_reading"],
        has_network=has_network,
        has_link=objection["has_link"],
    )


def choices_of(info: ApprovalInfo, *, has_network: bool = True) -> list[Lines]:
    """Return the rules of each "always allow" option for an approval request, narrowest first.

    Raises:
        Denied: No rule can be created.
    """
    objection = info.get("objection")
    if not objection or info["function"] != UseTool.name:
        return [(rule_of(info)[1],)]
    scope = scope_of(info)
    is_reading = objection["is_reading"]
    found = _tool_call(info, objection, has_network).choices()
    return [(scope,), found[-1]] if is_reading and not objection["private"] else found


def explained(rule: AlwaysRule, lines: Sequence[str], info: ApprovalInfo) -> AlwaysRule:
    """Return a copy of an "always allow" `rule` with its user-facing description filled in.

    `lines` are the entries that the rule adds to [agents.labels] for the approval request `info`.
    """
    texts = [name for name in _arguments(info) if name in destinations.TEXT_ARGUMENTS]
    meaning = describe_rules(lines, texts)
    return replace(rule, section=f"agents.{LABELS}", lines=tuple(lines), **meaning._asdict())


def _arguments(info: ApprovalInfo) -> dict[str, Any]:
    """Return the arguments of a tool call, or {} for other calls and truncated requests."""
    try:
        found = (
            json.loads(json.loads(info["request"])[3]) if info["function"] == UseTool.name else {}
        )
    except ValueError, LookupError, TypeError, RecursionError:
        return {}
    return found if isinstance(found, dict) else {}


def documents_rule(node: NodeContext, info: ApprovalInfo) -> str:
    """Return the rule for an assistant's question to one of the owner's documents agents, or ""."""
    spec = node.agents.get(info["agent"])
    objection = info.get("objection")
    is_exempt = spec is not None and spec.is_assistant
    if not (is_exempt and objection and info["function"] == SendTask.name):
        return ""
    did, _, agent = scope_of(info).removeprefix("send ").partition("/")
    if not node.ports.labels or not node.ports.labels.is_own_documents_agent(did, agent):
        return ""
    return own_documents.rule_for(objection["place"].removeprefix("agent:"))


def scope_of(info: ApprovalInfo) -> str:
    """Return the kind of call that an approval request is for, such as one tool on one server.

    This is the string that the permission check compares with "always allow" rules.

    Raises:
        Denied: The request is truncated, or is not a host call that this release knows.
    """
    if info["capability"] == "deploy":
        raise Denied(
            "'always' does not apply here: deployments are allowed permanently with `deploy "
            "allow`; answer this request once"
        )
    if is_decision(info):
        raise Denied("'always' does not apply to a decision; answer this request once")
    if info["function"].startswith("schedule."):
        raise Denied("'always' does not apply to schedules; answer this request once")
    try:
        name, *written, place = json.loads(info["request"])
        for function in (named_journals.FUNCTIONS | records.FUNCTIONS).values():
            if function.name == name:
                return function.scope_of_shown(written, place["at"])
        function = FUNCTIONS[name]
        arguments = [
            json.loads(argument) if kind is Parameter.JSON else argument
            for argument, kind in zip(written, function.parameters, strict=True)
        ]
        return function.scope_of_shown(arguments, place["at"])
    except (ValueError, LookupError, TypeError) as failure:
        raise Denied(
            "could not create a rule for this request, because it is truncated or in an "
            "unknown format; answer it once, without 'always'"
        ) from failure


@dataclass(frozen=True, slots=True)
class RuleFile:
    """Previews and writes "always allow" rules in the node's configuration file.

    The methods raise Denied if no rule can be created, or the file cannot be edited automatically.
    """

    path: Path

    def preview(self, agent: str, capability: str, scope: str) -> AlwaysRule:
        """Return how an "always allow" rule would change the configuration, without saving it.

        Raises:
            Denied: The file cannot be edited automatically.
        """
        with _denying():
            return _allow(ConfigEdit(self.path), agent, capability, scope)

    def choices(self, info: ApprovalInfo) -> list[AlwaysRule]:
        """Return the "always allow" rules to offer for an approval request, narrowest first.

        Raises:
            Denied: No rule can be created.
        """
        agent = info["agent"]
        objection = info.get("objection")
        if not objection:
            return [self.preview(agent, *rule_of(info))]
        with _denying():
            edit = ConfigEdit(self.path)
            choices = choices_of(info, has_network=_has_network(edit, info))
            return [explained(_with_lines(edit, agent, lines), lines, info) for lines in choices]

    def of_line(self, info: ApprovalInfo, line: str) -> AlwaysRule:
        """Return the rule that adds `line` to [agents.labels] for a request."""
        return explained(self.preview(info["agent"], LABELS, line), [line], info)

    def default(self, info: ApprovalInfo) -> AlwaysRule:
        """Return the default "always allow" rule for an approval request.

        The broader options, which cover a whole folder or any call to a tool, are never the
        default.

        Raises:
            Denied: No such rule can be created.
        """
        with _denying():
            has_network = _has_network(ConfigEdit(self.path), info)
        try:
            capability, scope = rule_of(info, has_network=has_network)
        except Denied as refusal:
            if (first := self.choices(info)[0]).kind == "destination":
                return first
            hint = f"akshi-node approvals always {info['id']} --choice {first.kind}"
            raise Denied(str(refusal), hint=hint) from refusal
        rule = self.preview(info["agent"], capability, scope)
        return explained(rule, scope.split("\n"), info) if capability == LABELS else rule

    def covered(
        self, agent: str, rules: Sequence[str], infos: Sequence[ApprovalInfo]
    ) -> list[ApprovalInfo]:
        """Return the agent's requests in the scope of `rules` that its saved rules allow."""
        with _denying():
            specs = {spec.name: spec for spec in ConfigEdit(self.path).check().agents}
        spec = specs.get(agent)
        found = []
        for info in infos:
            with suppress(Denied, MalformedInput):  # no rule can describe this request
                is_named = any(f"{rule} ".startswith(f"{scope_of(info)} ") for rule in rules)
                if spec and info["agent"] == agent and is_named and _is_covered(spec, info):
                    found.append(info)
        return found

    def write(self, agent: str, capability: str, scope: str, *, shown: str) -> None:
        """Save an "always allow" rule in the configuration file.

        The resulting line must equal `shown`, the preview that the user confirmed.

        Raises:
            Denied: The file cannot be edited automatically, or the line would differ.
        """
        with _denying(), changing(self.path) as edit:
            if _allow(edit, agent, capability, scope).after != shown:
                raise Denied(
                    f"{self.path.name} has changed since the rule was shown; review the rule again"
                )


def _is_covered(spec: AgentSpec, info: ApprovalInfo) -> bool:
    """Return whether allow rules answer every reason for a request: its labels and its risk."""
    scope = scope_of(info)
    rule = spec.approval.get(Capability(info["capability"]), RULE_DEFAULT)
    if not (objection := info.get("objection")):
        return scope in rule.allow
    lines = spec.labels.allow if spec.labels else ()
    asks = rule.asks(info["tier"])
    if info["function"] == UseTool.name:
        name = info["target"].partition("/")[0]
        server = next((server for server in spec.mcp_servers if server.name == name), None)
        if server is None or info["is_cut"]:
            return False
        if server.ask != "risk":
            asks = "always" in (server.ask, rule.when)
        if objection["private"]:  # only a rule with a destination lets private data leave
            lines = tuple(line for line in lines if line != scope)
        if len(objection["values"]) >= ITEMS_MAX:  # an undeclared argument may have been cut off
            objection = {**objection, "values": list(_arguments(info))}
        call = _tool_call(info, objection, bool(server.network or server.url))
        is_allowed = call.is_allowed_by(lines)
    else:
        is_allowed = set(_narrowest(info, objection, has_network=True)) <= set(lines)
    return is_allowed and (not asks or scope in rule.allow)


def _has_network(edit: ConfigEdit, info: ApprovalInfo) -> bool:
    """Return whether the call in an approval request may be able to reach the network.

    This is assumed unless the call goes to an MCP server configured without network access.
    """
    name = info["target"].partition("/")[0]
    return not any(
        spec.name == info["agent"] and server.name == name and not (server.network or server.url)
        for spec in edit.check().agents
        for server in spec.mcp_servers
    )


@contextmanager
def _denying() -> Iterator[None]:
    try:
        yield
    except UsageError as wrong:
        raise Denied(str(wrong), hint="akshi-node config check") from wrong


def _allow(edit: ConfigEdit, agent: str, capability: str, scope: str) -> AlwaysRule:
    edit.check()
    if capability == LABELS:
        return _allow_by_labels(edit, agent, scope.split("\n"))
    key_path = (*edit.agent(agent), "approval", capability)
    old = edit.get(key_path)
    if not isinstance(old, dict):
        when = {None: RULE_DEFAULT.when, True: "always", False: "never"}[old]
        edit.set(key_path, {"when": when, "allow": [scope]}, inline=True)
    elif scope not in old.get("allow", ()):
        edit.append((*key_path, "allow"), scope)
    edit.check()
    new = edit.get(key_path)
    before = "" if old is None else f"{capability} = {_written(old)}"
    asks_from = new.get("when", "always").replace("always", "low")
    after = f"{capability} = {_written(new)}"
    return AlwaysRule(str(edit.path), agent, before, after, asks_from, scope)


def _allow_by_labels(edit: ConfigEdit, agent: str, lines: list[str]) -> AlwaysRule:
    rule = _with_lines(edit, agent, lines)
    place = (*edit.agent(agent), LABELS, "allow")
    for line in lines:
        if line not in edit.get(place, ()):
            edit.append(place, line)
    edit.check()
    return rule


def _with_lines(edit: ConfigEdit, agent: str, lines: Sequence[str]) -> AlwaysRule:
    """Return the change to [agents.labels] that adds the allow rules `lines`."""
    place = edit.labels(agent)
    if place is None:
        raise Denied(
            f"could not add the rule: agent {agent} no longer has labels enabled; answer "
            "this request once, without 'always'"
        )
    section = edit.get(place, {})
    old = section.get("allow", [])
    new = [*old, *(line for line in lines if line not in old)]
    if len(new) > SCOPES_MAX:
        why = f"agent {agent} has reached the limit of {SCOPES_MAX} rules; answer this request once"
        raise Denied(why, hint=f"akshi-node agents labels {agent}")
    before = f"allow = {_written(old)}" if "allow" in section else ""
    after = f"allow = {_written(new)}"
    scope = SCOPE_SEPARATOR.join(lines)
    return AlwaysRule(str(edit.path), agent, before, after, "low", scope, f"agents.{LABELS}")


def _written(rule: Any) -> str:
    """Format a rule as inline TOML. For these values, JSON syntax is also valid TOML."""
    if not isinstance(rule, dict):
        return json.dumps(rule, ensure_ascii=False)
    return f"{{ {', '.join(f'{key} = {_written(value)}' for key, value in rule.items())} }}"
