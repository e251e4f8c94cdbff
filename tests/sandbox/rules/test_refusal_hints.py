"""The command suggested for a refusal is built from its fields, and only from safe values."""

import pytest

from sandbox.errors import MissingRight
from sandbox.rules.remedies import BUDGET, MissingTrust, allow_command, endpoint_rule, trust_command


@pytest.mark.parametrize(
    ("missing", "end"),
    [
        (MissingRight("x", "journal"), "x journal"),
        (MissingRight("x", "a2a", "bob/y", "peers"), "x a2a:bob/y"),
        (MissingRight("x", "a2a", "$(rm)", "peers"), "x a2a:NODE/AGENT"),
        (MissingRight("x", "filesystem", "/notes"), "x filesystem:PATH/notes"),
        (MissingRight("x", "http_fetch", "GET https://a.org"), "x 'http_fetch:GET a.org'"),
        (MissingRight("x", "http_fetch", "GET a"), "x 'http_fetch:GET a'"),
        (MissingRight("x", "http_fetch"), "x http_fetch:HOST"),
        (MissingRight("x", "filesystem", "notes"), "x filesystem:DIRECTORY"),
        (MissingRight("x", "journal", "/notes"), "x journal"),
        (MissingRight("x", "spend", section=BUDGET), "x --budget AMOUNT"),
    ],
)
def test_allow_command_suggests_the_narrowest_permission(missing, end):
    assert allow_command(missing) == f"akshi-node agents allow {end}"


def test_allow_command_for_mcp_suggests_adding_a_server():
    assert allow_command(MissingRight("x", "mcp")).startswith("akshi-node mcp add NAME --agent x")


@pytest.mark.parametrize("missing", [None, MissingRight("x", "root"), MissingRight("x;", "a2a")])
def test_allow_command_is_empty_for_unknown_permission_or_unsafe_name(missing):
    assert allow_command(missing) == ""


def test_trust_command_grants_everything_missing_or_just_one_call():
    missing = MissingTrust(("mcp", "root", "a2a"), ("mcp:m/t",), lacks_agent=True, lacks_money=True)
    assert trust_command(missing, "B", "x") == (
        "akshi-node trust add B --allow a2a:x --cap mcp --cap a2a --budget AMOUNT/day"
    )
    narrow = trust_command(missing, "B", "x", for_one_call=True)
    assert narrow == "akshi-node trust add B --cap mcp:m/t"
    assert trust_command(None, "B", "x") == trust_command(MissingTrust(("$(x)",)), "B", "x") == ""


@pytest.mark.parametrize(("host", "flag"), [("10.0.0.1", "private "), ("8.8.8.8", "")])
def test_suggested_rule_is_private_only_for_a_private_address(host, flag):
    assert endpoint_rule(f"GET https://{host}") == f"{flag}GET {host}"


def test_trust_command_for_one_call_grants_everything_if_the_call_needs_it():
    command = trust_command(MissingTrust(("mcp",)), "B", "x", for_one_call=True)
    assert command == "akshi-node trust add B --cap mcp"
