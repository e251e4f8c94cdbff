"""A file that waits for approval is not kept for the approver if it contains a secret."""

import base64
import json
from types import SimpleNamespace

import pytest

from sandbox.agents.attempt import Attempt
from sandbox.formats import sent_files
from sandbox.hostcall import Call
from sandbox.rules.approvals import SHOWN_BYTES_MAX, ApprovalDenied
from tests.attacks.approval_setup import ALWAYS
from tests.sandbox.fakes import FakeNode, spec, task

pytestmark = pytest.mark.usefixtures("no_cpu_throttling")

SECRET = b"correct horse battery staple"
FILLER = b"x" * SHOWN_BYTES_MAX


async def leaks(_agent, *texts, **_options):
    return "password" if any(SECRET in text for text in texts) else None


async def question_about(content):
    questions = []

    async def ask(question):
        questions.append(question)
        return ApprovalDenied("")

    host_context = FakeNode().host_context(
        approvals=SimpleNamespace(ask=ask), secrets=SimpleNamespace(leaks=leaks)
    )
    attempt = Attempt(host_context.agent_context(spec(approval=ALWAYS)), task())
    parts = json.dumps([{"raw": base64.b64encode(content).decode()}])
    await attempt.answer(Call.of_guest(0, "a2a.send", ("friend/reader", parts)))
    (question,) = questions
    return question


async def test_file_is_kept_only_without_a_secret():
    plain = await question_about(FILLER)
    (file,) = sent_files.files_in(plain.request.decode())
    assert sent_files.unpack(plain.unabridged, file.cid) == FILLER
    assert not (await question_about(FILLER + SECRET)).unabridged
