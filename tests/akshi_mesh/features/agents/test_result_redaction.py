"""Secrets in a task's result are redacted at any depth of JSON inside JSON."""

import json
from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents.running.redaction import without_secrets
from sandbox.rules.secrets import Redactor, Search, Watch
from sync.tasks import messages


@pytest.mark.parametrize("depth", range(5))
@pytest.mark.parametrize(
    "secret", ['"correct-horse-battery"', 'correct"horse-battery', "correct-horse-battery\\"]
)
def test_secret_with_escapes_is_redacted_in_nested_json(secret: str, depth: int) -> None:
    def nested(text: str) -> str:
        for _ in range(depth):
            text = json.dumps({"key": text, "other": "a\nb"})
        return text

    def cleaned(text: str) -> str:
        return Redactor(Search([Watch.over("key", secret.encode())])).text(text)

    secrets = SimpleNamespace(cleaned=cleaned, cleaned_for_others=cleaned)
    outcome = messages.Completed(messages.text_parts(nested(secret)))
    shown = without_secrets(outcome, secrets, is_from_owner=False)
    assert shown == messages.Completed(messages.text_parts(nested("[redacted]")))
