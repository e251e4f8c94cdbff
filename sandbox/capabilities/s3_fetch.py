"""An `http_fetch` call to an agent's S3 server, which the node signs. See docs/spec/services.md.

The agent makes an ordinary `http-fetch.fetch` call, so replay, approvals and the audit log work as
for any request. Three things differ: [[agents.s3]] decides instead of the endpoints, labels and
allow rules name the bucket, and the request is signed as it leaves. The call therefore has no date
or signature, which would expire during an approval and change the call's hash in a replay.
"""

import base64
import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import Allow, CallContext, CallPreview, Deny, HostCall, NodeState
from sandbox.capabilities.http_fetch import (
    BATCH_KEY,
    Fetch,
    FetchRequest,
    OutboundRequest,
    answer_of,
    on_download,
)
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput, PortRefused
from sandbox.formats import guest_json
from sandbox.formats.stored_body import BodyWriter
from sandbox.rules.approvals import SHOWN_BYTES_MAX
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.labels import Egress, Flow, Label, LabelRules, Reach
from sandbox.rules.permissions import Use
from sandbox.rules.s3_grants import BucketGrant, is_for_s3
from sandbox.rules.s3_requests import RISKY_HEADERS, S3Operation, S3Refusal, S3Request, recognize
from sandbox.rules.s3_signatures import AccessKey

if TYPE_CHECKING:
    from sandbox.ports import Ports, SecretsPort

_OF_BODY: Final = ("content-", "x-amz-checksum-", "x-amz-sdk-checksum-")  # how such headers start
_AROUND_SHOWN_BYTES: Final = 128  # space for the function's name


def completed(call: HostCall, context: CallContext) -> HostCall:
    """Return `call` with whatever the node adds to it, and as an S3 call if it is one."""
    agent = context.agent
    if type(call) is not Fetch:
        return call.completed(context)
    if not is_for_s3(agent.s3, agent.endpoints, call.request.url, call.request.method):
        return call.completed(context)
    # An object keeps its Content-Encoding for good, so it must not be stored without it.
    encoding = call.encoding and replace(call.encoding, is_optional=False)
    try:
        return S3Fetch(call.request, encoding, s3=_recognized(agent, call.request))
    except S3Refusal as refusal:
        return RefusedS3Fetch(call.request, call.encoding, why=str(refusal))


def _recognized(agent: AgentSpec, request: FetchRequest) -> S3Request:
    if request.payment is not None or request.as_page:
        raise S3Refusal("an S3 request cannot have a payment or as_page")
    has_body = bool(request.body or request.stored_body)
    return recognize(
        agent.s3, request.url, request.method, request.headers, has_body=has_body, body=request.body
    )


def access_key(
    secrets: SecretsPort | None, agent: str, grant: BucketGrant, *, is_used: bool
) -> AccessKey:
    """Return the current key for `grant`, and audit that if it `is_used`. Raises PortRefused."""
    stored = secrets.injections(agent, grant.key_url, "GET", are_sent=is_used) if secrets else ()
    # Without its own key, a prefix would get a shorter prefix's key.
    value = next((secret.value for secret in stored if secret.name == grant.secret), None)
    if value is None:
        why = f"no key is stored for {grant.path}; run `akshi-node secrets set {grant.secret}`"
        raise ActFailed(FaultCode.NOT_ALLOWED, why)
    try:
        return AccessKey.from_vault(value)
    except MalformedInput as malformed:
        why = f"{malformed.why}; run `akshi-node secrets rotate {grant.secret}`"
        raise ActFailed(FaultCode.NOT_ALLOWED, why) from malformed


@dataclass(frozen=True, slots=True, kw_only=True)
class RefusedS3Fetch(Fetch):
    """A request to the agent's S3 server that the node does not sign."""

    why: str

    def decide(self, agent: AgentSpec, state: NodeState) -> Deny:  # noqa: ARG002 - override
        return Deny(FaultCode.NOT_ALLOWED, self.why)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow()


@dataclass(frozen=True, slots=True, kw_only=True)
class S3Fetch(Fetch):
    """A request that was recognized as `s3` under the rules at the start of its task."""

    s3: S3Request

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        try:
            # `agent` may have newer rules. A grant's `write` can change without changing its key.
            current = _recognized(agent, self.request).grant
        except S3Refusal as refusal:
            return Deny(FaultCode.NOT_ALLOWED, str(refusal))
        if replace(current, write=self.s3.grant.write) != self.s3.grant:
            return Deny(FaultCode.NOT_ALLOWED, f"{current.path} has changed since this task began")
        return Allow(self.s3.target)

    @property
    def risk_fields(self) -> tuple[str, ...]:
        """The fields of an ordinary request, with one field for all ordinary headers."""
        fields = ["http_fetch.url", f"http_fetch.method.{self._rated_method}"]
        names = {name.lower() for name, _ in self.request.headers}
        if names - RISKY_HEADERS:
            fields.append("http_fetch.s3_headers")
        fields += [f"http_fetch.headers.{name}" for name in sorted(names & RISKY_HEADERS)]
        if self.s3.batch is not None:  # its query and body only name what a DELETE has in its path
            return tuple(fields)
        if self.request.url.query:
            fields.append("http_fetch.query")
        if self.request.body or self.request.stored_body:
            fields.append("http_fetch.body")
        return tuple(fields)

    @property
    def _rated_method(self) -> str:
        """The method that has the request's effect. Aborting an upload deletes no object."""
        is_misleading = self.s3.operation in (S3Operation.ABORT_UPLOAD, S3Operation.BATCH_DELETE)
        return self.s3.verb if is_misleading else self.request.method

    @property
    def shown_arguments(self) -> tuple[str, ...] | None:
        """For a batch delete, the body that the server would get, as readable text.

        If that is too long for an approval request, return its summary instead.
        """
        if self.s3.batch is None:
            return super(S3Fetch, self).shown_arguments
        request = self.request
        shown = {"url": str(request.url), "method": request.method}
        headers = {"headers": dict(request.headers)}
        whole = guest_json.write({**shown, "body": str(self.s3.batch), **headers})
        # The approval request has this text as a JSON string, so it is escaped once more.
        if len(guest_json.write(whole).encode()) + _AROUND_SHOWN_BYTES <= SHOWN_BYTES_MAX:
            return (whole,)
        return (guest_json.write({**shown, BATCH_KEY: self.s3.batch.summary(), **headers}),)

    def scope(self, target: str) -> str:  # noqa: ARG002 - override
        return self.s3.scope

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        grant = self.s3.grant
        rules = agent.labels or LabelRules()
        label = Label.of(
            grant.place,
            is_outside=grant.source not in rules.trusted,
            is_private=grant.source not in rules.public,
        )
        is_reading = self.s3.verb == "GET"
        reach = Reach.LOOKS if is_reading else Reach.SENDS
        exit = Egress(reach, grant.place, (self.s3.scope,), is_reading=is_reading)
        return Flow(label, exit)

    def use(self, target: str, state: NodeState) -> Use:
        url, *more_urls = self.s3.permission_urls
        method = self.s3.verb if self.s3.batch else self.request.method
        use = Fetch.use(self, target, state)
        return replace(use, url=url, method=method, more_urls=tuple(more_urls))

    def preview(self, agent: str, ports: Ports) -> CallPreview:
        preview = CallPreview(fields=("http_fetch.secret",), secrets=(self.s3.grant.secret,))
        try:
            access_key(ports.secrets, agent, self.s3.grant, is_used=False)
        except PortRefused as refused:  # the request would fail, so it needs no approval
            return replace(preview, problem=refused.fault)
        return preview

    async def perform(self, context: CallContext, target: str) -> str:
        if self.s3.is_answered_locally:
            return guest_json.write(answer_of(404, {"content-length": "0"}, b"", str(self.s3.url)))
        return await Fetch.perform(self, context, target)

    def outbound(self, request: OutboundRequest, context: CallContext) -> OutboundRequest:
        # The owner named this server, so it may have a private address. No redirect is followed.
        server = replace(EndpointRule.parse(self.s3.grant.url), is_private=True)
        request = replace(
            request, url=self.s3.url, rules=(server,), hop=None, sink=None, s3=self.s3
        )
        if self.s3.batch is not None:
            return _with_body(request, str(self.s3.batch).encode())
        if (follow := on_download.get()) is None:
            return request

        def label_and_follow(status: int, headers: Mapping[str, str], writer: BodyWriter) -> None:
            # The agent reads the object before the call ends, so the label cannot wait for that.
            if isinstance(fault := context.labelled(""), Fault):
                raise ActFailed(fault.code, fault.why)
            follow(status, headers, writer)

        return replace(request, on_download=label_and_follow)


def _with_body(request: OutboundRequest, xml: bytes) -> OutboundRequest:
    """Return `request` with another body, and the checksum that S3 requires for it."""
    digest = hashlib.md5(xml, usedforsecurity=False).digest()
    headers = [pair for pair in request.headers if not pair[0].lower().startswith(_OF_BODY)]
    headers += [
        ("content-type", "application/xml"),
        ("content-md5", base64.b64encode(digest).decode()),
    ]
    return replace(request, headers=tuple(headers), body=xml)
