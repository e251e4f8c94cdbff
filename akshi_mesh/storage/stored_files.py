"""The files that a node stores, in its home and outside it. `catalog.py` lists the tables."""

from typing import Final, NamedTuple

from akshi_mesh.storage.catalog import (
    AGENT,
    CHANNEL,
    CONVERSATION,
    FORBIDS,
    JOURNAL,
    NODE,
    PEER,
    PERMITS,
    SECRET,
    AccessRole,
    Owner,
)


class ListedPath(NamedTuple):
    """A file or a folder. `ends` says what deletes it, or is empty if it lasts with the home."""

    owner: Owner
    holds: str
    ends: str = ""
    authority: AccessRole = AccessRole.NONE


_PURGE: Final = "`agents remove --purge`"
_UNUSED: Final = "A sweep, once nothing uses it"
_BY_HAND: Final = "You"
_UNINSTALL: Final = "`uninstall`"

# The keys are glob patterns below the home. The first match applies, and covers a whole folder.
IN_HOME: Final = {
    "runtime.toml": ListedPath(NODE, "The configuration", authority=PERMITS | FORBIDS),
    "node.db": ListedPath(NODE, "The tables", authority=PERMITS | FORBIDS),
    "node.db-*": ListedPath(NODE, "The write-ahead log, and its markers", "The node"),
    "node.db.format-*": ListedPath(
        NODE, "The database from before an upgrade", "The next upgrade, except for format 14"
    ),
    "node.db.damaged-*": ListedPath(NODE, "The database from before a repair", _BY_HAND),
    "node.hold": ListedPath(NODE, "The access that is on hold", "`trust confirm`", FORBIDS),
    "node.kept": ListedPath(NODE, "A mark that `node.db` has existed", authority=FORBIDS),
    "node.lost": ListedPath(NODE, "A mark that `node.db` went missing", "`spend resume`", FORBIDS),
    "node.log*": ListedPath(NODE, "The log of a detached node", _BY_HAND),
    "security/node_key.pem": ListedPath(
        NODE, "The node's key, from which its agents' keys follow", authority=PERMITS
    ),
    "security/revocation.cbor": ListedPath(NODE, "The statement that would revoke that key"),
    "security/api.token": ListedPath(NODE, "The owner's token", authority=PERMITS),
    "security/trust.json": ListedPath(
        PEER, "The trusted peers and fleets, and revoked keys", "`trust remove`", PERMITS | FORBIDS
    ),
    "security/devices.cbor": ListedPath(
        PEER, "Your devices, also the removed ones", authority=PERMITS | FORBIDS
    ),
    "security/fleet-*.cbor": ListedPath(
        PEER, "A copy of a fleet's revocation list", authority=FORBIDS
    ),
    "security/handover.cbor": ListedPath(
        PEER, "Your current devices, as a restore found them", "The next start", FORBIDS
    ),
    "security/generations.cbor": ListedPath(
        NODE, "Which machine has taken over a restored key", authority=FORBIDS
    ),
    "security/copies.cbor": ListedPath(NODE, "The settings of sealed copies", authority=PERMITS),
    "security/fleet_key.pem": ListedPath(
        NODE, "The key of a fleet founded here", authority=PERMITS
    ),
    "security/secrets.box": ListedPath(
        SECRET, "The secrets, encrypted", "`secrets remove`", PERMITS
    ),
    "security/secrets.key": ListedPath(
        NODE, "Their key, unless a keyring has it", authority=PERMITS
    ),
    "agents": ListedPath(AGENT, "Each agent's database", _PURGE),
    "packages": ListedPath(AGENT, "Installed and deployed packages", _PURGE),
    "kept-code": ListedPath(AGENT, "The code that agents and unfinished tasks run", _UNUSED),
    "kept-sources": ListedPath(
        AGENT, "The same for Python in tier 2", "A sweep, a day after its use"
    ),
    "pinned-skills": ListedPath(AGENT, "Copies of the skills that you added", _UNUSED),
    "programs": ListedPath(AGENT, "The sources of restored agents", _BY_HAND),
    "restored": ListedPath(AGENT, "The agents' folders from a backup", _BY_HAND),
    "workspaces": ListedPath(
        CONVERSATION, "Coding agents' clones", "`workspace remove`, `task remove` or a purge"
    ),
    "channels": ListedPath(CHANNEL, "Delta Chat's accounts", "`channels remove`", PERMITS),
    "entry-files": ListedPath(
        JOURNAL, "The files of entries and records", "Their entry's deletion"
    ),
    "copies": ListedPath(PEER, "Sealed copies of your devices", "`backup --delete`, or their age"),
    "inventory.cbor": ListedPath(NODE, "What the last backup contained"),
    "fleet": ListedPath(NODE, "The configuration and mail of a fleet's broker", authority=PERMITS),
    "cache": ListedPath(
        NODE, "Compiled agents, prompts and search indexes", "Erasures, for the text"
    ),
    "encoders": ListedPath(NODE, "Embedding models", _BY_HAND),
    "run": ListedPath(NODE, "The lock, the API's socket and crash reports"),
    "restoring": ListedPath(NODE, "An unpacked backup", "The end of the restore"),
    "reserve": ListedPath(NODE, "Space for urgent writes on a full disk"),
    "advisories.json": ListedPath(NODE, "Security advisories"),
    "format": ListedPath(NODE, "The home's format"),
    ".gitignore": ListedPath(NODE, "A rule that keeps the home out of git"),
}
# These follow `XDG_DATA_HOME` and `XDG_CACHE_HOME`. `HOME` is the name of the home's folder.
OUTSIDE: Final = {
    "../.HOME-environments": ListedPath(
        AGENT, "The code and libraries of Python in tier 2", _UNUSED
    ),
    "~/.local/share/akshi-agents": ListedPath(AGENT, "Installed coding agents", _PURGE),
    "~/.local/share/akshi-mcp/data": ListedPath(AGENT, "Each MCP server's data", _PURGE),
    "~/.local/share/akshi-mcp/packages": ListedPath(
        AGENT, "Installed MCP servers", f"`mcp remove` or {_UNINSTALL}"
    ),
    "~/.cache/akshi": ListedPath(NODE, "Compiled runtimes and downloads", _UNINSTALL),
    "~/akshi-restored": ListedPath(AGENT, "Folders that `restore --in-place` has moved", _BY_HAND),
}
