"""The host calls of `akshi.step`. Spec: docs/spec/runner.md#steps.

In tier 2, a step is one stored call, `step.begin`, whose result `step.end` replaces with the step's
outcome. `sandbox.agents.task_steps` keeps track of the open steps, and writes the outcome.
"""

import re
from dataclasses import dataclass
from typing import Final, Self

from sandbox.capabilities.base import (
    CallContext,
    CallWithoutTarget,
    Effect,
    TryEnding,
    TryTerms,
    no_flow,
)
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import ActFailed, FaultCode, MalformedInput

BEGIN_URL: Final = b"http://task.akshi.internal/begin-step"
END_URL: Final = b"http://task.akshi.internal/end-step"
RAISED: Final = '{"text":'  # how the SDK begins the outcome of a step that has raised
FORGET_URL: Final = b"http://task.akshi.internal/forget-tries"
# A failure names the steps to the sender, so a name must not be able to hold a sentence.
_KEY: Final = re.compile(r"(\w{1,64}) ([0-9a-f]{64} [0-9]{1,9})(?: ([0-9]{1,9}) ([0-9]{1,10}))?")
_FORGOTTEN: Final = re.compile(r"[0-9]{1,9}(?: [0-9a-f]{16})*")
_ENDING_HEADER: Final = "ending"
_NUMBER: Final = re.compile(r"[0-9]{1,9}")


def _body(request: object) -> str:
    return read_fetch(request).body.decode(errors="replace")


@dataclass(frozen=True, slots=True)
class BeginStep(CallWithoutTarget):
    """Return `{"step": NUMBER}` if the step must run. A replay gets its stored outcome instead.

    The body is the function's name, a hash of the function and its arguments, and the number of
    earlier steps with that hash. The number of the try and `within` follow, unless both are 0.
    """

    name = "step.begin"
    capability = None
    effect = Effect.NONE
    flow = no_flow
    is_synchronous = True

    function_name: str
    terms: TryTerms

    @classmethod
    def read(cls, request: object) -> Self:
        key = _KEY.fullmatch(_body(request))
        if key is None:
            raise MalformedInput("expected a step's name, hash and count")
        return cls(key[1], TryTerms(key[2], int(key[3] or 0), int(key[4] or 0)))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if not context.agent.uses_runner:
            raise ActFailed(FaultCode.NOT_ALLOWED, "only a Python agent in tier 2 records steps")
        if self.terms.within_ms:
            return f'{{"step":{context.number},"at_ms":{context.wall_ms()}}}'
        return f'{{"step":{context.number}}}'

    def answered(self, context: CallContext, answer: str) -> None:
        context.steps.begin(context.number, self.function_name, answer, self.terms)


@dataclass(frozen=True, slots=True)
class EndStep(CallWithoutTarget):
    """Store a step's outcome. The body is the step's number, a space and the outcome.

    An empty outcome means that the step was cancelled. The header `ending` has a `TryEnding`.
    """

    name = "step.end"
    past_tense = "finished a step"
    capability = None
    effect = Effect.LOCAL
    flow = no_flow  # only this task reads the outcome, and its label is stored already
    is_synchronous = True
    is_kept = True
    is_planned = True
    json_bytes_max = 1 << 20  # `read_fetch` limits the body to 512 KiB

    step: int
    outcome: str
    ending: TryEnding

    @classmethod
    def read(cls, request: object) -> Self:
        fetch = read_fetch(request)
        number, _, outcome = fetch.body.decode(errors="replace").partition(" ")
        if not _NUMBER.fullmatch(number):
            raise MalformedInput("expected the number of a step")
        ending = dict(fetch.headers).get(_ENDING_HEADER, TryEnding.RETURNED)
        if ending not in TryEnding:
            raise MalformedInput(f"the ending must be one of {', '.join(TryEnding)}")
        return cls(int(number), outcome, TryEnding(ending))

    @property
    def decoded_texts(self) -> tuple[str, ...]:
        return (self.outcome,)

    async def prepare(self, context: CallContext) -> None:
        if self.outcome:
            await context.steps.settle(self.step, self.ending)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if self.outcome:
            return context.steps.finish(self.step, self.outcome, self.ending)
        context.steps.abandon(self.step)
        return "null"


@dataclass(frozen=True, slots=True)
class ForgetTries(CallWithoutTarget):
    """Drop what the failed tries of a step in tier 1 have left; see `StepTries.forget`."""

    name = "step.forget"
    past_tense = "dropped what a step's failed try had left"
    capability = None
    effect = Effect.LOCAL
    flow = no_flow
    is_synchronous = True
    json_bytes_max = 1 << 20  # `read_fetch` limits the body to 512 KiB

    unknown_count: int
    staged: tuple[str, ...]

    @classmethod
    def read(cls, request: object) -> Self:
        body = _body(request)
        if not _FORGOTTEN.fullmatch(body):
            raise MalformedInput("expected a number of faults, and the hashes of staged writes")
        count, *staged = body.split()
        return cls(int(count), tuple(staged))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        context.steps.forget_tries(self.staged, self.unknown_count)
        return "null"
