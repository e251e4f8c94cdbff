"""Transcribe a recording within the route's budget."""

import math
import secrets
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.features.inference.billing import PLAUSIBLE_FACTOR
from akshi_mesh.features.inference.config import TranscriptionConfig
from akshi_mesh.features.inference.transcription.duration import longest_duration_s
from akshi_mesh.features.inference.transcription.request import (
    TranscriptionFailed,
    request_transcript,
)
from akshi_mesh.http.client import RequestContext
from sandbox.errors import FaultCode, PortRefused
from sandbox.rules.budget import INFERENCE, MICRO_MAX, Cost, Money

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

BILLED_S_MIN: Final = 10  # Groq bills a shorter recording as this long
_BUDGET_HINT: Final = "type your message, or raise the budget under [router.transcription]"


async def transcribe(node: NodeContext, route: TranscriptionConfig, audio: bytes) -> str:
    """Return the text that is spoken in `audio`. Raises TranscriptionFailed."""
    try:
        if route.is_paid:
            return await _transcribe_paid(node, route, audio)
        return (await request_transcript(route, node.secrets, audio, RequestContext())).text
    except PortRefused as refusal:
        if refusal.code is FaultCode.BUDGET_EXCEEDED:
            why = f"today's budget does not cover the transcription ({refusal.why})"
            raise TranscriptionFailed(why, hint=_BUDGET_HINT) from refusal
        if node.ports.spend is not None and node.ports.spend.halted:
            hint = "on the node, run: akshi-node spend resume"
            raise TranscriptionFailed("all paid actions are halted", hint=hint) from refusal
        raise TranscriptionFailed(refusal.why) from refusal


async def _transcribe_paid(node: NodeContext, route: TranscriptionConfig, audio: bytes) -> str:
    """Reserve the cost of the longest possible duration, transcribe, and settle the actual cost."""
    spend = node.ports.spend
    if spend is None:
        raise TranscriptionFailed("this installation cannot enforce the transcription budget")
    # The ledger identifies a payment by a task ID and a call number, but there is no task here.
    payment = secrets.token_bytes(32)
    longest_s = max(await trio.to_thread.run_sync(longest_duration_s, audio), BILLED_S_MIN)
    cost = Cost(_price(route, longest_s), INFERENCE, route.url.origin)
    spend.reserve(task_id=payment, number=0, agent=route.user, whose=(), cost=cost)
    context = RequestContext()
    try:
        with spend.paying(task_id=payment, number=0):
            transcript = await request_transcript(route, node.secrets, audio, context)
    except BaseException as failure:
        status = failure.status if isinstance(failure, TranscriptionFailed) else None
        is_rejected = HTTPStatus.BAD_REQUEST <= (status or 0) < HTTPStatus.INTERNAL_SERVER_ERROR
        if context.has_left and not is_rejected:  # the provider may have charged for it
            spend.lose(task_id=payment, number=0)
        else:
            spend.release(task_id=payment, number=0)
        raise
    # The duration is capped, so that one bogus response cannot exhaust the node's budget.
    billed_s = min(transcript.duration_s or longest_s, PLAUSIBLE_FACTOR * longest_s)
    spend.commit(task_id=payment, number=0, actual=_price(route, max(billed_s, BILLED_S_MIN)))
    return transcript.text


def _price(route: TranscriptionConfig, duration_s: float) -> Money:
    assert route.price_per_minute is not None, "the route is paid"
    micro = math.ceil(route.price_per_minute.micro * math.ceil(duration_s) / 60)
    return Money(min(micro, MICRO_MAX), route.price_per_minute.currency)
