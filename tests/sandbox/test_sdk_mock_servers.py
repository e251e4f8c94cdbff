"""The mock host's `servers` answer `akshi.http.fetch`."""

from decimal import Decimal

import pytest

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

URL = "https://bank.example/payments"


@pytest.fixture
def akshi(guest):  # noqa: F811
    return guest[0]


@pytest.fixture
def testing(guest):  # noqa: F811
    return guest[1]


@pytest.mark.parametrize("body", ['["é"]', '["é"]'.encode()])
def test_server_with_the_longest_prefix_gets_the_request(akshi, testing, body):
    asked = []
    testing.host(servers={"https://": testing.SILENT, URL: asked.append})
    akshi.http.fetch(f"{URL}/7", method="POST", headers={"Idempotency-Key": "k"}, body=body)
    (request,) = asked
    assert (request.method, request.url) == ("POST", f"{URL}/7")
    assert (request.headers, request.json()) == ({"idempotency-key": "k"}, ["é"])


@pytest.mark.parametrize(
    ("answer", "status", "body"),
    [
        ({"sum": Decimal("1.50")}, 200, b'{"sum": "1.50"}'),
        ("text", 200, b"text"),
        (b"\xff", 200, b"\xff"),
        ((503, "later"), 503, b"later"),
    ],
)
def test_servers_result_becomes_the_response(akshi, testing, answer, status, body):
    testing.host(servers={URL: lambda _: answer})
    response = akshi.http.fetch(URL)
    assert (response.status, response.body) == (status, body)


def refuse(_request):
    raise ConnectionRefusedError


@pytest.mark.parametrize("code", ["not-allowed", "unavailable", "unknown"])
def test_missing_refusing_and_silent_servers_give_a_nodes_faults(akshi, testing, code):
    servers = {"not-allowed": {}, "unavailable": {URL: refuse}, "unknown": {URL: testing.SILENT}}
    testing.host(servers=servers[code])
    with pytest.raises(akshi.Fault) as raised:
        akshi.http.fetch(URL, method="POST")
    assert raised.value.code == code
