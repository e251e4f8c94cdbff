"""Schemathesis sends valid and invalid requests from the OpenAPI document to a real node.

Every response must match the document, and none may be an internal error.
"""

import http.client
import json
import re
import socket
from collections.abc import Iterator
from typing import Any, Final

import pytest
import requests
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from schemathesis import GenerationMode
from schemathesis.core import NotSet
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from akshi_mesh.api.server import document
from akshi_mesh.feature import each
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("extended", first=True)

EXAMPLES: Final = 4
# These operations work, but the last two would connect to a broker outside this test.
LEFT_OUT: Final = {"stop", "restart", "fleet_init", "invite_use_relay"}
WAIT_S: Final = 5.0  # the client disconnects after this long
DOCUMENT: Final = document(
    [operation for module in each("operations") for operation in module.operations], version="0"
)
SCHEMA: Final = schemathesis.openapi.from_dict(DOCUMENT)
CHECKS: Final = [
    schemathesis.checks.not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_schema_conformance,
]


class Socket(http.client.HTTPConnection):
    def __init__(self, node: Node) -> None:
        super().__init__("node", timeout=WAIT_S)
        self._path = str(node.process.home.socket_path)

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def test_openapi_document_is_valid_and_defines_every_referenced_schema() -> None:
    SCHEMA.validate()
    named = re.findall(r'"#/components/schemas/([^"]*)"', json.dumps(DOCUMENT))
    assert set(named) == DOCUMENT["components"]["schemas"].keys()


def answered(node: Node, name: str, body: bytes) -> schemathesis.Response | None:
    """Return the response, or None if the node keeps waiting or streaming."""
    token = node.process.home.api_token()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection = Socket(node)
    try:
        connection.request("POST", name, body, headers)
        answer = connection.getresponse()
        if answer.getheader("content-type") == "application/x-ndjson":
            return None
        told = {key.lower(): [value] for key, value in answer.getheaders()}
        sent = requests.Request("POST", f"http://node{name}", headers, data=body).prepare()
        return schemathesis.Response(answer.status, told, answer.read(), sent, 0.1, verify=False)
    except TimeoutError:
        return None
    finally:
        connection.close()


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with world.directory() as parent:
        config = "[clients]\nport = 0\n" + world.agent("echo", "echo")
        node = world.node(parent, "ada", config)
        with world.running(node):
            yield node


@pytest.mark.parametrize("mode", list(GenerationMode))
@pytest.mark.parametrize("path", [path for path in DOCUMENT["paths"] if path.startswith("/v1/")])
def test_fuzzed_requests_get_responses_that_match_openapi_document(
    node: Node, path: str, mode: GenerationMode
) -> None:
    if path.removeprefix("/v1/") in LEFT_OUT:
        return

    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=SCHEMA[path]["POST"].as_strategy(generation_mode=mode))
    def ask(case: Any) -> None:
        body = case.body
        if not isinstance(body, bytes):
            body = b"" if isinstance(body, NotSet) else json.dumps(body).encode()
        if response := answered(node, path, body):
            case.validate_response(response, checks=CHECKS)

    ask()
