"""Serve the node's models through the OpenAI and Anthropic APIs.

    POST /v1/chat/completions         OpenAI Chat Completions
    POST /v1/responses                OpenAI Responses
    POST /v1/messages                 Anthropic Messages
    POST /v1/messages/count_tokens    Anthropic token count (an estimate)
    POST /v1/embeddings               OpenAI Embeddings
    GET  /v1/models[/NAME]            the models that the client may call

`sandbox.models` validates and translates the bodies, and the `inference` operations enforce
permissions. Agents that the client may use also appear as models; see `chat.py`.
"""

import secrets
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import trio
from starlette.requests import Request
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, ControlError, DeniedForNow
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api, read_bytes
from akshi_mesh.features.inference import operations
from akshi_mesh.features.inference.operations import ModelPart, ModelReply
from akshi_mesh.gateways.a2a.card import described_agents
from akshi_mesh.gateways.chat import AgentChat
from akshi_mesh.gateways.cut_turns import CutTurns, retry_key
from akshi_mesh.gateways.transcript import Transcript
from akshi_mesh.http.server import LateStream, Stream, while_connected
from sandbox.capabilities.inference.parsing import TEXTS_MAX
from sandbox.capabilities.inference.prompt import LONG_BYTES
from sandbox.errors import FaultCode, MalformedInput, ProviderRefusal
from sandbox.formats import long_json
from sandbox.models import anthropic, openai, responses
from sandbox.models.programs import ProgramRequest
from sandbox.models.protocol import (
    BODY_BYTES_MAX,
    LONG_BODY_BYTES_MAX,
    NO_MODEL,
    Json,
    ModelProtocol,
    ModelRefusal,
    body_of,
    line_of,
    request_in,
)
from sandbox.pacing.keep_alive import COMMENT, StreamEnd, Write
from sandbox.pacing.rate import settle
from sandbox.pacing.threads import in_thread_if

LONG_REQUESTS_MAX: Final = 4  # large requests in memory per client; the rest wait unread
ID_BYTES: Final = 12
# The request fields needed to format an agent's response.
_FOR_THE_WRITER: Final = ("model", "stream", "stream_options")


class _Refused(Exception):
    """The request failed with an error that should be sent to the client."""

    def __init__(self, refusal: ModelRefusal) -> None:
        super().__init__(refusal.why)
        self.refusal = refusal


_REFUSING: Final = (_Refused, MalformedInput, ControlError)


@dataclass(eq=False, repr=False)
class ModelServer:
    """Serves the node's models and agents through OpenAI- and Anthropic-compatible endpoints."""

    api: Api
    encoded: Callable[[object], bytes]  # encodes a value as JSON, with secrets redacted
    nursery: trio.Nursery  # for work that outlasts its request
    find: Callable[[str], str | None] = lambda _: None  # `bob/reader` to `did:key:…/reader`

    def __post_init__(self) -> None:
        self._cut = CutTurns(self.nursery)
        self._turns = defaultdict[str, trio.Semaphore](partial(trio.Semaphore, 1))
        self._long = defaultdict[str, trio.Semaphore](partial(trio.Semaphore, LONG_REQUESTS_MAX))

    async def answer(self, caller: Caller, path: str, request: Request) -> Response:
        """Handle a request from an authenticated client."""
        refuse = anthropic.write_error if path.startswith("messages") else openai.write_error
        try:
            match request.method, path.rstrip("/").split("/", 1):
                case "POST", ["chat", "completions"]:
                    return await self._ask(caller, request, openai.CHAT)
                case "POST", ["responses"]:
                    return await self._ask(caller, request, responses.RESPONSES)
                case "POST", ["messages"]:
                    return await self._ask(caller, request, anthropic.MESSAGES)
                case "POST", ["messages", "count_tokens"]:
                    return await self._count(caller, request)
                case "POST", ["embeddings"]:
                    return await self._embed(caller, request)
                case "GET", ["models", *name]:
                    return await self._models(caller, *name)
            refusal = ModelRefusal(NO_MODEL, f"no such path: {path[:80]}")
        except _REFUSING as refused:
            refusal = _refusal_for(refused)
        return self._refusing(refuse, refusal)

    def _refusing(self, refuse: Callable[[ModelRefusal], Json], refusal: ModelRefusal) -> Response:
        body = self.encoded(refuse(refusal))
        return Response(body, refusal.status, refusal.headers, media_type="application/json")

    async def _models(self, caller: Caller, name: str = "") -> Response:
        if not name:
            agents = await described_agents(self.api, caller) if caller.agents else []
            names = [*await self._routes(caller), *(agent["agent"] for agent in agents)]
            return self._json(openai.written_models(list(dict.fromkeys(names))))
        await self._require(caller, name)
        return self._json(openai.written_model(name))

    async def _require(self, caller: Caller, model: str) -> None:
        if model not in await self._routes(caller) and not await self._agent(caller, model):
            raise _no_model(model)

    async def _routes(self, caller: Caller) -> list[str]:
        """Return the names of the configured models that `caller` may use.

        Raises Denied if the caller has no access to any model or agent.
        """
        if caller.agents and not caller.models:
            return []
        return await self.api.call(caller, operations.models)

    async def _agent(self, caller: Caller, model: str) -> str | None:
        """Resolve a request's `model` field to the address of an agent.

        Return None if there is no such agent, if the client may not use it, or if a configured
        model has the same name.
        """
        target = self.find(model) if caller.agents and "/" in model else None
        if target is None or not caller.may_send_to(target) or model in await self._routes(caller):
            return None
        return target

    async def _count(self, caller: Caller, request: Request) -> Response:
        async with self._body(caller, request) as data:
            model, count = await request_in(data, anthropic.count_tokens)
        await self._require(caller, model)
        return self._json(count)

    @asynccontextmanager
    async def _body(self, caller: Caller, request: Request) -> AsyncIterator[bytearray]:
        """Yield the request body, limiting how many large bodies a client has in memory at once."""
        length = request.headers.get("content-length", "")
        if length.isdecimal() and int(length) <= BODY_BYTES_MAX:
            yield await read_bytes(request, bytes_max=BODY_BYTES_MAX)
            return
        await self._routes(caller)  # check permissions before reading a large body
        async with self._long[caller.name]:
            yield await read_bytes(request, bytes_max=LONG_BODY_BYTES_MAX)

    async def _ask(self, caller: Caller, request: Request, protocol: ModelProtocol) -> Response:
        async with AsyncExitStack() as turn:
            data = await turn.enter_async_context(self._body(caller, request))
            id = secrets.token_hex(ID_BYTES)
            now_s = int(time.time())
            headers = request.headers.items()
            read = partial(ProgramRequest, protocol, id=id, created_s=now_s, headers=headers)
            asked, chat = await self._read(caller, data, read)
            if chat is not None and not asked.is_streamed:
                work = partial(retry_key, request, data)
                key = await in_thread_if(work, is_long=len(data) > LONG_BYTES)
                data.clear()
                # Keep the connection alive, so that the client does not time out.
                async with while_connected(request, says_processing=True):
                    reply = await chat.whole(self._cut, key)
                return self._json(asked.whole(_check(reply)))
            data.clear()
            return await self._respond(caller, request, asked, chat=chat, turn=turn)

    async def _read(
        self, caller: Caller, data: bytearray, read: Callable[[object], ProgramRequest]
    ) -> tuple[ProgramRequest, AgentChat | None]:
        """Parse the body `data` of a model API request with the parser `read`.

        Return the request, and an `AgentChat` if an agent rather than a model should answer it,
        else None.
        """
        if not caller.agents:
            return await request_in(data, read), None
        body = await request_in(data, partial(_read_unless_for_agent, read))
        if isinstance(body, ProgramRequest):
            return body, None
        if target := await self._agent(caller, body["model"]):
            work = partial(Transcript.read, body)
            transcript = await in_thread_if(work, is_long=len(data) > LONG_BYTES)
            if not (caller.titles and transcript.is_client_generated):
                form = {key: body.get(key) for key in _FOR_THE_WRITER}
                return read(form), AgentChat(self.api, caller, target, transcript)
            written = await long_json.write(body | {"model": caller.titles})
            data[:] = written.encode(errors="replace")
        return await request_in(data, read), None

    async def _respond(
        self,
        caller: Caller,
        request: Request,
        asked: ProgramRequest,
        *,
        chat: AgentChat | None,
        turn: AsyncExitStack,
    ) -> Response:
        parts: Any
        if chat is not None:
            parts = chat.parts()
        elif caller.agents and not caller.models:
            raise _no_model(asked.model)
        elif asked.is_streamed:
            parts = await self.api.call(caller, operations.stream, asked.prompt)
        else:
            whole = self._json(asked.whole(await self._prompt(caller, request, asked.prompt)))
            whole.headers.update(asked.headers())
            return whole
        work = partial(self._write, asked, parts, turn.pop_all())
        stream = LateStream(work, "text/event-stream", quiet=COMMENT)
        stream.late_headers = asked.headers
        return stream

    async def _prompt(self, caller: Caller, request: Request, prompt: Json) -> Json:
        async with while_connected(request):
            reply = await self.api.call(caller, operations.prompt, prompt)
        return _check(reply)

    async def _embed(self, caller: Caller, request: Request) -> Response:
        data = await read_bytes(request, bytes_max=BODY_BYTES_MAX)
        asked = openai.read_embeddings(body_of(bytes(data)))
        pieces = self._vectors(caller, request, asked)
        await anext(pieces)  # errors must surface before the status is sent
        return Stream(pieces, "application/json")

    async def _vectors(
        self, caller: Caller, request: Request, asked: openai.EmbeddingsRequest
    ) -> AsyncGenerator[bytes]:
        """Compute the requested embeddings, and yield the JSON response body one vector at a time.

        The first chunk is empty, and signals that all embeddings were computed without error.

        A small request can produce 40 MB of embeddings, which take seconds to encode. So each
        client may have only one large response in memory at a time.
        """
        async with self._turns[caller.name] if len(asked.texts) > TEXTS_MAX else nullcontext():
            answers = []
            for prompt in asked.prompts:
                answers.append(await self._prompt(caller, request, prompt))
                asked.check(answers[-1])
            body = openai.write_embeddings(replace(asked, is_base64=True), answers)
            items = body.pop("data")
            yield b""
            yield self.encoded(body).removesuffix(b"}") + b',"data":['
            for item in items:
                await settle()
                vector = item["embedding"]
                entry = {
                    **item,
                    "embedding": vector if asked.is_base64 else openai.numbers_of(vector),
                }
                yield (b"," if item["index"] else b"") + self.encoded(entry)
            yield b"]}"

    async def _write(
        self,
        asked: ProgramRequest,
        parts: AsyncGenerator[ModelPart],
        turn: AsyncExitStack,
        write: Write,
    ) -> StreamEnd[Response] | None:
        """Stream the model output `parts` to the client, in the API format of the request `asked`.

        `turn` holds the lock that limits how many large requests a client has in memory. It is
        released when the first part arrives. Return the error to send if the call fails, or None.
        """
        try:
            async with turn, aclosing(parts):
                async for part in parts:
                    await turn.aclose()
                    if part.waits:
                        await write(asked.aside(part.waits, self.encoded))
                    elif part.reply is None:
                        await write(asked.text(part.text, self.encoded))
                    else:
                        await write(asked.end(_check(part.reply), self.encoded))
        except _REFUSING as refused:
            refusal = _refusal_for(refused)
            protocol = asked.protocol
            if own := asked.refusal_events(refusal):
                await write(own)
            line = line_of(("error", protocol.refuse(refusal)), self.encoded)
            return StreamEnd(self._refusing(protocol.refuse, refusal), line)
        return None

    def _json(self, value: object) -> Response:
        return Response(self.encoded(value), media_type="application/json")


def _read_unless_for_agent(
    read: Callable[[object], ProgramRequest], body: object
) -> ProgramRequest | Json:
    """Parse a model API request's JSON `body` with the function `read`.

    If its `model` field contains a slash, it may name an agent, and `body` is returned unparsed.
    """
    if isinstance(body, dict) and isinstance(body.get("model"), str) and "/" in body["model"]:
        return body
    return read(body)


def _refusal_for(error: Exception) -> ModelRefusal:
    """Convert an exception from a request handler into the error to send to a model API client."""
    match error:
        case _Refused():
            return error.refusal
        case BadRequest() | MalformedInput():
            return ModelRefusal(FaultCode.INVALID, str(error))
        case DeniedForNow():
            return ModelRefusal(FaultCode.UNAVAILABLE, str(error))
        case _:
            return ModelRefusal(FaultCode.NOT_ALLOWED, str(error))


def _no_model(name: str) -> _Refused:
    return _Refused(ModelRefusal(NO_MODEL, f"no model {name[:80]!r}"))


def _check(reply: ModelReply) -> Json:
    """Return the model's response from `reply`, or raise _Refused if the call produced none."""
    if reply.answer is not None:
        return reply.answer
    if reply.status is None:
        raise _Refused(ModelRefusal(reply.code, reply.why))
    provider_error = ProviderRefusal(
        reply.status, reply.provider_code, reply.param, reply.retry_after_s, reply.words
    )
    raise _Refused(ModelRefusal(reply.code, reply.why, provider_error))
