"""Human-readable descriptions of the changes in the audit log (docs/spec/audit.md, "Events").

A test checks that every code has one. In the templates, `node` and `fleet` are the affected machine
and fleet, and `subject` is any other affected item.
"""

from collections.abc import Mapping
from typing import Final

from akshi_mesh.features.audit.operations import AuditLine

_TRUST: Final = {
    "added": "You trust {node}",
    "changed": "You changed the permissions of {node}",
    "removed": "You no longer trust {node}",
    "revoked": "The key of {node} was revoked",
    "suspended": "A removal from above suspended {node}",
    "reinstated": "The suspension of {node} ended",
    "forked": "Conflicting histories of a journal were signed by {node}",
    "fork-accepted": "You accepted a journal fork by {node}",
    "refetch-permitted": "You let a peer send journal entries by {node}",
    "devices-shared": "The journal {subject} is shared with your devices",
    "devices-unshared": "You stopped sharing the journal {subject} with your devices",
    "browser-paired": "You paired the browser {subject}",
    "browser-removed": "You removed the browser {subject}",
    "channel-paired": "You paired a chat with the channel {subject}",
    "channel-removed": "You removed the channel {subject}",
    "client-added": "You issued a token to the client {subject}",
    "client-confirmed": "You confirmed the restored token of the client {subject}",
    "client-removed": "You revoked the token of the client {subject}",
    "grant-given": "You issued a grant to {node}",
    "grant-held": "A grant was issued to {node}",
    "grant-shown": "A grant issued to {node} was presented here",
    "grant-dropped": "This node discarded a grant that it held",
    "grant-withdrawn": "A grant issued to {node} was revoked",
    "invitation-made": "You created an invitation",
    "invitation-used": "Your invitation was used by {node}",
    "invitation-joined": "This node joined {node}",
    "invitation-withdrawn": "You revoked an invitation",
    "deploy-allowed": "You let {deployer} deploy agents here",
    "deploy-denied": "You no longer let {deployer} deploy agents here",
    "fleet-added": "You trust {fleet}",
    "fleet-named": "You renamed {fleet}",
    "fleet-removed": "You no longer trust {fleet}",
    "fleet-joined": "This node joined a fleet as {name}",
    "fleet-left": "This node left {fleet}",
    "tag-given": "You granted permissions to {members} of {fleet}",
    "tag-removed": "You revoked the permissions of {members} of {fleet}",
    "member-shown": "The machine {name} proved its fleet membership",
    "members-revoked": "A new list of revoked machines came from {fleet}",
    "fleet-made": "You created {fleet}",
    "fleet-line-made": "You created an invitation to {fleet}",
    "fleet-line-ended": "An invitation to {fleet} has ended",
    "fleet-line-revoked": "You revoked an invitation to {fleet}",
    "fleet-admitted": "The machine {name} joined your fleet",
    "fleet-released": "The machine {name} left your fleet",
    "fleet-revoked": "You revoked the machine {name} of your fleet",
    "fleet-site-made": "You added the site {name} to your fleet",
    "fleet-site-removed": "You removed the site {name} from your fleet",
    "pinned": "The server {server} gave {agent} its tools",
    "offered": "The server {server} has new or changed tools, which {agent} gets if you approve",
    "approved": "You approved tools of the server {server} for {agent}",
    "reads": "You confirmed which tools of the server {server} only read data, for {agent}",
    "writes": "You marked tools of the server {server} as having side effects, for {agent}",
}
_AGENT: Final = {
    "chat-command": "You changed {subject} with a chat command",
    "started": "You started {agent}",
    "stopped": "You stopped {agent}",
    "restarted": "You restarted {agent}",
    "reloaded": "You reloaded {agent}",
    "approved": "The code of {agent} was approved",
    "developed": "You tried out {agent}",
    "purged": "You deleted the data of {agent}",
    "cleared": "You cleared the labels on the data that {agent} stored",
    "packed": "You packaged {agent}",
    "card": "The node fetched the agent card of {agent}",
    "cancel": "The node told the server of {agent} that a task is cancelled",
    "database": "The database of {agent} is corrupt or missing",
    "runtime": "The node updated the Python runtime for {agent} and its other agents",
    "workspace-refused": "A task was not allowed to work in the repository of {agent}",
    "deploy-started": "You started deploying {agent}",
    "deploy-ordered": "The deployment of {agent} was sent {where}",
    "deploy-proven": "The new version of {agent} passed its test run",
    "deploy-halted": "The deployment of {agent} was halted",
    "deploy-forgotten": "You stopped managing the deployment of {agent} {where}",
    "deploy-received": "A deployment of {agent} arrived {where}",
    "deploy-busy": "The deployment of {agent} {where} is waiting for capacity",
    "deploy-fetching": "The deployment of {agent} {where} is being fetched",
    "deploy-waiting": "The deployment of {agent} {where} is waiting for approval",
    "deploy-installing": "The deployment of {agent} {where} is being installed",
    "deploy-running": "The deployment of {agent} {where} is running",
    "deploy-stopped": "The deployment of {agent} {where} is installed but not running",
    "forwarded": "A port of {agent} was forwarded {where}",
    "deploy-removed": "The deployment of {agent} {where} was removed",
    "deploy-withdrawn": "The deployment of {agent} {where} was cancelled",
    "deploy-failed": "The deployment of {agent} {where} did not start",
    "deploy-refused": "The deployment of {agent} {where} was refused",
}
_SECRET: Final = {
    "set": "You stored the secret {subject}",
    "rotated": "You replaced the secret {subject}",
    "removed": "You removed the secret {subject}",
    "revoked": "You revoked the secret {subject}",
    "restored": "You restored the secret {subject}",
    "failed": "The secret {subject} could not be changed",
    "used": "The node used the secret {subject}",
    "redacted": "The node redacted the secret {subject} from a response",
    "leak": "The node blocked a request that contained the secret {subject}",
}
SENTENCES: Final[Mapping[str, Mapping[str, str]]] = {
    "trust": _TRUST,
    "agent": _AGENT,
    "secret": _SECRET,
    "config": {code: f"You {code} {{subject}}" for code in ("added", "changed", "removed")},
    "node": {
        "started": "This node started",
        "stopped": "This node stopped",
        "restored": "This node was restored from a backup",
        "confirmed": "You confirmed the access that was on hold",
    },
    "kill-switch": {"on": "Payments were stopped", "off": "Payments were allowed again"},
}
_UNKNOWN: Final = "A change was recorded that this version cannot describe"
KEY_CHARS: Final = 11  # enough to distinguish machines, and fits in the mesh diagram


def sentence(line: AuditLine, names: Mapping[str, str]) -> str:
    """Describe the change in an audit record. `names` maps DIDs to node names."""
    facts = line["facts"]
    subject = facts.get("subject", "")
    name = facts.get("name", "")
    tag = facts.get("tag", "")
    members = f"the members with the tag {tag}" if tag not in ("", "*") else "all members"
    node = name_of(subject, {subject: name, **names})
    other = name_of(facts.get("to") or facts.get("from", ""), names)
    template = SENTENCES.get(line["event"], {}).get(line["code"], _UNKNOWN)
    return template.format(
        subject=subject,
        name=name,
        node=node,
        members=members,
        deployer=f"{members} of a fleet" if tag else node,
        fleet=f"the fleet {name}" if name else "a fleet",
        agent=line["agent"] or subject,
        server=server_of(line),
        where=f"{'to' if 'to' in facts else 'from'} {other}",
    )


def server_of(line: AuditLine) -> str:
    """Return the MCP server named in an audit record about changed tools, or "" for any other."""
    is_tool = (line["event"], line["function"]) == ("trust", "mcp.call-tool")
    return line["detail"].partition("/")[0] if is_tool else ""


def name_of(did: str, names: Mapping[str, str]) -> str:
    """Return a node's name from `names`, or a description that includes its shortened DID.

    >>> name_of("did:key:z6MktKwz7Ge1Yxzr4JHav", {})
    'the machine z6MktKwz7Ge'
    """
    return names.get(did) or f"the machine {did.rpartition(':')[2][:KEY_CHARS]}"
