"""Emulate the OpenAI and Anthropic APIs for a native agent, backed by the node's models.

Standard client libraries then use the `inference` capability, even with a hard-coded provider URL.
The node's routes, budgets and audit log apply, and the agent needs no API key.
"""

import json
import secrets
import time
from collections.abc import Collection
from dataclasses import replace
from functools import partial
from typing import Final

from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats import guest_json
from sandbox.models import anthropic, openai, responses
from sandbox.models.programs import ProgramRequest
from sandbox.models.protocol import (
    Json,
    ModelProtocol,
    ModelRefusal,
    argument_of,
    body_of,
    line_of,
    request_in,
)
from sandbox.pacing.keep_alive import StreamEnd, Write
from sandbox.runtimes.native.loopback.calls import HostCalls
from sandbox.runtimes.native.loopback.json_responses import json_response
from sandbox.runtimes.native.loopback.last_prompt import LastPrompt
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse

_PROMPT: Final = "inference.prompt"
_EMBEDDINGS: Final = "/v1/embeddings"
_COUNT: Final = "/v1/messages/count_tokens"
# Limits per response. All embeddings are held in memory, and formatting them as numbers is slow.
_VECTOR_CHARS_MAX: Final = 4 << 20
_NUMBER_CHARS_MAX: Final = 128 << 10
_PROTOCOLS: Final = {
    "/v1/chat/completions": openai.CHAT,
    "/v1/responses": responses.RESPONSES,
    "/v1/messages": anthropic.MESSAGES,
}
LONG_PATHS: Final = (*_PROTOCOLS, _COUNT)  # these requests may contain images
_STREAM: Final = (("content-type", "text/event-stream"),)
_ID_BYTES: Final = 12


async def ask_model(
    request: WebRequest, calls: HostCalls, routes: Collection[str], last: LastPrompt
) -> WebResponse:
    """Handle an agent's OpenAI- or Anthropic-style API request through the node's model access.

    `routes` contains the model names that the node has configured. For a prompt, success or failure
    is recorded in `last`.

    Raises:
        MalformedInput: the method or path is not supported.
    """
    paths = (*LONG_PATHS, _EMBEDDINGS)
    if request.method != "POST" or request.path not in paths:
        raise MalformedInput(
            f"unsupported model request; this node accepts only POST to {', '.join(paths)}"
        )
    protocol = _PROTOCOLS.get(request.path.removesuffix("/count_tokens"), openai.CHAT)
    try:
        if request.path == _EMBEDDINGS:
            return await _embed(openai.read_embeddings(body_of(request.body)), calls, routes)
        if request.path == _COUNT:
            return json_response((await request_in(request.body, anthropic.count_tokens))[1])
        return await _ask(request, protocol, calls, routes, last)
    except MalformedInput as malformed:
        refusal = ModelRefusal(FaultCode.INVALID, f"akshi: {malformed.why}")
    except ActFailed as refused:
        refusal = _refusal(refused)
    if request.path in _PROTOCOLS:
        last.refused(refusal)
    return _refusing(protocol, refusal)


def _refusing(protocol: ModelProtocol, refusal: ModelRefusal) -> WebResponse:
    response = json_response(protocol.refuse(refusal), refusal.status)
    return replace(response, headers=(*response.headers, *refusal.headers.items()))


async def _ask(
    request: WebRequest,
    protocol: ModelProtocol,
    calls: HostCalls,
    routes: Collection[str],
    last: LastPrompt,
) -> WebResponse:
    id = secrets.token_hex(_ID_BYTES)
    now_s = int(time.time())
    read = partial(ProgramRequest, protocol, id=id, created_s=now_s, headers=request.headers)
    asked = await request_in(request.body, partial(read, routes=routes))
    argument = await argument_of(asked.prompt)
    if asked.is_streamed:
        events = partial(_write, calls, argument, asked, last)
        return WebResponse(200, _STREAM, b"", events, asked.headers)
    call = await calls.start(_PROMPT, argument, original=asked.original)
    answer = json.loads(await call.answer())
    last.answered(protocol.api, answer)
    response = json_response(asked.whole(answer))
    return replace(response, headers=(*response.headers, *asked.headers().items()))


async def _embed(
    asked: openai.EmbeddingsRequest, calls: HostCalls, routes: Collection[str]
) -> WebResponse:
    answers: list[Json] = []
    chars_left = _VECTOR_CHARS_MAX if asked.is_base64 else _NUMBER_CHARS_MAX
    for prompt in asked.prompts:
        if chars_left < 0:
            fitting = sum(len(answer["embeddings"]) for answer in answers)
            raise MalformedInput(
                f"input: too many embeddings for one response; send {fitting} inputs at a time"
            )
        answer = await calls.call(_PROMPT, await _routed(prompt, routes))
        chars_left -= len(answer)
        answers.append(json.loads(answer))
        asked.check(answers[-1])
    return json_response(openai.write_embeddings(asked, answers))


async def _write(
    calls: HostCalls, argument: bytes, asked: ProgramRequest, last: LastPrompt, write: Write
) -> StreamEnd[WebResponse] | None:
    """Send the encoded prompt `argument` to the model, and stream server-sent events to `write`.

    `asked` is the agent's parsed request, which determines the event format. Success or failure is
    recorded in `last`. Return None on success. On failure, return the error both as an HTTP
    response and as a final event.
    """
    try:
        call = await calls.start(_PROMPT, argument, streams=True, original=asked.original)
        while text := await call.text():
            await write(asked.text(text, _encoded))
        answer = json.loads(await call.answer())
        last.answered(asked.protocol.api, answer)  # record this before the agent sees the end
        await write(asked.end(answer, _encoded))
    except ActFailed as refused:
        refusal = _refusal(refused)
        last.refused(refusal)
        if own := asked.refusal_events(refusal):
            await write(own)
        line = line_of(("error", asked.protocol.refuse(refusal)), _encoded)
        return StreamEnd(_refusing(asked.protocol, refusal), line)
    return None


async def _routed(prompt: Json, routes: Collection[str]) -> bytes:
    """Encode a model request as the argument of an `inference` host call.

    A model name that is not among the configured `routes` is dropped, so the default model is used.
    """
    return await argument_of({k: v for k, v in prompt.items() if k != "model" or v in routes})


def _refusal(refused: ActFailed) -> ModelRefusal:
    fault = refused.fault
    return ModelRefusal(fault.code, f"akshi: {fault.why}", fault.provider)


def _encoded(value: object) -> bytes:
    return guest_json.write(value).encode()
