"""The vectors and limits in docs/spec/approvals.md match the code."""

import hashlib
import re
from pathlib import Path

from akshi_mesh.features.approvals import remote
from akshi_mesh.features.approvals.reasons import MAY_REPEAT
from akshi_mesh.features.approvals.remote import ApprovalAnswer
from identity.envelope import Kind, open_envelope, seal
from identity.keys import SigningKey
from sandbox.rules import approvals
from sandbox.rules.approvals import Approval, ApprovalState
from tests.sandbox.questions import REQUEST, SUBJECT, question

PAGE = (Path(__file__).parents[4] / "docs" / "spec" / "approvals.md").read_text()
OPERATOR, NODE = (SigningKey.from_seed(bytes(range(n, n + 32))) for n in (0, 32))
NOW_MS = 1_800_000_000_000


def examples() -> dict[str, bytes]:
    found = {}
    for name, block in re.findall(r"^```hex (\w+)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL):
        found[name] = bytes.fromhex("".join(line.partition("#")[0] for line in block.splitlines()))
    return found


def test_spec_vectors_match_encoded_bytes() -> None:
    page = examples()
    assert page.keys() == {"subject", "hash", "question", "answer", "envelope"}
    assert page["subject"] == SUBJECT.encode()
    assert f"`{REQUEST.decode()}`" in PAGE
    label = b"akshi-mesh/approval-subject/1\0"
    assert page["hash"] == SUBJECT.hash == hashlib.sha256(label + page["subject"]).digest()
    row = Approval.asked("apr-0011223344556677", question(), now_ms=NOW_MS)
    assert page["question"] == row.encode()
    answer = ApprovalAnswer(row.id, SUBJECT.hash, approves=True)
    assert page["answer"] == answer.encode()
    assert (
        page["envelope"]
        == seal(
            OPERATOR,
            kind=Kind.APPROVAL,
            body=page["answer"],
            network="akshi",
            nonce=bytes(range(16)),
            issued_ms=NOW_MS,
            expires_ms=row.expires_ms,
            audience=NODE.public_key,
        )[1]
    )
    opened = open_envelope(page["envelope"], network="akshi", me=NODE.public_key, now_ms=NOW_MS)
    assert ApprovalAnswer.decode(opened.body) == answer


def test_spec_quotes_the_restore_warning_that_other_nodes_compare() -> None:
    assert f"`{MAY_REPEAT}`" in " ".join(PAGE.split())


def test_spec_limits_match_code() -> None:
    words = " ".join(PAGE.split())
    assert f"at most {approvals.TEXT_BYTES_MAX} bytes of UTF-8" in words
    assert f"{approvals.PENDING_PER_AGENT_MAX} open approval requests per agent" in words
    assert approvals.PAUSE_MS == 2_000
    assert approvals.PAUSE_MS_MAX == 600_000
    assert approvals.MEMORY_MS == 3_600_000
    assert f"of more than {approvals.SECRETS_MAX}" in words
    assert f"at most {approvals.SHOWN_BYTES_MAX:,} bytes" in words
    assert f"at most {remote.SEEN_MAX // 2} approval requests per peer" in words
    assert f"every {remote.RETRY_S:.0f} s" in words
    for state in ApprovalState:
        assert state.value in PAGE
