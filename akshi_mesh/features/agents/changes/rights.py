"""Grant and revoke an agent's capabilities and budget in runtime.toml."""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final, NamedTuple

from akshi_mesh.api.errors import LabelsUndecided
from akshi_mesh.authoring.specs import split_journals, with_mounts
from akshi_mesh.config.agents import EndpointTable
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import DiskFiles
from akshi_mesh.config.stale_rules import dids_by_name
from akshi_mesh.config.toml_text import KeyPath
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.changes import peers
from akshi_mesh.features.agents.changes.grant_warnings import database_warnings, warnings_for
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.private_sources import rules_to_report
from akshi_mesh.features.agents.default_labels import are_labels_due, is_undecided, unlabeled_data
from akshi_mesh.features.agents.operations import (
    AskableAgent,
    GrantWarning,
    RightsGiven,
    RightsTaken,
)
from akshi_mesh.features.agents.packages.denials import BUDGET, spelled
from akshi_mesh.features.agents.packages.records import AgentRecords, RecordUnreadable
from akshi_mesh.features.agents.rights import (
    checked_rights,
    read_allowed,
    read_budget,
    refuse_journal_of_others,
    with_loopback,
)
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.secrets import operations as secrets
from akshi_mesh.process.config_change import changing
from akshi_mesh.process.home import Home
from identity.files import load_trust
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import DECLARATIONS
from sandbox.rules import own_documents
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.postgres_labels import use_rule

DAILY_KEYS: Final = ("daily", "daily_budget_usd", "budget_cap")  # aliases of one setting


def allow(
    node: EditedNode,
    name: str,
    texts: Sequence[str],
    budget: str | None,
    *,
    write: bool = False,
    mount: bool = False,
    labels: bool | None = None,
) -> RightsGiven:
    """Grant permissions in runtime.toml, and reload the node if it is running.

    Raises:
        UsageError: there is no such agent, or a permission is invalid; nothing was written.
    """
    if not texts and budget is None:
        raise UsageError("nothing to allow: specify a capability, or --budget AMOUNT")
    if labels is False and (mount or (write and not _journals_to_write(texts))):
        raise UsageError("a writable or mounted folder needs labels; omit --no-labels")
    texts = with_loopback(texts)
    listings = peers.listings_for(node, name, texts)
    descriptions = peers.descriptions_for(node, name, texts, listings)
    documents = peers.documents_among(node, name, descriptions, listings)
    with changing(node.path()) as edit:
        before = edit.check().agent(name)
        choose_labels(edit, name, labels)
        add_rights(node, edit, name, texts)
        peers.pin(edit, name, descriptions, documents)
        _allow_documents(edit, name, documents)
        if write and (journals := _journals_to_write(texts)):
            _add_journals(edit, name, "writable", journals)
        elif write:
            make_writable(node, edit, name, _folders_in(checked_rights(node, texts)))
        if mount:
            _mount(node, edit, name, _folders_to_mount(checked_rights(node, texts)))
        has_new_labels = label_after_grant(node, edit, name, before)
        daily = None if budget is None else set_budget(edit, name, budget)
        if daily:
            _refuse_useless_budget(node, edit.check().agent(name))
    node.reload()
    granted = [*texts, BUDGET] if daily else texts
    node.on_loop(_forget_denials, node.records, name, spelled(granted))
    pinned = tuple(AskableAgent(*pin, is_allowed=True) for pin in descriptions.items())
    warnings = warnings_for(node.home, edit.check().agents, name, texts, listings)
    if texts:
        warnings += database_warnings(name, rules_to_report(node, edit.check().agent(name)))
    for rule in edit.dropped_rules:
        why = f"deleted the standing rule {rule!r}, which was left from an earlier permission"
        warnings += (GrantWarning(why, f"akshi-node agents show {name}"),)
    return RightsGiven(
        name, tuple(texts), daily, str(edit.path), pinned, warnings, documents, has_new_labels
    )


def add_rights(node: EditedNode, edit: ConfigEdit, name: str, texts: Sequence[str]) -> None:
    """Add permissions for the agent `name` to the pending configuration `edit`.

    `texts` holds strings such as `http_fetch:HOST`. Raises UsageError if one is invalid.
    """
    agent = edit.agent(name)
    allowed = read_allowed(checked_rights(node, texts))
    refuse_journal_of_others(node, name, allowed)
    allowed, journals = split_journals(allowed)
    _add_journals(edit, name, "allowed", journals)
    for capability, targets in allowed.items():
        edit.set((*agent, "capabilities", capability.value), True)
        key_path = (*agent, str(DECLARATIONS[capability].section), "allowed")
        for target in targets:
            if target not in edit.get(key_path, []):
                edit.append(key_path, target)


def _add_journals(edit: ConfigEdit, name: str, key: str, journals: Sequence[str]) -> None:
    key_path = (*edit.agent(name), "journals", key)
    for journal in journals:
        if journal not in edit.get(key_path, []):
            edit.append(key_path, journal)


def _drop_journals(edit: ConfigEdit, name: str, key: str, journals: Sequence[str]) -> None:
    """Remove `journals` from the list `key` in [agents.journals], and from `writable`."""
    for list_name in {key, "writable"}:
        key_path = (*edit.agent(name), "journals", list_name)
        for number, journal in reversed(list(enumerate(edit.get(key_path, [])))):
            if journal in journals:
                edit.remove((*key_path, number))


def _deny_journals(edit: ConfigEdit, name: str, key: str, journals: Sequence[str]) -> None:
    """Like `_drop_journals`, but raise UsageError unless that revokes each of them."""
    if name in journals and edit.check().agent(name).owns_journal(name):
        raise UsageError(f"{name} has this journal as its own; deny journal, without a name")
    if unknown := {*journals}.difference(edit.get((*edit.agent(name), "journals", key), [])):
        raise UsageError(f"journal {min(unknown)} is not {key} for {name}")
    _drop_journals(edit, name, key, journals)


def _journals_to_write(texts: Sequence[str]) -> Sequence[str]:
    rest, journals = split_journals(read_allowed(texts))
    if journals and Capability.FILESYSTEM in rest:
        raise UsageError("--write cannot mix folders and journals; use one command for each")
    return journals


def _folders_in(texts: Sequence[str]) -> Sequence[str]:
    folders = read_allowed(texts).get(Capability.FILESYSTEM)
    if not folders:
        raise UsageError("--write needs a folder: specify filesystem:DIR, or else journal:NAME")
    return folders


def refuse_closed_folder(home: Home, specs: Sequence[AgentSpec], folder: str) -> None:
    """Raise UsageError if agents may never write notes in `folder`."""
    closed = [home.path, *(Path(spec.workspace) for spec in specs if spec.workspace)]
    if any(Path(folder).resolve().is_relative_to(path.resolve()) for path in closed):
        raise UsageError(f"{folder} is in the node's home or a workspace; choose another folder")


def make_writable(node: EditedNode, edit: ConfigEdit, name: str, folders: Sequence[str]) -> None:
    add_labels(edit, name)
    specs = edit.check().agents
    for folder in folders:
        refuse_closed_folder(node.home, specs, folder)
        if folder not in edit.check().agent(name).filesystem_writable:
            edit.append((*edit.agent(name), "filesystem", "writable"), folder)


def _folders_to_mount(texts: Sequence[str]) -> Sequence[str]:
    folders = read_allowed(texts).get(Capability.FILESYSTEM)
    if not folders:
        raise UsageError("--mount needs a folder: specify filesystem:DIR")
    return folders


def _mount(node: EditedNode, edit: ConfigEdit, name: str, folders: Sequence[str]) -> None:
    add_labels(edit, name)
    config = edit.check()
    spec = config.agent(name)
    with_mounts(spec, folders, node.home.path, config.risks)
    for folder in dict.fromkeys(folders):
        if folder not in spec.filesystem_mounted:
            edit.append((*edit.agent(name), "filesystem", "mounted"), folder)


def unmount(node: EditedNode, name: str, texts: Sequence[str], *, cwd: str) -> RightsTaken:
    """Unmount the folders in `texts`, which the SDK can still read. Raises UsageError."""
    if read_allowed(texts).keys() - {Capability.FILESYSTEM}:
        raise UsageError("--mount applies only to filesystem:DIR; deny the rest separately")
    with changing(node.path()) as edit:
        agent = edit.agent(name)
        # The file is not validated first, because the mount may be what makes it invalid.
        written = edit.get((*agent, "filesystem", "mounted"), [])
        mounted = set(map(DiskFiles(edit.path.parent).place, written))
        folders = set(map(DiskFiles(Path(cwd or edit.path.parent)).place, _folders_to_mount(texts)))
        if unknown := folders - mounted:
            raise UsageError(f"{min(unknown)} is not mounted for {name}")
        _keep_folders(edit, agent, "mounted", mounted - folders)
    node.reload()
    return RightsTaken(name, tuple(texts), False, str(edit.path))


def _keep_allowed_folders(edit: ConfigEdit, agent: KeyPath) -> None:
    for key in ("writable", "mounted"):
        _keep_folders(edit, agent, key, edit.get((*agent, "filesystem", "allowed"), []))


def _keep_folders(edit: ConfigEdit, agent: KeyPath, key: str, kept: Collection[str]) -> None:
    """Remove each folder from the list `key` in [agents.filesystem], unless it is in `kept`."""
    files = DiskFiles(edit.path.parent)
    key_path = (*agent, "filesystem", key)
    for number, folder in reversed(list(enumerate(edit.get(key_path, [])))):
        if files.place(folder) not in map(files.place, kept):
            edit.remove((*key_path, number))


def deny_writing(
    node: EditedNode, name: str, texts: Sequence[str], *, budget: bool, cwd: str
) -> RightsTaken:
    """Make the folders or journals in `texts` read-only for the agent `name`. Raises UsageError."""
    if budget or split_journals(read_allowed(texts))[0].keys() - {Capability.FILESYSTEM}:
        raise UsageError(
            "--write applies only to filesystem:DIR and journal:NAME; deny the rest separately"
        )
    with changing(node.path()) as edit:
        if journals := _journals_to_write(texts):
            _deny_journals(edit, name, "writable", journals)
        else:
            writable = set(edit.check().agent(name).filesystem_writable)
            folders = set(map(DiskFiles(Path(cwd or edit.path.parent)).place, _folders_in(texts)))
            if unknown := folders - writable:
                raise UsageError(f"{min(unknown)} is not writable for {name}")
            _keep_folders(edit, edit.agent(name), "writable", writable - folders)
    node.reload()
    return RightsTaken(name, tuple(texts), budget, str(edit.path), rules=edit.dropped_rules)


def set_budget(edit: ConfigEdit, name: str, budget: str) -> str:
    """Set an agent's daily budget in `edit` and return it normalized. Raises UsageError."""
    agent = edit.agent(name)
    daily = read_budget(budget)
    edit.set((*agent, "spend", DAILY_KEYS[0]), daily)
    for key in DAILY_KEYS[1:]:
        edit.remove((*agent, "spend", key))
    return daily


def _refuse_useless_budget(node: EditedNode, spec: AgentSpec) -> None:
    """Raise UsageError if the agent can only pay for models, and they are in other currencies."""
    assert spec.spend is not None, "the budget was just set"
    if spec.spend.rails or Capability.INFERENCE not in spec.capabilities:
        return
    routes = node.call(inference.routes)
    prices = [Money.parse(route.price_in).currency for route in routes if route.price_in]
    daily = spec.spend.daily
    if prices and daily.currency not in prices:
        raise UsageError(
            f"could not set a budget in {daily.currency}: the models of {spec.name} are priced in "
            f"{' and '.join(sorted(set(prices)))}, and currencies are never converted",
            hint=f"akshi-node agents allow {spec.name} --budget {Money(daily.micro, prices[0])}",
        )


def add_labels(edit: ConfigEdit, name: str) -> None:
    """Add an [agents.labels] table to an agent in `edit`, unless it already has one.

    The table replaces `labels = false`.
    """
    key_path = (*edit.agent(name), "labels")
    if not isinstance(edit.get(key_path), dict):
        edit.remove(key_path)
        edit.set(key_path, {})
        pins = edit.get((*edit.agent(name), "peers", "pinned"), [])
        _allow_documents(edit, name, [pin["agent"] for pin in pins if pin.get("documents")])
        tables = edit.get((*edit.agent(name), "postgres"), [])
        allow_databases(edit, name, [table["name"] for table in tables if "name" in table])


def remove_labels(edit: ConfigEdit, name: str) -> None:
    """Replace an agent's [agents.labels] in `edit` with `labels = false`, to record the choice."""
    key_path = (*edit.agent(name), "labels")
    edit.remove(key_path)
    edit.set(key_path, False)


def choose_labels(edit: ConfigEdit, name: str, labels: bool | None) -> None:
    """Record in `edit` whether an agent has labels. None leaves that as it is."""
    if labels:
        add_labels(edit, name)
    elif labels is not None:
        remove_labels(edit, name)


def label_after_grant(
    node: EditedNode,
    edit: ConfigEdit,
    name: str,
    before: AgentSpec | None,
    *,
    is_deployment: bool = False,
) -> bool:
    """Turn labels on if the permissions that `edit` adds call for them, and return whether it did.

    `before` is the agent without that edit, or None if it is new.

    Raises:
        LabelsUndecided: the owner grants `inference` to an agent that has stored data.
    """
    after = edit.check().agent(name)
    if after.deployed:
        has_model = Capability.INFERENCE in after.capabilities
        hosts = hosts_with_secrets(node, name) if has_model and after.endpoints else []
        is_due = is_undecided(edit, name) and are_labels_due(after, hosts)
    else:
        is_by_default = after.labels is not None and "labels" not in edit.get(edit.agent(name))
        is_due = is_by_default and before is not None and before.labels is None
    if not is_due:
        return False
    gains_model = before is not None and Capability.INFERENCE not in before.capabilities
    if gains_model and not is_deployment and (stores := unlabeled_data(node, name)):
        raise LabelsUndecided(
            f"inference turns labels on, and the {stores} of {name} would then count as untrusted "
            "and private; choose whether it gets labels",
            hint="run the command again with --labels or --no-labels",
        )
    add_labels(edit, name)
    return True


def hosts_with_secrets(node: EditedNode, name: str) -> list[str]:
    """Return the hosts to which the agent's requests would carry a secret."""
    known = node.call(secrets.list_)
    return [EndpointRule.parse(row.endpoint).host for row in known if row.agent in (None, name)]


def is_deployed(node: EditedNode, name: str) -> bool:
    """Return whether another node deployed the agent. If that is unknown, assume so."""
    with suppress(RecordUnreadable):
        deployer, _ = node.on_loop(node.records.deployer, name)
        return bool(deployer)
    return True


def allow_databases(edit: ConfigEdit, name: str, databases: Sequence[str]) -> None:
    """Add the rules without which an agent that has labels could not use these databases."""
    _add_label_rules(edit, name, map(use_rule, databases))


def _allow_documents(edit: ConfigEdit, name: str, addresses: Sequence[str]) -> None:
    _add_label_rules(edit, name, map(own_documents.rule_for, addresses))


def _add_label_rules(edit: ConfigEdit, name: str, rules: Iterable[str]) -> None:
    """Add `rules` to an agent's [agents.labels], if it has labels."""
    for rule in rules:
        section = edit.labels(name)
        if section and rule not in edit.get((*section, "allow"), ()):
            edit.append((*section, "allow"), rule)


def set_approval_timeout(edit: ConfigEdit, name: str, timeout_s: int | None) -> None:
    """Set the timeout of a new agent's approval requests in `edit`, unless it is None."""
    if timeout_s is not None:
        edit.set((*edit.agent(name), "approval", "timeout_secs"), timeout_s)


def drop_rights(edit: ConfigEdit, name: str, texts: Collection[str]) -> None:
    """Remove the permissions in `texts` from an agent in the pending configuration `edit`.

    Permissions that the agent lacks are ignored. A capability is disabled if it is listed without a
    target, or if its last target is removed.
    """
    agent = edit.agent(name)
    allowed, journals = split_journals(read_allowed(texts))
    _drop_journals(edit, name, "allowed", journals)
    for capability, targets in allowed.items():
        section = (*agent, str(DECLARATIONS[capability].section))
        for number, line in reversed(list(enumerate(edit.get((*section, "allowed"), [])))):
            is_rule = capability is Capability.HTTP_FETCH
            if is_rule and isinstance(line, str):
                line = EndpointRule.parse(line)  # noqa: PLW2901  # normalize the rule
            if str(_rule_of(line) if isinstance(line, dict) else line) in targets:
                edit.remove((*section, "allowed", number))
        if not targets or not edit.get((*section, "allowed")):
            _remove_capability(edit, agent, capability)
    _keep_allowed_folders(edit, agent)


def deny(
    node: EditedNode,
    name: str,
    texts: Sequence[str],
    *,
    budget: bool,
    cwd: str,
    exact: bool = False,
) -> RightsTaken:
    """Revoke the permissions in `texts` from the agent `name`, and reload the node.

    Removing a capability's last allowed target, such as a host, disables the capability.

    Raises:
        UsageError: there is no such agent, or it has no such target; nothing was written.
    """
    if not texts and not budget:
        raise UsageError("nothing to deny: specify a capability, or --budget")
    with changing(node.path()) as edit:
        agent = edit.agent(name)
        base = Path(cwd or edit.path.parent)
        allowed, journals = split_journals(read_allowed(texts))
        if Capability.A2A in allowed:
            edit.dids = dids_by_name(load_trust(node.home.path))
        _deny_journals(edit, name, "allowed", journals)
        overlapping: list[str] = []
        for capability, targets in allowed.items():
            key_path = (*agent, str(DECLARATIONS[capability].section), "allowed")
            is_whole = capability in texts
            if targets and not is_whole:
                kept = _remove_targets(edit, key_path, capability, targets, cwd=base, exact=exact)
                overlapping += [f"{capability}:{line}" for line in kept]
            if is_whole or not edit.get(key_path):
                _remove_capability(edit, agent, capability)
        _keep_allowed_folders(edit, agent)
        if budget:
            edit.remove((*agent, "spend"))
        spec = edit.check().agent(name)
        if spec.s3 and Capability.HTTP_FETCH in texts:
            raise UsageError(
                f"could not revoke the capability: {name} needs http_fetch for its bucket",
                hint=f"deny {spec.s3[0].path} first",
            )
        if kept := [text for text in texts if text in spec.capabilities]:
            raise UsageError(
                f"could not revoke the capability: {name} gets {kept[0]} from another key in "
                f"{edit.path}; edit the file by hand"
            )
        # Record the denial before the file is saved, so that a crash cannot lose it.
        revoked = [*texts, BUDGET] if budget else texts
        node.on_loop(_keep_denials, node.records, name, spelled(revoked))
    node.reload()
    return RightsTaken(
        name, tuple(texts), budget, str(edit.path), tuple(overlapping), edit.dropped_rules
    )


def _keep_denials(records: AgentRecords, name: str, rights: set[str]) -> None:
    """Record that the owner revoked `rights`, so that a remote deployment cannot grant them again.

    Do nothing if the agent `name` was installed locally rather than deployed by another node.
    """
    with suppress(RecordUnreadable):
        if not records.deployer(name)[0]:
            return
    with suppress(RecordUnreadable):  # a corrupt record already blocks all deployments
        records.set_denied(name, records.denied(name) | rights)


def _forget_denials(records: AgentRecords, name: str, rights: set[str]) -> None:
    with suppress(RecordUnreadable):
        # `rights` has each loopback rule with `private`, which its denial may lack.
        kept = {right for right in records.denied(name) if with_loopback([right])[0] not in rights}
        records.set_denied(name, kept)


def _remove_capability(edit: ConfigEdit, agent: KeyPath, capability: Capability) -> None:
    if capability is Capability.INFERENCE:  # revoking a permission must not turn a check off
        edit.labels(edit.get((*agent, "name")))
    # Remove the allowlist as well. Otherwise, allowing one target later would restore them all.
    edit.remove((*agent, str(DECLARATIONS[capability].section)))
    edit.remove((*agent, "capabilities", capability.value))


class _Relation(NamedTuple):
    """How an allowlist entry relates to a target that is being revoked."""

    is_named: bool  # the target stands for this entry
    includes: bool  # the entry allows all of the target
    overlaps: bool  # the entry allows some of it


def _remove_targets(
    edit: ConfigEdit,
    key_path: KeyPath,
    capability: Capability,
    targets: Sequence[str],
    *,
    cwd: Path,
    exact: bool,
) -> list[str]:
    """Remove `targets`, such as hosts or directories, from the allowlist at `key_path` in `edit`.

    Return the remaining entries that still allow some of them.

    Raises:
        UsageError: no entry matches a target, or, without `exact`, a broader entry would still
            allow all of it.
    """
    lines = [
        str(_rule_of(line)) if isinstance(line, dict) else line for line in edit.get(key_path, [])
    ]
    files = DiskFiles(edit.path.parent)

    def relation(line: str, target: str) -> _Relation:
        if capability is Capability.HTTP_FETCH:
            return _endpoint_relation(line, target, exact=exact)
        if capability is Capability.FILESYSTEM:
            directory = Path(DiskFiles(cwd).place(target))
            allowed = Path(files.place(line))
            is_named = allowed in (directory, Path(files.place(target)))
            includes = directory.is_relative_to(allowed)
            return _Relation(is_named, includes, includes or allowed.is_relative_to(directory))
        includes = fnmatchcase(target, line)
        return _Relation(line == target, includes, includes or fnmatchcase(line, target))

    kept = [line for line in lines if not any(relation(line, t).is_named for t in targets)]
    for target in targets:
        broader = [line for line in kept if relation(line, target).includes]
        if broader and not exact:
            raise UsageError(
                f"could not revoke the permission: the broader allowlist entry {broader[0]} also "
                f"allows {target}; deny that entry, then allow only what the agent needs"
            )
        if not any(relation(line, target).is_named for line in lines):
            listed = ", ".join(lines) or "nothing"
            raise UsageError(f"{target} is not in the allowlist; {capability} allows {listed}")
    for number, line in reversed(list(enumerate(lines))):
        if line not in kept:
            edit.remove((*key_path, number))
    return [line for line in kept if any(relation(line, target).overlaps for target in targets)]


def _endpoint_relation(line: str, target: str, *, exact: bool) -> _Relation:
    """Compare two HTTP rules.

    Without `exact`, a bare host stands for all its rules, and a loopback rule also stands for the
    `private` one that `allow` made of it.
    """
    rule = EndpointRule.parse(line)
    typed = EndpointRule.parse(target)
    is_host = not exact and not typed.is_web and typed == EndpointRule(typed.host)
    if is_host:
        has_host = rule.covers_host(typed.host) or (rule.is_web and rule.overlaps(typed))
        overlaps = has_host or typed.covers_host(rule.host)
        return _Relation(rule.host == typed.host, has_host and rule.path == "/", overlaps)
    is_implied = not exact and typed.is_loopback and rule == replace(typed, is_private=True)
    return _Relation(rule == typed or is_implied, rule.includes(typed), rule.overlaps(typed))


def _rule_of(table: dict[str, Any]) -> EndpointRule:
    return EndpointTable(**table).rule()
