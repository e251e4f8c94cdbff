"""Writes that a client retries or waits long for, through the real proxy and gate."""

from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from sandbox.runtimes.native.loopback import s3_early_responses, s3_retries, task_calls
from tests.akshi_mesh.http.world import OK, answer, hang_up, saying, serving
from tests.sandbox.runtimes.loopback.s3_proxy import ASKS, BOTO, ask, bucket_at

PUT = "PUT /prices/2027/a"
PYARROW = {"User-Agent": "aws-sdk-cpp/1.11", "amz-sdk-invocation-id": "1"}
REFUSAL = b"<Error><Code>SlowDown</Code></Error>"


class SlowServer:
    """Holds back its first response until `may_answer` is set."""

    def __init__(self, first=OK):
        self.has_request = trio.Event()
        self.may_answer = trio.Event()
        self._first = first

    async def __call__(self, stream, request):
        if self.has_request.is_set():
            await stream.send_all(OK)
            return True
        self.has_request.set()
        await self.may_answer.wait()
        await stream.send_all(self._first)
        return bool(self._first)


@asynccontextmanager
async def waiting_client(proxy, line=PUT, headers=None, version="1.1"):
    """Send a request with the body `tea`, and yield its connection."""
    fields = {"Host": "a", "Content-Length": 3, "Connection": "close", **(headers or {})}
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    async with await trio.open_tcp_stream("127.0.0.1", proxy.port) as client:
        await client.send_all(f"{line} HTTP/{version}\r\n{head}\r\ntea".encode())
        yield client


async def rest_of(client):
    return b"".join([data async for data in client])


async def time_out(proxy, slow, line=PUT, tries=1):
    """Leave before the response to each try, and then let the server answer."""
    for _ in range(tries):
        async with waiting_client(proxy, line):
            await slow.has_request.wait()
            await wait_all_tasks_blocked()
        await wait_all_tasks_blocked()
    slow.may_answer.set()
    await proxy.calls.writes[0].call.ended.wait()


async def test_retry_of_an_upload_gets_the_outcome_of_the_first_try():
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        for _ in range(2):
            assert (await ask(proxy, "PUT /prices/2027/a", b"tea")).status == 200
        assert len(server.requests) == 1
        await ask(proxy, "PUT /prices/2027/a", b"other")
        await ask(proxy, "PUT /prices/2027/a", b"tea", BOTO | {"amz-sdk-invocation-id": "2"})
    assert len(server.requests) == 3


@pytest.mark.parametrize("status", ["503 Slow Down", "200 OK"])
async def test_retry_after_the_servers_error_is_sent(status):
    failed = answer(b"<Error><Code>SlowDown</Code></Error>", status=status)
    async with serving(saying(failed, OK)) as server, bucket_at(server) as proxy:
        await ask(proxy, "PUT /prices/2027/a", b"tea")
        assert (await ask(proxy, "PUT /prices/2027/a", b"tea")).body == b"ok"


async def test_retry_after_a_lost_response_is_not_sent():
    async with serving(hang_up) as server, bucket_at(server) as proxy:
        statuses = [(await ask(proxy, "PUT /prices/2027/a", b"tea")).status for _ in range(2)]
    assert (statuses, len(server.requests)) == ([424, 424], 1)


@pytest.mark.parametrize("tries", [1, 3])
async def test_retry_without_an_id_is_not_sent_but_a_write_after_its_answer_is(tries):
    slow = SlowServer(answer(b"first"))
    async with serving(slow) as server, bucket_at(server) as proxy:
        await time_out(proxy, slow, tries=tries)
        assert (await ask(proxy, PUT, b"tea", {})).body == b"first"
        assert len(server.requests) == 1
        assert (await ask(proxy, PUT, b"tea", {})).body == b"ok"


async def test_identical_writes_of_two_waiting_clients_are_both_sent():
    slow = SlowServer()
    async with (
        serving(slow) as server,
        bucket_at(server) as proxy,
        waiting_client(proxy) as first,
        waiting_client(proxy) as second,
    ):
        await slow.has_request.wait()
        await wait_all_tasks_blocked()
        slow.may_answer.set()
        assert (await rest_of(first)).endswith(b"ok")
        assert (await rest_of(second)).endswith(b"ok")
    assert len(server.requests) == 2


BATCH = b"<Delete><Object><Key>2027/a</Key></Object></Delete>"


@pytest.mark.parametrize(
    ("line", "between", "body", "is_sent"),
    [
        (PUT, PUT, b"other", True),
        (PUT, "DELETE /prices/2027/%61", None, True),
        (PUT, "POST /prices?delete", BATCH, True),
        (PUT, "PUT /prices/2027/ab", b"tea", False),
        (f"{PUT}?partNumber=1&uploadId=u", f"{PUT}?partNumber=1&uploadId=u", b"other", True),
        (f"{PUT}?partNumber=1&uploadId=u", f"{PUT}?partNumber=2&uploadId=u", b"tea", False),
    ],
)
async def test_unanswered_write_is_sent_again_after_another_to_its_object(
    line, between, body, is_sent
):
    slow = SlowServer()
    async with serving(slow) as server, bucket_at(server) as proxy:
        await time_out(proxy, slow, line)
        await ask(proxy, between, body, {})
        await ask(proxy, line, b"tea", {})
    assert len(server.requests) == (3 if is_sent else 2)


async def test_unanswered_write_is_sent_again_when_it_is_too_late_for_a_retry(monkeypatch):
    monkeypatch.setattr(s3_retries, "RETRY_S", 0)
    slow = SlowServer()
    async with serving(slow) as server, bucket_at(server) as proxy:
        await time_out(proxy, slow)
        await ask(proxy, PUT, b"tea", {})
    assert len(server.requests) == 2


async def test_task_remembers_a_bounded_number_of_writes(monkeypatch):
    monkeypatch.setattr(s3_retries, "WRITES_MAX", 2)
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        for number in range(4):
            await ask(proxy, f"{PUT}{number}", b"tea")
    assert [write.target[-1] for write in proxy.calls.writes] == ["2", "3"]


@pytest.fixture
def short_silence(monkeypatch):
    monkeypatch.setattr(s3_early_responses, "SILENCE_S", 0.001)


@pytest.mark.usefixtures("short_silence")
@pytest.mark.parametrize(
    ("version", "end"),
    [("1.1", b'<Result/>\r\n0\r\netag: "e"\r\n\r\n'), ("1.0", b" <Result/>")],
)
async def test_pyarrow_gets_spaces_and_then_the_etag_as_a_trailer(version, end):
    slow = SlowServer(answer(b"", 'ETag: "e"'))
    async with (
        serving(slow) as server,
        bucket_at(server) as proxy,
        waiting_client(proxy, headers=PYARROW, version=version) as client,
    ):
        start = await client.receive_some()
        slow.may_answer.set()
        assert start.startswith(b"HTTP/1.1 200")
        assert (start + await rest_of(client)).endswith(end)


@pytest.mark.usefixtures("short_silence")
@pytest.mark.parametrize(
    ("said", "code", "sent"),
    [
        (answer(REFUSAL, status="503 Slow Down"), b"SlowDown", 2),
        (answer(REFUSAL), b"SlowDown", 2),
        (b"", b"OutcomeUnknown", 1),
    ],
)
async def test_early_response_to_a_failure_is_cut_off_and_the_retry_gets_the_error(
    said, code, sent
):
    slow = SlowServer(said)
    async with serving(slow) as server, bucket_at(server) as proxy:
        async with waiting_client(proxy, headers=PYARROW) as client:
            start = await client.receive_some()
            slow.may_answer.set()
            assert not (start + await rest_of(client)).endswith(b"0\r\n\r\n")
        assert "a write to S3 failed" in proxy.warnings[0]
        assert code in (await ask(proxy, PUT, b"tea", PYARROW)).body
        assert len(server.requests) == 1
        await ask(proxy, PUT, b"tea", PYARROW)
    assert len(server.requests) == sent


async def test_retry_of_a_write_that_was_withdrawn_from_approval_asks_again(monkeypatch):
    monkeypatch.setattr(task_calls, "EXIT_NOTICED_S", 0)
    is_asked = trio.Event()

    async def never_decide(_question):
        is_asked.set()
        await trio.sleep_forever()

    async with serving(saying(OK)) as server, bucket_at(server, **ASKS) as proxy:
        proxy.owner.withdraw_call = lambda *_: None
        with monkeypatch.context() as patch:
            patch.setattr(proxy.owner, "ask", never_decide)
            async with waiting_client(proxy):
                await is_asked.wait()
        assert (await ask(proxy, PUT, b"tea", {})).body == b"ok"
    assert (len(proxy.owner.questions), len(server.requests)) == (1, 1)
