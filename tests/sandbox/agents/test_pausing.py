"""A person's refusal ends a task, even if a library has turned it into another exception."""

from unittest.mock import AsyncMock, Mock

import pytest

from sandbox.agents.pausing import Pausing
from sandbox.errors import Fault, FaultCode
from sandbox.gate import read_request
from sandbox.hostcall import Call
from sandbox.ports import AttemptFailed

DENIED = Fault(FaultCode.APPROVAL_DENIED, "")
OWN = "http://task.akshi.internal/"
CALLS = {
    "post": ("https://a.test/", "", "{}"),
    "denied": ("https://a.test/", "", DENIED),
    "ignored": ("https://a.test/", "", Fault(FaultCode.APPROVAL_TIMEOUT, "")),
    "forbidden": ("https://a.test/", "", Fault(FaultCode.NOT_ALLOWED, "")),
    "no": (OWN + "decide", '{\\"summary\\": \\"Pay?\\"}', DENIED),
    "begin": (OWN + "begin-step", f"pay {'0' * 64} 0", "{}"),
    "end": (OWN + "end-step", "0 {}", "null"),
}


@pytest.mark.parametrize(
    ("script", "code", "pauses"),
    [
        ("denied", "guest-error", False),
        ("begin denied end", "guest-error", False),
        ("begin ignored end", "guest-error", False),
        ("begin forbidden end", "guest-error", True),
        ("denied post", "guest-error", True),
        ("denied begin end", "guest-error", True),
        ("denied", "timeout", True),
        ("no", "guest-error", True),  # the SDK itself raises the denial of a decision
    ],
)
async def test_error_directly_after_a_denied_request_does_not_pause(script, code, pauses):
    context = Mock(is_cancelled=False, **{"task.expires_ms": 1, "steps.marks": ()})
    context.agent_context.host_context.wall_ms.return_value = 0
    context.steps.postgres = None
    pausing = Pausing(context)
    pausing._store_log = AsyncMock()
    for number, word in enumerate(script.split()):
        url, body, answer = CALLS[word]
        text = f'{{"url": "{url}", "method": "POST", "body": "{body}"}}'
        request = read_request(Call.of_guest(number, "http-fetch.fetch", (text,)))
        pausing.note_answer(Mock(request=request, is_marked=False), answer)
    failure = AttemptFailed(code, "HTTPError", is_bug=code == "guest-error")
    assert (await pausing.judged(failure, is_exempt=False)).pauses == pauses
