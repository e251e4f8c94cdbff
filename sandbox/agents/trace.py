"""Task traces, from which a finished task can be replayed.

A trace contains the task, the request hash and result of every host call, and the outcome. Replay
takes all results from the trace, so it has no side effects. The CBOR format is in
docs/spec/agent-abi.md, under "Traces".
"""

from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Self

from identity.cbor import OPTIONAL, Length, Record
from sandbox.errors import Fault, FaultCode
from sandbox.gate import Answer

TRACE_BYTES_MAX: Final = 256 * 1024  # longer traces are not stored
CALLS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class AnsweredCall(Record):
    """A host call and its result, as recorded for replay."""

    function: str
    request_hash: bytes
    code: str  # "ok", or the error code
    text: str  # the result, or the error message

    @classmethod
    def of(cls, function: str, request_hash: bytes, answer: Answer) -> Self:
        if isinstance(answer, Fault):
            return cls(function, request_hash, answer.code.value, answer.why)
        return cls(function, request_hash, "ok", answer)

    @property
    def answer(self) -> Answer:
        return self.text if self.code == "ok" else Fault(FaultCode(self.code), self.text)

    def check(self) -> None:
        if self.code != "ok":
            FaultCode(self.code)


@dataclass(frozen=True, slots=True)
class Trace(Record):
    """A recording of one task's input, host calls and outcome, from which it can be replayed.

    Attributes:
        sender, principal, message_json: The arguments to the guest's `run`, besides the id.
        module_cid: The CID of the component that ran.
        end: `ok` and the result parts as JSON, or a failure code and its reason.
    """

    BYTES_MAX: ClassVar = TRACE_BYTES_MAX
    VALUES_MAX: ClassVar = 5 * CALLS_MAX + 32  # only this node's own files are read, on request
    FORMAT: ClassVar = "trace"

    task_id: Annotated[bytes, 1]
    agent: Annotated[str, 2]
    sender: Annotated[str, 3]
    message_json: Annotated[str, 4]
    module_cid: Annotated[str, 5]
    calls: Annotated[tuple[AnsweredCall, ...], 6, Length(0, CALLS_MAX)]
    end: Annotated[tuple[str, ...], 7, Length(2)]
    principal: Annotated[str, 8, OPTIONAL] = ""
