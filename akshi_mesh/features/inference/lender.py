"""Serve this node's models to the peers that have an `inference:` permission.

A prompt runs in a task of its own, apart from the handler that writes to the stream. A slow reader
therefore does not hold up the provider, and a paid response can outlive a lost link.
"""

import json
import math
import secrets
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from akshi_mesh.features.inference.clients import ModelClients, PeerAccount
from akshi_mesh.features.inference.remote import wire
from akshi_mesh.features.inference.remote.offers import covers_price, describe, version_of
from akshi_mesh.features.inference.remote.requests import read_request
from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouteSpec
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.errors import BUG
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from identity.keys import Did
from sandbox.capabilities.inference.ask_model import on_text
from sandbox.capabilities.inference.prompt import LONG_BYTES
from sandbox.errors import Fault, FaultCode, MalformedInput, place_of
from sandbox.formats import long_json
from sandbox.formats.hints import run_on
from sandbox.models.programs import ProgramRequest
from sandbox.models.protocol import BODY_BYTES_MAX, LONG_BODY_BYTES_MAX, Json, ModelRefusal
from sandbox.pacing.rate import LoopShare, Rate
from sandbox.pacing.threads import in_thread_if
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.permissions import Permissions

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

log = structlog.get_logger()

REQUESTS_MAX: Final = 128  # per peer, as for streams; this also counts those that lost their link
LARGE_REQUESTS_MAX: Final = 4  # in memory per peer; the rest wait unread
UPLOAD_S: Final = 600.0  # the largest request at 0.5 Mbit/s
RECHECK_S: Final = 1.0
ID_BYTES: Final = 12
PETNAME_CHARS_MAX: Final = 32  # keeps an account's name within the length of an agent's


@dataclass(slots=True)
class _PeerLoad:
    """Tracks the model requests in progress for one peer, or for peers that share a quota."""

    requests: int = 0
    large: trio.Semaphore = field(default_factory=partial(trio.Semaphore, LARGE_REQUESTS_MAX))
    share: LoopShare = field(default_factory=partial(LoopShare, takes_idle_time=lambda: True))


class Lender:
    """Lets permitted peers list and call this node's models, while `run` is running."""

    def __init__(self, node: NodeContext, router: Router, clients: ModelClients) -> None:
        self._node = node
        self._router = router
        self._clients = clients
        self._loads: dict[bytes, _PeerLoad] = {}  # by sponsor

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            streams = self._node.links.streams
            streams.serve(wire.INFO_SERVICE, handle=self._send_info, check=self._require_any)
            streams.serve(
                wire.PROMPT_SERVICE, handle=partial(self._serve, nursery), check=self._require_route
            )
            task_status.started()
            await trio.sleep_forever()

    # --- permissions ------------------------------------------------------------------------------

    def _shared_route(self, peer: bytes, model: object) -> RouteSpec | None:
        """Return the settings of `model` if `peer` may use it, and otherwise None.

        A model that another node serves to this one is never shared onward.
        """
        state = self._router.states.get(model) if isinstance(model, str) else None
        if state is None or state.spec.node:
            return None
        return state.spec if self._node.trust.covers(peer, "inference", state.spec.name) else None

    def _shared_names(self, peer: bytes) -> list[str]:
        return [name for name in self._router.names if self._shared_route(peer, name)]

    def _require_any(self, stream: LinkStream) -> None:
        # A follower must be able to tell an empty list from a failure.
        if not (stream.request.get("follow") or self._shared_names(stream.peer)):
            raise StreamRefused(f"no model is shared with this node; {self._remedy(stream)}")

    def _require_route(self, stream: LinkStream) -> RouteSpec:
        spec = self._shared_route(stream.peer, stream.request.get("model"))
        if spec is None:
            raise StreamRefused(f"the model is not shared with this node; {self._remedy(stream)}")
        return spec

    def _remedy(self, stream: LinkStream) -> str:
        model = stream.request.get("model")
        name = model if isinstance(model, str) and NAME_PATTERN.fullmatch(model) else "MODEL"
        command = self._node.trust.command_for(stream.peer)
        return f"{run_on('the serving node')} {command} --allow inference:{name}"

    def _permissions(self, peer: bytes, model: str) -> tuple[Permissions, ...]:
        if self._shared_route(peer, model) is None:
            return (Permissions(str(Did(peer)), gone=f"may not use model {model} any more"),)
        return self._node.permissions.for_model(peer, model)

    def _account(self, peer: bytes, model: str) -> PeerAccount:
        trust = self._node.trust
        sponsor = trust.sponsor_of(peer)
        entry = trust.store.get(sponsor)
        petname = f"{entry.petname[:PETNAME_CHARS_MAX]}." if entry and entry.petname else ""
        return PeerAccount(
            # The key distinguishes the account from an API client named `peer.laptop`.
            name=f"peer.{petname}{sponsor.hex()[:16]}",
            did=str(Did(peer)),
            rate=Rate.parse(entry.rate) if entry and entry.rate else None,
            permissions=partial(self._permissions, peer, model),
        )

    # --- stream handlers --------------------------------------------------------------------------

    async def _send(self, stream: LinkStream, message: Json) -> None:
        text = self._node.cleaned_for_others(await long_json.write(message))
        await stream.send_all(wire.pack_message(text))

    async def _send_info(self, stream: LinkStream) -> None:
        await self._send(stream, {})
        names = self._shared_names(stream.peer)
        info: Json = {"models": names}
        if stream.request.get("follow"):
            info["version"] = version_of(self._router.states[name].spec for name in names)
            if self._router.default in names:
                info["default"] = self._router.default
        if spec := self._shared_route(stream.peer, stream.request.get("model")):
            info |= describe(spec, await self._router.traits("", spec.name))
        await self._send(stream, info)

    async def _serve(self, prompts: trio.Nursery, stream: LinkStream) -> None:
        spec = self._require_route(stream)
        if spec.price is not None and not covers_price(stream.request.get("prices"), spec.price):
            raise StreamRefused(
                f"a million tokens now cost {spec.price.million_in} in, {spec.price.million_out} "
                f"out; to accept these prices: akshi-node models add NODE/{spec.name} --replace"
            )
        sponsor = self._node.trust.sponsor_of(stream.peer)
        load = self._loads.setdefault(sponsor, _PeerLoad())
        if load.requests >= REQUESTS_MAX:
            raise StreamRefused(f"too many prompts in progress: the limit is {REQUESTS_MAX}")
        load.requests += 1
        # The size limit of a response bounds this channel.
        outbox, messages = trio.open_memory_channel[Json](math.inf)
        prompts.start_soon(self._run_prompt, stream, spec, sponsor, outbox.send_nowait)
        message: Json = {}
        await self._send(stream, message)
        while "answer" not in message and "error" not in message:
            message = {}
            with trio.move_on_after(wire.HEARTBEAT_S):
                message = await messages.receive()
            await self._send(stream, message)

    # --- prompts ----------------------------------------------------------------------------------

    async def _run_prompt(
        self, stream: LinkStream, spec: RouteSpec, sponsor: bytes, emit: Callable[[Json], None]
    ) -> None:
        load = self._loads[sponsor]
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._cancel_when_unwanted, stream, spec, nursery.cancel_scope)
                await self._respond(stream, spec, load, emit)
                nursery.cancel_scope.cancel()
        finally:
            load.requests -= 1
            if not load.requests:
                del self._loads[sponsor]

    async def _cancel_when_unwanted(
        self, stream: LinkStream, spec: RouteSpec, scope: trio.CancelScope
    ) -> None:
        await stream.failed.wait()
        # An aborted response has no token counts, so it would be booked at its whole reservation.
        if spec.price is not None and stream.failure != wire.CANCELLED:
            while self._shared_route(stream.peer, spec.name):  # noqa: ASYNC110 - expiry has no event
                await trio.sleep(RECHECK_S)
        scope.cancel()

    async def _respond(
        self, stream: LinkStream, spec: RouteSpec, load: _PeerLoad, emit: Callable[[Json], None]
    ) -> None:
        """Read the request, and pass each message of the response to `emit`."""
        reader = wire.WireReader(stream, LONG_BODY_BYTES_MAX)
        response_id = secrets.token_hex(ID_BYTES)
        read = partial(read_request, model=spec.name, id=response_id, created_s=wall_ms() // 1_000)
        try:
            with trio.fail_after(wire.SILENCE_S):
                length = await reader.next_length()
            async with load.large if length > BODY_BYTES_MAX else nullcontext():
                with trio.fail_after(UPLOAD_S), load.share.charged():
                    parse = partial(read, await reader.read())
                    prompt, program = await in_thread_if(parse, is_long=length > LONG_BYTES // 4)
                if stream.failure is None:
                    emit(await self._ask(stream, spec, prompt, program, emit))
        except MalformedInput as malformed:
            emit(_error(ModelRefusal(FaultCode.INVALID, malformed.why)))
        except trio.TooSlowError, StreamReset, trio.ClosedResourceError:
            emit(_error(ModelRefusal(FaultCode.UNAVAILABLE, "the request did not arrive in time")))
        except Exception as failure:  # a peer's request must not crash the node
            name = type(failure).__name__
            log.error(
                "inference.lending_broke", model=spec.name, error=name, place=place_of(failure)
            )
            stream.reset(BUG)

    async def _ask(
        self,
        stream: LinkStream,
        spec: RouteSpec,
        prompt: Json,
        program: ProgramRequest | None,
        emit: Callable[[Json], None],
    ) -> Json:
        """Call a model with a peer's `prompt`, subject to that peer's permissions and budget.

        Text is passed to `emit` as it arrives. Return the final message for the peer, which
        contains the complete response or an error.
        """

        def emit_text(text: str) -> None:
            emit({"text": program.text(text, _encode).decode() if program else text})

        on_text.set(emit_text)
        account = self._account(stream.peer, spec.name)
        result = await self._clients.prompt_for_peer(account, prompt)
        if isinstance(result, Fault):
            refusal = ModelRefusal(result.code, result.why, result.provider)
            if spec.price is not None and result.code is FaultCode.NOT_ALLOWED:
                currency = spec.price.million_in.currency
                if account.currency != currency:
                    remedy = f"{self._remedy(stream)} --budget 2.00{currency}/day"
                    refusal = replace(refusal, why=f"this node has no budget for it; {remedy}")
            if program is not None:
                emit({"text": program.refusal_events(refusal).decode()})
            return _error(refusal)
        answer = json.loads(result)
        if program is not None:
            emit({"text": program.end(answer, _encode).decode()})
        answer.pop("passed", None)  # the borrower assembles it from the events
        return {"answer": answer}


def _encode(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode(errors="replace")


def _error(refusal: ModelRefusal) -> Json:
    reason = refusal.message.encode(errors="replace").decode()  # it may quote a lone surrogate
    error: Json = {"fault": str(refusal.code), "message": reason, "status": refusal.status}
    if (provider := refusal.provider) is None:
        return {"error": error}
    error |= {"code": provider.code, "param": provider.param}
    return {"error": error, "retry_after_s": provider.retry_after_s}
