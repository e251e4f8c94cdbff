"""The notes that are printed about an agent's new permissions."""

import pytest

from akshi_mesh.commands.agents.grant_notes import note_blocked_endpoints


@pytest.mark.parametrize(
    ("target", "suggests_http"), [("localhost:8081", True), ("https://localhost:8081", False)]
)
def test_plain_http_is_suggested_for_the_rule_without_a_scheme(
    target: str, suggests_http: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    rights = [f"http_fetch:GET {target}", "http_fetch:GET https://example.org"]
    note_blocked_endpoints("clerk", rights)
    assert ("private GET http://localhost:8081" in capsys.readouterr().err) == suggests_http
