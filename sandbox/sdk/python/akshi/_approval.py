"""Decisions of a person."""

import json
import math

from akshi_values import Approval, Fault, NotApproved
from wit_world.imports import http_fetch as _http_fetch

from akshi._host import _named, _plain, _refuse_in_step, _timeout_ms, runtime
from akshi._turns import _async, _turn

_DECIDE = "http://task.akshi.internal/decide"
_TIMEOUT_S_MAX = 30 * 24 * 3_600
_SHOWN_BYTES_MAX = 16_384  # the node's limit


def approval(summary: str, *, data: object = None, timeout: float | None = None) -> Approval:
    """Wait until a person approves, which may take days. It approves no other call.

    The task runs again from its start after the wait, so `summary` and `data` must be the same
    each time. The person sees both as the agent's unchecked text.

    Args:
        summary: One line of at most 120 characters, by which the request is listed.
        data: Details of about 16 KB at most. It may contain dataclasses, dates and decimals.
        timeout: The longest wait, in seconds. The wait always ends before the task expires.

    Raises:
        NotApproved: A person denied the request, or nobody answered in time.
        Fault: The arguments are invalid, or this agent may not ask.
    """
    _refuse_in_step("akshi.approval")
    if not isinstance(summary, str):
        raise TypeError(f"the summary must be a string, but got {_named(summary)}")
    if timeout is not None and not (_timeout_ms(timeout) or timeout > 0):
        raise ValueError(f"the timeout must be a positive number of seconds, but got {timeout}")
    timeout_s = math.ceil(min(timeout or _TIMEOUT_S_MAX, _TIMEOUT_S_MAX))
    details = None if data is None else _plain(data)
    body = json.dumps([summary, details, timeout_s], ensure_ascii=False, allow_nan=False)
    _require_sendable(body)
    request = {"url": _DECIDE, "method": "POST", "body": body}
    try:
        with _turn(body):
            answer = json.loads(runtime.call(_http_fetch.fetch, json.dumps(request)))
    except Fault as fault:
        if fault.code == "approval-denied":
            raise NotApproved("not approved", fault.why) from None
        if fault.code == "approval-timeout":
            raise NotApproved(fault.why, is_expired=True) from None
        raise
    return Approval(tuple(answer["by"]), answer["note"])


approval_async = _async(approval)


def _require_sendable(body: str) -> None:
    """Refuse a body that the node could not even recognize as a decision."""
    if len(body) > _SHOWN_BYTES_MAX:
        raise Fault("invalid", f"a decision can show at most {_SHOWN_BYTES_MAX} bytes")
    try:
        body.encode()
    except UnicodeEncodeError as error:
        why = f"the summary or data of the decision has the lone surrogate {body[error.start]!r}"
        raise Fault("invalid", why) from None
