"""The worker hides chunked HTTP bodies from guests that know nothing about them."""

import base64
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import FaultCode
from sandbox.formats.stored_body import READ_BYTES, READ_URL, WRITE_URL
from sandbox.hostcall import AttemptLimits, Call
from sandbox.worker.guest import GuestRun, WasmEngine
from sandbox.worker.large_bodies import DECODING_FUEL_PER_BYTE, BodyChunker

FETCH = "http-fetch.fetch"
URL = "https://example.org/"


class EchoNode:
    """Responds to a request with the stored body that it refers to."""

    def __init__(self):
        self.body = b""
        self.started = ""

    def allows_large_uploads(self):
        return True

    def answer(self, function, arguments):
        if function == "task.start":
            self.started = self.answer(FETCH, json.loads(arguments[1]))
            return "7"
        if function == "task.take":
            return self.started
        request = json.loads(arguments[0])
        if request["url"].startswith(WRITE_URL):
            self.body += base64.b64decode(request["body_base64"])
            return json.dumps({"body": f"bafkrei{'a' * 52}/{len(self.body)}"})
        if request["url"].startswith(READ_URL):
            chunk = self.body[int(request["url"].rpartition("/")[2]) :][:READ_BYTES]
            return json.dumps({"body_base64": base64.b64encode(chunk).decode()})
        return json.dumps({"stored_body": request["stored_body"]})


@pytest.mark.parametrize("body", [{"body": "é" * 300_000}, {"body_base64": "////" * 300_000}])
def test_a_background_request_sends_and_receives_a_whole_body(body):
    guest = BodyChunker(EchoNode().answer, 16 << 20)
    number = guest.answer("task.start", (FETCH, json.dumps([json.dumps({"url": URL, **body})])))
    assert json.loads(guest.answer("task.take", (int(number),))) == body


def test_a_response_that_cannot_fit_is_a_fault_rather_than_a_trap():
    guest = BodyChunker(EchoNode().answer, 2 << 20)
    fault = guest.answer(FETCH, (json.dumps({"url": URL, "body": "x" * (1 << 20)}),))
    assert fault.code is FaultCode.UNKNOWN
    assert "memory_mb" in fault.why


@pytest.mark.parametrize(("renews", "extra"), [(True, DECODING_FUEL_PER_BYTE << 20), (False, 0)])
def test_only_default_fuel_grows_with_the_response(renews, extra):
    run = GuestRun(WasmEngine(), EchoNode(), AttemptLimits(fuel=1_000, renews_fuel=renews))
    run.call(FETCH, (json.dumps({"url": URL, "body": "x" * (1 << 20)}),))
    assert (run.store.get_fuel(), run.fuel_used) == (1_000 + extra, 0)


@given(
    st.dictionaries(
        st.sampled_from(["url", "body", "body_base64", "timeout_ms"]),
        st.text() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.none(),
    )
)
def test_request_matches_the_call_recorded_with_an_older_sdk(fields):
    guest = BodyChunker(lambda _, arguments: arguments[0], 16 << 20)
    sent = guest.answer(FETCH, (json.dumps({**fields, "accept_stored_body": True}),))
    assert Call.of_guest(0, FETCH, (sent,)) == Call.of_guest(0, FETCH, (json.dumps(fields),))


@pytest.mark.parametrize("size", [600_000, 2_000_000])
def test_upload_of_task_from_older_release_is_not_chunked(size):
    guest = BodyChunker(lambda _, arguments: arguments[0], 16 << 20, lambda: False)
    request = json.dumps({"url": URL, "body": "x" * size})
    assert guest.answer(FETCH, (request,)) is request
