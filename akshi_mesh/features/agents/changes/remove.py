"""Remove an agent from the node, and list what still refers to it."""

import shlex
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress

from akshi_mesh.api.errors import NotFound
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations, recipes
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import is_deployed
from akshi_mesh.features.agents.operations import AgentReference, MountAdded, RemovedAgent
from akshi_mesh.features.agents.packages.kept_rules import rules_to_keep
from akshi_mesh.features.agents.packages.store import PackageStore
from akshi_mesh.features.agents.rights import count_stored_schedules
from akshi_mesh.features.channels import operations as channel_operations
from akshi_mesh.features.client import operations as client_operations
from akshi_mesh.features.grant import operations as grant_operations
from akshi_mesh.features.journal import operations as journal_operations
from akshi_mesh.features.memory import operations as memory_operations
from akshi_mesh.features.schedule import operations as schedule_operations
from akshi_mesh.features.secrets import operations as secrets_operations
from akshi_mesh.features.trust import operations as trust_operations
from akshi_mesh.features.workspace import operations as workspace_operations
from akshi_mesh.process.config_change import commit
from akshi_mesh.process.server_folders import data_folders_of
from sandbox.agent_spec import AgentSpec
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.secrets import OF_NODE


def references(node: EditedNode, name: str, *, purges: bool) -> list[AgentReference]:
    """List the settings and permissions that refer to the agent `name`. Raises UsageError."""
    return _without(node, node.edit(), name, purges=purges)


def remove(
    node: EditedNode, name: str, *, purges: bool, deployer: str, databases: Sequence[str] = ()
) -> RemovedAgent:
    """Remove an agent. `purges` also deletes its data, even if the agent was removed earlier.

    Raises:
        UsageError: there is no such agent, or `deployer` did not deploy it.
    """
    edit = node.edit()
    spec = node.find(name)
    found = _without(node, edit, name, purges=purges)
    if deployer and (
        not spec or node.on_loop(node.records.deployer, name) != (deployer, spec.path)
    ):
        raise UsageError(f"{deployer[:80]} did not deploy {name}, so it cannot remove that agent")
    if deployer and spec and not {*spec.postgres_caps} <= {*databases}:
        raise MountAdded(f"{name} has a new database; review its removal again")
    if spec and not purges and is_deployed(node, name):
        node.on_loop(node.records.set_rules, name, rules_to_keep(node.written(name)))
    if spec:
        commit(edit)
        node.reload()
        node.forget(name)
        if not node.is_running:
            node.on_loop(node.records.note_removed, name, had_cleanups=spec.is_own_python)
    else:  # it may have been deleted from runtime.toml by hand
        node.on_loop(node.records.note_removed, name, had_cleanups=True)
    node.on_loop(node.records.forget_events, name)
    if deployer:  # otherwise a deployer could fill the disk by cycling through agent names
        node.on_loop(node.records.forget_previous, name)
        PackageStore(node.home, name).prune(agent.path for agent in node.last_config().agents)
    if not purges:
        return RemovedAgent(name, tuple(found), (), "")
    purged, journal_note = _purge(node, edit, name)
    server_data, server_notes = _purge_server_data(node, name, spec)
    note = "; ".join(filter(None, (journal_note, *server_notes)))
    return RemovedAgent(name, tuple(found), (*purged, *server_data), note)


def _without(
    node: EditedNode, edit: ConfigEdit, name: str, *, purges: bool
) -> list[AgentReference]:
    """Remove an agent from the configuration `edit`, and list the settings that refer to it."""
    may_be_gone = purges and not node.find(name) and bool(NAME_PATTERN.fullmatch(name))
    found = []
    if not (may_be_gone and node.call(operations.has_existed, name)):
        key_path = edit.agent(name)  # raises if there is none
        if edit.get((*key_path, "schedule")) or edit.get((*key_path, "schedules")):
            found.append(AgentReference("its schedule, which is removed with it"))
        # An empty `agents = []` would make each later [[agents]] an error.
        edit.remove(key_path if len(edit.get(("agents",))) > 1 else ("agents",))
    if count := count_stored_schedules(node, name):
        what = "1 stored schedule" if count == 1 else f"{count} stored schedules"
        fate = "deleted with its data" if purges else "kept but not run"
        found.append(AgentReference(f"{what}, {fate}"))
    return [*found, *_in_config(edit, name), *_rights(node, name)]


def _in_config(edit: ConfigEdit, name: str) -> Iterator[AgentReference]:
    for other in edit.get(("agents",), []):
        schedules = [other.get("schedule", {}), *other.get("schedules", ())]
        if any(schedule.get("on_journal") == name for schedule in schedules):
            yield AgentReference(
                f"the schedule of {other['name']}, which is triggered by its journal"
            )
            if all(journal.get("name") != name for journal in edit.get(("journals",), [])):
                edit.append(("journals",), {"name": name})  # keeps the schedule valid
        if f"self/{name}" in other.get("peers", {}).get("allowed", ()):
            command = f"akshi-node agents deny {other['name']} a2a:self/{name}"
            yield AgentReference(f"agent {other['name']} may send it tasks", command)


def _rights(node: EditedNode, name: str) -> Iterator[AgentReference]:
    """Yield the permissions, grants, channels and secrets that refer to the agent `name`.

    They outlive the agent, and would apply to any new agent with the same name.
    """
    rights = (f"a2a:{name}", f"journal:{name}", f"reader:{name}")
    for peer in node.call(trust_operations.list_):
        for right in (right for right in peer.allow if right in rights):
            who = peer.name or peer.did
            if peer.kind == "fleet":
                who += f" --tag {shlex.quote(peer.tags[0])}"
            command = f"akshi-node trust remove {who} --right {right}"
            yield AgentReference(f"{peer.kind} {who} has the permission {right}", command)
    for journal in node.call(journal_operations.list_):
        if journal["name"] == name and "devices" in {share["kind"] for share in journal["shares"]}:
            command = f"akshi-node journal unshare {name} --devices"
            yield AgentReference("its journal is shared with all your devices", command)
    for grant in node.call(grant_operations.list_):
        if grant.side == "given" and grant.state == "in force" and {*grant.allow} & {*rights}:
            yield AgentReference(f"grant {grant.id[:12]}, for {grant.holder}")
    here = {*rights, f"a2a:self/{name}"}
    for client in node.call(client_operations.list_):
        if here & {*client.allow}:
            yield AgentReference(f"client {client.name} may use it")
    with suppress(NotFound):  # the assistant is not installed
        for channel in node.call(channel_operations.list_):
            if channel.agent == f"self/{name}":
                command = f"akshi-node channels remove {channel.name}"
                yield AgentReference(f"channel {channel.name} sends it a chat's messages", command)
    secrets = node.call(secrets_operations.list_)
    for secret in sorted({entry.name for entry in secrets if entry.agent == name}):
        yield AgentReference(f"secret {secret} is bound to it")


def _purge(node: EditedNode, edit: ConfigEdit, name: str) -> tuple[list[str], str]:
    """Delete the data that only the agent `name` used.

    Return the kinds of data that were deleted, and a note about any data that was kept.
    """
    purged = list(node.call(operations.purge, name))
    with suppress(NotFound):  # the agent has no workspaces
        purged += ["workspaces"] if node.call(workspace_operations.remove, agent=name) else []
    with suppress(NotFound):  # the agent has no facts
        purged += ["memory"] if node.call(memory_operations.clear, name) else []
    purged += ["schedules"] if node.call(schedule_operations.clear, name) else []
    installed = recipes.folder_of(node.home, name)
    if installed.is_dir() and all(spec.path != str(installed) for spec in edit.check().agents):
        shutil.rmtree(installed)
        purged.append("installed program")
    for secret in _own_secrets(node, name):
        node.call(secrets_operations.remove, secret)
        purged.append(f"secret {secret}")
    writers = {found["writer"] for found in node.call(journal_operations.writers, name)}
    is_named = any(journal.get("name") == name for journal in edit.get(("journals",), []))
    is_named |= any(name in spec.journals_allowed for spec in edit.check().agents)
    if writers - {f"self/{name}"} or (writers and is_named):
        return purged, f"journal {name} was kept because others also use it"
    if writers and not node.is_running:
        return (
            purged,
            f"journal {name} was kept; to delete it, rerun this command while the node is running",
        )
    if writers:
        node.call(journal_operations.drop, name)
        purged.append("journal")
    return purged, ""


def _own_secrets(node: EditedNode, name: str) -> list[str]:
    """Return the stored secrets that only the agent `name` uses. Those of logins come first."""
    secrets = node.call(secrets_operations.list_)
    of_others = {entry.name for entry in secrets if entry.agent != name}
    own = {entry.name for entry in secrets if entry.agent == name and entry.source == "box"}
    own -= of_others

    def is_of_login(user: str) -> bool:
        # A login's refresh token and client secret are bound to the name of its access token. That
        # token may be gone, and then only a plain `mcp.AGENT.SERVER` tells whose it was.
        token = user.removeprefix(OF_NODE)
        is_plain = token.count(".") == 2 and token.startswith(f"mcp.{name}.")
        is_own = token in own or (is_plain and token not in of_others)
        return user.startswith(f"{OF_NODE}mcp.") and is_own

    logins = {entry.name for entry in secrets if is_of_login(entry.agent or "")}
    return [*sorted(logins), *sorted(own)]


def _purge_server_data(
    node: EditedNode, name: str, spec: AgentSpec | None
) -> tuple[list[str], list[str]]:
    """Delete the data folders of an agent's MCP servers. Return what went, and why some stayed."""
    granted = [path for server in spec.mcp_servers for path in server.write] if spec else []
    settings = node.path().read_text("utf-8")
    purged: list[str] = []
    notes: list[str] = []
    for folder in data_folders_of(node.home, name, granted):
        if folder.name in settings:
            notes.append(f"{folder} was kept because runtime.toml still names it")
            continue
        try:
            shutil.rmtree(folder)
        except OSError as failure:
            notes.append(f"could not delete {folder}: {failure.strerror or failure}")
        else:
            purged.append(f"data of server {folder.name.rpartition('-')[0]}")
    return purged, notes
