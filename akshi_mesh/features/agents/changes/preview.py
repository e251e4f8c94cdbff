"""Report who signed a package, what it requests, and what it would change on this node."""

import math
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.operations import AgentWishes, PackagePreview
from akshi_mesh.features.agents.packages.contents import rights_of
from akshi_mesh.features.agents.packages.denials import BUDGET, is_denied
from akshi_mesh.features.agents.packages.format import (
    AgentPackage,
    Manifest,
    read_package,
    table_of,
)
from akshi_mesh.features.agents.packages.store import PackageStore
from akshi_mesh.features.agents.rights import left_behind, why_published
from akshi_mesh.process.uploads import Uploads
from identity.errors import Malformed
from identity.files import load_trust
from sandbox.agent_spec import AgentSpec
from sandbox.runtimes.python.source import LIBRARIES


def preview(node: EditedNode, upload: str, agent: str | None, signer: str | None) -> PackagePreview:
    """Report what installing an uploaded package as `agent` would change.

    `agent` defaults to the name in the package's manifest.
    """
    package = load(node, upload, signer)
    name = agent or package.manifest.name
    spec_of(name, "agent.py", {})  # validates the name
    new = package.manifest
    spec = node.find(name)
    store = PackageStore(node.home, name)
    old = store.manifest(spec.path) if spec else None
    wanted = _wants(old) if old else rights_of(spec) if spec else ()
    deployer, deployed = node.on_loop(node.records.deployer, name)
    is_deployed = (
        spec.path == deployed if spec else not node.call(operations.was_another, name, deployed)
    )
    return PackagePreview(
        name=name,
        version=new.version,
        description=new.description,
        signer=new.did,
        signer_name=_signer_name(node, new),
        digest=package.digest,
        wishes=requested_permissions(new),
        has_libraries=package.libraries,
        source=spec.path if spec else "",
        is_installed=spec is not None and spec.path == str(store.source_of(package).resolve()),
        old_version=spec.version if spec else "",
        old_signer=old.did if old else "",
        old_wishes=requested_permissions(old) if old else AgentWishes(),
        has=settings_of(node, spec) if spec else AgentWishes(),
        deployer=deployer if is_deployed else "",
        left=[] if spec else left_behind(node, name),
        wants_more=[request for request in _wants(new) if request not in wanted],
        missing=missing_rights(spec, new) if spec else sorted(new.wants),
        unused=sorted(rights_of(spec) - new.wants) if spec else [],
        files=_changed_files(old, new) if old else [],
        libraries=_changed(_current_libraries(spec, old), package.libraries),
        denied=denied_permissions(node, new, name),
        tier=new.tier,
        old_tier=spec.tier if spec else 0,
        mounts=spec.filesystem_mounted if spec else (),
        buckets=spec.bucket_caps if spec else (),
        why_published="" if spec else why_published(node, name),
        is_component=new.main.endswith(".wasm"),
    )


def load(node: EditedNode, upload: str, signer: str | None) -> AgentPackage:
    """Read and verify an uploaded package.

    Raises:
        UsageError: the upload is not a valid package.
        Refused: the signing key is revoked, or does not match `signer` (a DID or a name).
    """
    try:
        package = read_package(Uploads(node.home).path(upload).read_bytes())
    except Malformed as wrong:
        raise UsageError(f"not a valid package: {wrong.why}") from wrong
    manifest = package.manifest
    if manifest.signer in load_trust(node.home.path).revoked:
        raise Refused(f"the key that signed the package is revoked: {manifest.did}")
    if signer not in (None, manifest.did, _signer_name(node, manifest) or None):
        raise Refused(f"the package is signed by {manifest.did}, not by {signer}")
    return package


def denied_permissions(node: EditedNode, manifest: Manifest, name: str) -> AgentWishes:
    """Return the permissions that a package requests but the owner has revoked from its agent."""
    denied = node.on_loop(node.records.denied, name)
    rights = sorted(right for right in manifest.wants if is_denied(right, denied))
    return AgentWishes(tuple(rights), manifest.daily if BUDGET in denied else "")


def requested_permissions(manifest: Manifest) -> AgentWishes:
    return AgentWishes(
        tuple(sorted(manifest.wants)),
        manifest.daily,
        table_of(manifest.limits),
        table_of(manifest.schedule),
        tuple(sorted(manifest.servers)),
    )


def settings_of(node: EditedNode, spec: AgentSpec) -> AgentWishes:
    """Return an agent's current permissions and settings, for comparison with a package's."""
    written = node.written(spec.name)
    named = (*spec.journal_caps, *spec.postgres_caps, *spec.bucket_caps)
    return AgentWishes(
        tuple(sorted({*rights_of(spec), *named})),
        str(spec.spend.daily) if spec.spend else "",
        {key: math.ceil(value) for key, value in written.get("limits", {}).items()},
        written.get("schedule", {}),
        tuple(server.name for server in spec.mcp_servers),
    )


def missing_rights(spec: AgentSpec, manifest: Manifest) -> list[str]:
    """Return the permissions that a package requests and the agent does not have."""
    return sorted(manifest.wants - rights_of(spec) - set(map(str, spec.capabilities)))


def _current_libraries(spec: AgentSpec | None, manifest: Manifest | None) -> list[str]:
    if spec and spec.uses_runner:
        from akshi_mesh.authoring.environments.lock import InvalidLock, read_lock

        with suppress(InvalidLock):  # an update repairs that
            return read_lock(Path(spec.source)).versions
    return manifest.libraries if manifest else []


def _wants(manifest: Manifest) -> list[str]:
    return requested_permissions(manifest).in_words()


def _signer_name(node: EditedNode, manifest: Manifest) -> str:
    trust = load_trust(node.home.path)
    if manifest.signer == node.me():
        return "self"
    return trust.name_of(manifest.signer) if trust.is_on_file(manifest.signer) else ""


def _changed(old: Iterable[str], new: Iterable[str]) -> list[str]:
    before = set(old)
    after = set(new)
    removed = [f"-{name}" for name in sorted(before - after)]
    added = [f"+{name}" for name in sorted(after - before)]
    return removed + added


def _changed_files(old: Manifest, new: Manifest) -> list[str]:
    """List the changed files. Library files are included only if no library version changed."""
    before, after = ({file.path: file.digest for file in side.files} for side in (old, new))
    same_libraries = old.libraries == new.libraries
    return [
        ("+" if path not in before else "-" if path not in after else "") + path
        for path in sorted(before | after)
        if before.get(path) != after.get(path)
        and (same_libraries or not path.startswith(f"{LIBRARIES}/"))
    ]
