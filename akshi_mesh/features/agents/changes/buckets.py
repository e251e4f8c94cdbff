"""Give an agent a prefix of an S3 bucket, and take it away again.

As for a database, nothing is written until the server has accepted the key. The key is stored first
and deleted last, so a crash can leave an unused key, but never a bucket without one.
"""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from itertools import count
from typing import Final

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.private_sources import (
    bucket_rules,
    drop_label_rules,
    rules_to_report,
)
from akshi_mesh.features.agents.changes.rights import label_after_grant
from akshi_mesh.features.agents.operations import BucketGiven, RightsTaken
from akshi_mesh.features.secrets import operations as secrets
from akshi_mesh.http.s3 import try_key
from akshi_mesh.process.config_change import changing
from sandbox.agent_spec import AgentSpec
from sandbox.errors import MalformedInput, PortRefused
from sandbox.rules.s3_grants import SCHEME, BucketGrant
from sandbox.rules.s3_signatures import AccessKey
from sandbox.rules.secrets import check_value

_NAME_CHARS_MAX: Final = 60  # a secret's name is limited to 64, including a number
_CANNOT_LIST: Final = "AccessDenied"
_WRONG_REGION: Final = "check that --region and --url are those of the bucket"
_HINTS: Final = {
    "InvalidAccessKeyId": "check the access key ID; a key with a session token does not work",
    "SignatureDoesNotMatch": "check the secret access key",
    "NoSuchBucket": "check the bucket's name, or create the bucket",
    "RequestTimeTooSkewed": "correct this machine's clock",
    "AuthorizationHeaderMalformed": _WRONG_REGION,
    "PermanentRedirect": _WRONG_REGION,
}


@dataclass(frozen=True, slots=True)
class BucketTerms:
    """The options of `agents allow s3://…`. None takes the value from the agent's other buckets."""

    path: str
    url: str | None
    region: str | None
    write: bool


def grant_for(spec: AgentSpec, terms: BucketTerms, taken: Collection[str] = ()) -> BucketGrant:
    """Return the grant that `terms` describe. A new key's name is not among `taken`.

    Raises:
        UsageError: the agent cannot have this grant.
    """
    path = _normalized(terms.path)
    url = terms.url or next((grant.url for grant in spec.s3), "")
    region = terms.region or next((grant.region for grant in spec.s3), "")
    if not (url and region):
        raise UsageError(
            "a bucket needs its server and region",
            hint="add --url and --region, such as https://s3.amazonaws.com and us-east-1",
        )
    old = next((grant for grant in spec.s3 if grant.path == path), None)
    try:
        # Like every `agents allow`, this never takes a permission away.
        write = terms.write or bool(old and old.write)
        grant = BucketGrant(path, url.removesuffix("/"), region, "unnamed", write)
        grant = replace(grant, secret=old.secret if old else _key_name(spec, grant, taken))
        replace(spec, s3=(*(other for other in spec.s3 if other is not old), grant))
    except MalformedInput as malformed:
        option = f"--{malformed.key}: " if malformed.key in ("url", "region") else ""
        why = f"could not give {spec.name} the bucket: {option}{malformed.why}"
        raise UsageError(why) from malformed
    return grant


def _normalized(path: str) -> str:
    """Add the slash after a bare bucket. After a prefix, it would change the meaning."""
    return path if "/" in path.removeprefix(SCHEME) else f"{path}/"


def _key_name(spec: AgentSpec, grant: BucketGrant, taken: Collection[str]) -> str:
    first = f"{spec.name}.s3.{grant.bucket}"[:_NAME_CHARS_MAX]
    used = {*taken, *(other.secret for other in spec.s3)}
    names = (f"{first}-{number}" if number > 1 else first for number in count(1))
    return next(name for name in names if name not in used)


async def allow(node: EditedNode, agent: str, terms: BucketTerms, key: str) -> BucketGiven:
    """Try the key, and then store the grant. Raises BadRequest, UsageError or MalformedInput."""
    grant = await node.run(_planned, agent, terms)
    parsed = AccessKey.parse(key)
    check_value(grant.secret, key)
    # The trial can take many seconds, during which `agents deny` must not have to wait.
    try:
        code = await try_key(grant, parsed)
    except PortRefused as failure:
        why = f"could not reach {grant.url}: {failure.why}"
        raise BadRequest(why, hint="check --url, and that the server is running") from failure
    if code not in ("", _CANNOT_LIST):
        hint = _HINTS.get(code, "check that --url is an S3 server, without the bucket's name")
        raise BadRequest(f"could not list {grant.path}: {grant.url} answered {code}", hint=hint)
    return await node.run(_store, agent, terms, key, grant=grant, can_list=not code)


def _planned(node: EditedNode, agent: str, terms: BucketTerms) -> BucketGrant:
    return grant_for(node.spec(agent), terms, {row.name for row in node.call(secrets.list_)})


def _store(
    node: EditedNode,
    agent: str,
    terms: BucketTerms,
    key: str,
    *,
    grant: BucketGrant,
    can_list: bool,
) -> BucketGiven:
    if _planned(node, agent, terms) != grant:
        raise UsageError(f"{agent} changed during the trial; run the command again")
    is_new = all(other.path != grant.path for other in node.spec(agent).s3)
    binding = grant.binding(agent)
    stored = node.call(
        secrets.set_,
        grant.secret,
        key,
        endpoints=[binding.place],
        format=binding.format,
        agent=agent,
    )
    try:
        with changing(node.path()) as edit:
            before = edit.check().agent(agent)
            _drop_table(edit, agent, grant.path)
            edit.append((*edit.agent(agent), "s3"), asdict(grant))
            label_after_grant(node, edit, agent, before)
    except OperatorError, OSError:
        if is_new:
            with suppress(OperatorError):  # the first error is more useful
                node.call(secrets.remove, grant.secret)
        raise
    node.reload()
    spec = edit.check().agent(agent)
    return BucketGiven(
        agent=agent,
        **asdict(grant),
        is_revoked=any(secret.state == "revoked" for secret in stored),
        can_list=can_list,
        bucket_rules=bucket_rules(spec, [grant]),
        needed_rules=rules_to_report(node, spec),
        file=str(edit.path),
    )


def deny(node: EditedNode, agent: str, path: str, *, write: bool) -> RightsTaken:
    """Remove a grant and its key, or with `write` make it read-only. Raises BadRequest."""
    path = _normalized(path)
    with changing(node.path()) as edit:
        # The file is not validated first, because this table may be what makes it invalid.
        key_path = (*edit.agent(agent), "s3")
        tables = edit.get(key_path, [])
        paths = [str(table.get("path")) for table in tables]
        if path not in paths:
            listed = ", ".join(paths) or "none"
            raise BadRequest(f"{agent} has no S3 prefix {path}; it has {listed}")
        for other, table in zip(paths, tables, strict=True):
            if other != path and path.startswith(other) and (table.get("write") or not write):
                why = f"could not revoke the permission: {other} also allows {path}"
                raise BadRequest(why, hint="deny that prefix, then allow only what is needed")
        secret = tables[paths.index(path)].get("secret", "")
        if write:
            edit.set((*key_path, paths.index(path), "write"), False)
        else:
            _drop_table(edit, agent, path)
            bucket = SCHEME + path.removeprefix(SCHEME).partition("/")[0]
            if not any(other != path and other.startswith(f"{bucket}/") for other in paths):
                rules = [f"{verb} {bucket}" for verb in ("GET", "PUT", "DELETE")]
                drop_label_rules(edit, edit.agent(agent), [bucket, *rules])
    node.reload()
    if not write:
        _delete_key(node, agent, secret)
    return RightsTaken(agent, (path,), False, str(edit.path), rules=edit.dropped_rules)


def _drop_table(edit: ConfigEdit, agent: str, path: str) -> None:
    key_path = (*edit.agent(agent), "s3")
    tables = edit.get(key_path, [])
    for number, table in enumerate(tables):
        if table.get("path") == path:
            # An empty `s3 = []` would make each later [[agents.s3]] an error.
            edit.remove((*key_path, number) if len(tables) > 1 else key_path)
            return


def _delete_key(node: EditedNode, agent: str, name: str) -> None:
    if any(source.binding.name == name for source in node.last_config().secrets):
        return  # tables that were written by hand can share a secret
    try:
        with suppress(NotFound):
            node.call(secrets.remove, name)
    except OperatorError as failure:  # for example, the vault is locked
        why = f"{agent} has lost the bucket, but its key was not deleted: {failure}"
        raise BadRequest(why, hint=f"akshi-node secrets remove {name}") from failure
