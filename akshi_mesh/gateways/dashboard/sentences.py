"""A sentence for each kind of change that the audit log records: docs/spec/audit.md, "Events".

A test fails for a code that has none. In a sentence, `node` is the name of the machine that the
record is about, `fleet` that of the fleet, and `subject` the name of anything else.
"""

from collections.abc import Mapping
from typing import Final

from akshi_mesh.features.audit.operations import AuditLine

_TRUST: Final = {
    "added": "You trust {node}",
    "changed": "You changed the rights of {node}",
    "removed": "You no longer trust {node}",
    "revoked": "The key of {node} was revoked",
    "forked": "Two histories of one journal were signed by {node}",
    "fork-accepted": "You accepted the two histories of {node}",
    "browser-paired": "You paired the browser {subject}",
    "browser-removed": "You removed the browser {subject}",
    "client-added": "You gave a token to the program {subject}",
    "client-removed": "You removed the token of the program {subject}",
    "grant-given": "You lent rights to {node}",
    "grant-held": "Rights were lent to {node}",
    "grant-shown": "Rights that were lent to {node} were shown here",
    "grant-dropped": "This node gave up rights that were lent to it",
    "grant-withdrawn": "The rights that were lent to {node} were taken back",
    "invitation-made": "You made an invitation",
    "invitation-used": "Your invitation was used by {node}",
    "invitation-joined": "This node joined {node}",
    "invitation-withdrawn": "You took back an invitation",
    "deploy-allowed": "You let {deployer} deploy agents here",
    "deploy-denied": "You no longer let {deployer} deploy agents here",
    "fleet-added": "You trust {fleet}",
    "fleet-named": "You renamed {fleet}",
    "fleet-removed": "You no longer trust {fleet}",
    "fleet-joined": "This node joined a fleet as {name}",
    "fleet-left": "This node left {fleet}",
    "tag-given": "You gave rights to {members} of {fleet}",
    "tag-removed": "You took the rights of {members} of {fleet}",
    "member-shown": "The machine {name} proved that it is in its fleet",
    "members-revoked": "A new list of revoked machines came from {fleet}",
    "fleet-made": "You founded {fleet}",
    "fleet-line-made": "You made an invitation to {fleet}",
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
    "reads": "You marked which tools of the server {server} only read, for {agent}",
    "writes": "You marked which tools of the server {server} may change things, for {agent}",
}
_AGENT: Final = {
    "started": "You started {agent}",
    "stopped": "You stopped {agent}",
    "restarted": "You restarted {agent}",
    "reloaded": "You reloaded {agent}",
    "approved": "You approved the file of {agent}",
    "developed": "You tried out {agent}",
    "purged": "You deleted the data of {agent}",
    "cleared": "You cleared the labels of what {agent} has stored",
    "packed": "You made a package of {agent}",
    "card": "The node asked the server of {agent} what it can do",
    "cancel": "The node told the server of {agent} that a task is cancelled",
    "database": "The database of {agent} is damaged or gone",
    "runtime": "The node brought a new Python for {agent} and its other agents",
    "workspace-refused": "A task was not allowed to work in the repository of {agent}",
    "deploy-started": "You began a deployment of {agent}",
    "deploy-ordered": "The deployment of {agent} was sent {where}",
    "deploy-proven": "The new version of {agent} has passed its trial",
    "deploy-halted": "The deployment of {agent} was halted",
    "deploy-forgotten": "You gave up the deployment of {agent} {where}",
    "deploy-received": "A deployment of {agent} arrived {where}",
    "deploy-busy": "The deployment of {agent} {where} waits for room",
    "deploy-fetching": "The deployment of {agent} {where} is being fetched",
    "deploy-waiting": "The deployment of {agent} {where} waits for the owner",
    "deploy-installing": "The deployment of {agent} {where} is being installed",
    "deploy-running": "The deployment of {agent} {where} runs",
    "deploy-stopped": "The deployment of {agent} {where} is installed, and does not run",
    "deploy-removed": "The deployment of {agent} {where} is removed",
    "deploy-withdrawn": "The deployment of {agent} {where} was taken back",
    "deploy-failed": "The deployment of {agent} {where} did not start",
    "deploy-refused": "The deployment of {agent} {where} was refused",
}
_SECRET: Final = {
    "set": "You stored the secret {subject}",
    "rotated": "You replaced the secret {subject}",
    "removed": "You removed the secret {subject}",
    "revoked": "You revoked the secret {subject}",
    "restored": "You restored the secret {subject}",
    "failed": "A change of the secret {subject} failed",
    "used": "The node used the secret {subject}",
    "redacted": "The node removed the secret {subject} from an answer",
    "leak": "The node stopped a request that held the secret {subject}",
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
    },
    "kill-switch": {"on": "Payments were stopped", "off": "Payments were allowed again"},
}
_UNKNOWN: Final = "A change was recorded that this version cannot describe"
KEY_CHARS: Final = 11  # that tell two machines apart, and fit into the picture of the mesh


def sentence(line: AuditLine, names: Mapping[str, str]) -> str:
    """Return a record of a change in words; `names` has the names of nodes by their DID."""
    facts = line["facts"]
    subject = facts.get("subject", "")
    name = facts.get("name", "")
    tag = facts.get("tag", "")
    members = f"the members with the tag {tag}" if tag not in ("", "*") else "all members"
    node = name_of(subject, {subject: name, **names})
    other = name_of(facts.get("to") or facts.get("from", ""), names)
    words = SENTENCES.get(line["event"], {}).get(line["code"], _UNKNOWN)
    return words.format(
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
    """Return the MCP server whose tool a change is about, or nothing."""
    is_tool = (line["event"], line["function"]) == ("trust", "mcp.call-tool")
    return line["detail"].partition("/")[0] if is_tool else ""


def name_of(did: str, names: Mapping[str, str]) -> str:
    """Return the name of a node, or the start of its key.

    >>> name_of("did:key:z6MktKwz7Ge1Yxzr4JHav", {})
    'the machine z6MktKwz7Ge'
    """
    return names.get(did) or f"the machine {did.rpartition(':')[2][:KEY_CHARS]}"
