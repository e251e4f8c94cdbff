"""Which exceptions the SDK reports as unexpected, so that they may pause a task."""

import asyncio
import importlib
import socket

import pytest

from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]

BUGS = [
    "{}['iban']",
    "raise SystemExit(1)",
    "raise akshi.Fault('unavailable', 'refused')",
    "raise akshi.Fault('guest-error', 'of a subtask')",
    "raise akshi.StepFailed('pay', 'KeyError', 'id')",
    "raise ExceptionGroup('', [KeyError(), ValueError()])",
    "with socket.socket() as idle: idle.bind(('127.0.0.1', 0)); idle.listen()"
    "; idle.settimeout(0.001); idle.accept()",
    "try: 1 / 0\nfinally: akshi.task.log('info', 'this is no act')",
    "try: raise akshi.Rejected('no')\nexcept akshi.Rejected: act(); 1 / 0",
]
CHOSEN = [
    "raise akshi.GiveUp('no')",
    "raise akshi.Rejected('no')",
    "raise akshi.Fault('approval-denied', '')",
    "raise akshi.Fault('rejected', 'by a subtask')",
    "raise akshi.Fault('unknown', 'cut off')",
    "raise ExceptionGroup('', [KeyError(), akshi.Rejected()])",
    "akshi.task.ask('?', timeout=1)",
    "asyncio.run(asyncio.wait_for(asyncio.Event().wait(), 0))",
    "try: 1 / 0\nfinally: act()",
    "try: 1 / 0\nexcept Exception as error: act(); raise RuntimeError from error",
    "try: 1 / 0\nfinally: asyncio.run(akshi.http.fetch_async('https://a.test', method='POST'))",
]


@pytest.mark.parametrize("code", [*BUGS, *CHOSEN])
def test_only_an_unexpected_exception_whose_handlers_have_not_acted_is_a_bug(guest, code):
    akshi, testing = guest
    testing.host(
        {
            "task.ask": lambda _: "null",
            "http-fetch.fetch": lambda _: '{"status": 200, "headers": {}, "body": "", "url": ""}',
        }
    )
    names = {"akshi": akshi, "asyncio": asyncio, "socket": socket, "__name__": "agent"}
    names["act"] = lambda: akshi.http.fetch("https://a.test", method="POST")
    with pytest.raises((Exception, SystemExit)) as raised:
        exec(code, names)
    assert importlib.import_module("akshi._bugs").is_bug(raised.value) == (code in BUGS)
