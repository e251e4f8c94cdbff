"""What the transcription route sends, and what each outcome costs."""

from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.config.section import WrongValue
from akshi_mesh.features.inference.config import RouteConfig, RouterConfig, TranscriptionConfig
from akshi_mesh.features.inference.transcription.request import TranscriptionFailed
from akshi_mesh.features.inference.transcription.transcriber import transcribe
from akshi_mesh.features.inference.trials import OneKey
from akshi_mesh.features.spend.service import SpendService
from sandbox.rules.budget import Money, spent_in
from sandbox.rules.endpoint import Url
from sync.storage.database import MEMORY, Database
from tests.akshi_mesh.features.inference.cli import KEY
from tests.transcription_server import recording, transcription_server

CENT = 10_000
# At a cent per second, and the lowest bit rate, this may cost a dollar.
NOTE = recording("hello").ljust(75_000, b"\0")


class PaidRoute:
    """A route that costs a cent per second, with a budget of 2.50USD."""

    def __init__(self, server, database):
        self.server = server
        self.config = TranscriptionConfig(
            Url.parse(server.url),
            "whisper-1",
            price_per_minute=Money.parse("0.60USD"),
            budget=Money.parse("2.50USD"),
        )
        self.spend = SpendService(
            database,
            SimpleNamespace(record=lambda _record: None),
            wall_ms=lambda: 0,
            settled_ms=lambda: 0,
            budgets=RouterConfig(transcription=self.config).budgets,
        )

    async def transcribe(self, audio=NOTE, **changes):
        secrets = OneKey(KEY, "Authorization", "Bearer {}")
        node = SimpleNamespace(secrets=secrets, ports=SimpleNamespace(spend=self.spend))
        return await transcribe(node, replace(self.config, **changes), audio)

    async def failure(self, audio=NOTE, **changes):
        with pytest.raises(TranscriptionFailed) as raised:
            await self.transcribe(audio, **changes)
        return raised.value

    async def wait_for_request(self):
        while not self.server.requests:
            await trio.sleep(0.005)

    @property
    def cents(self):
        return spent_in(self.spend.account(self.config.user, ()).node, "USD") / CENT


@pytest.fixture
def route():
    with transcription_server() as server, closing(Database.open(MEMORY, schemas=())) as database:
        yield PaidRoute(server, database)


async def test_request_has_the_key_the_model_and_the_unchanged_audio(route):
    assert await route.transcribe(language="de") == "hello"
    assert route.server.requests == [
        {
            "path": "/v1/audio/transcriptions",
            "key": f"Bearer {KEY}",
            "model": b"whisper-1",
            "response_format": b"verbose_json",
            "language": b"de",
            "file": NOTE,
            "filename": "audio.ogg",
        }
    ]


async def test_other_models_than_whisper_are_asked_for_plain_json(route):
    await route.transcribe(model="gpt-transcribe")
    assert route.server.requests[0]["response_format"] == b"json"


async def test_gpt_transcribe_gets_a_list_of_languages(route):
    await route.transcribe(model="gpt-transcribe", language="de")
    (request,) = route.server.requests
    assert (request.get("languages[]"), request.get("language")) == (b"de", None)


def ogg_page(*packets, flags=0):
    sizes = bytes(
        size for data in packets for size in [255] * (len(data) // 255) + [len(data) % 255]
    )
    return b"OggS\0" + bytes([flags]) + bytes(20) + bytes([len(sizes)]) + sizes + b"".join(packets)


# Ten seconds at 163 kbit/s. Its size alone would allow for 272 s, which exceeds the budget.
DENSE_NOTE = ogg_page(b"OpusHead", flags=2) + 10 * ogg_page(*[bytes(407)] * 50)


async def test_reservation_for_opus_is_bounded_by_its_packets(route):
    route.server.response = (200, {"text": "hello"})
    await route.transcribe(DENSE_NOTE)
    assert route.cents == 61


@pytest.mark.parametrize(
    "audio",
    [
        DENSE_NOTE.replace(b"OpusHead", b"\x7fFLAC..."),
        DENSE_NOTE + ogg_page(b"\x7fFLAC", flags=2),
        DENSE_NOTE + b"junk" + DENSE_NOTE,
        DENSE_NOTE + b"OggS",
    ],
    ids=["other codec", "second stream", "gap", "partial page"],
)
async def test_reservation_for_other_ogg_files_follows_their_size(route, audio):
    assert "budget" in str(await route.failure(audio))
    assert route.server.requests == []


@pytest.mark.parametrize(
    ("start", "extension"),
    [
        (b"\0\0\0\x1cftypM4A ", "m4a"),
        (b"\xff\xf1\x50\x40", "aac"),
        (b"\xff\xfb\x90\x64", "mp3"),
        (b"ID3\x04", "mp3"),
        (b"RIFF\n\0\0\0WAVE", "wav"),
    ],
)
async def test_file_is_named_after_its_content(route, start, extension):
    await route.transcribe(start)
    assert route.server.requests[0]["filename"] == f"audio.{extension}"


async def test_file_that_is_not_audio_is_not_sent(route):
    await route.failure(b"%PDF-1.7")
    assert (route.server.requests, route.cents) == ([], 0)


@pytest.mark.parametrize(
    ("usage", "cents"),
    [
        ({"usage": {"type": "duration", "seconds": 20}}, 20),
        ({"duration": 19.2}, 20),
        ({"duration": 1}, 10),
        ({"duration": 300}, 300),
        ({"duration": 1e30}, 1_600),
        ({"duration": -5}, 100),
        ({"duration": "3"}, 100),
        ({"usage": {"type": "tokens"}}, 100),
    ],
)
async def test_cost_is_the_reported_duration_or_else_the_reservation(route, usage, cents):
    route.server.response = (200, {"text": "hello", **usage})
    await route.transcribe()
    assert route.cents == cents


@pytest.mark.parametrize(
    ("response", "cents"),
    [((401, {}), 0), ((500, b"Internal"), 100), ((200, {"error": "no"}), 100), ((200, []), 100)],
)
async def test_failure_is_counted_unless_the_server_rejected_the_request(route, response, cents):
    route.server.response = response
    assert (await route.failure()).status == response[0]
    assert (len(route.server.requests), route.cents) == (1, cents)


async def test_unreachable_server_costs_nothing(route):
    with transcription_server() as stopped:
        url = Url.parse(stopped.url)
    assert (await route.failure(base_url=url)).unreachable == "connection"
    assert route.cents == 0


async def test_timeout_stays_counted(route):
    route.server.may_respond.clear()
    await route.failure(timeout_secs=0.5)
    assert route.cents == 100


async def test_spent_budget_sends_nothing(route):
    await route.transcribe()
    await route.transcribe()
    assert "budget" in str(await route.failure())
    assert (len(route.server.requests), route.cents) == (2, 200)


async def test_node_wide_limit_applies(route):
    route.spend.node_cap = Money.parse("0.50USD")
    await route.failure()
    assert route.server.requests == []


async def test_kill_switch_interrupts_a_request_and_stops_the_next(route):
    route.server.may_respond.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(route.failure)
        await route.wait_for_request()
        assert route.spend.switch.kill() == 1
    assert "spend resume" in (await route.failure()).hint
    assert (len(route.server.requests), route.cents) == (1, 100)


async def test_cancelled_request_leaves_no_open_reservation(route):
    route.server.may_respond.clear()
    route.spend.start()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(route.transcribe)
        await route.wait_for_request()
        nursery.cancel_scope.cancel()
    assert [payment.standing for payment in route.spend.info().open] == ["aborted_unknown"]


async def test_key_is_redacted_from_transcripts_and_errors(route):
    assert KEY not in await route.transcribe(recording(KEY))
    route.server.response = (401, {"error": {"message": f"wrong key {KEY}"}})
    why = str(await route.failure())
    assert "wrong key" in why
    assert KEY not in why


def test_route_is_not_among_the_models(route):
    spec = RouterConfig(transcription=route.config).spec
    assert (spec.routes, spec.default_route) == ((), None)
    with pytest.raises(WrongValue):
        RouterConfig(default_route="transcription", transcription=route.config)


def test_model_cannot_share_the_name_and_key_of_the_route(route):
    model = RouteConfig("transcription", "ollama", "llama")
    with pytest.raises(WrongValue):
        RouterConfig(routes=(model,), transcription=route.config)


@pytest.mark.parametrize(
    "changes",
    [
        {"budget": None},
        {"budget": Money.parse("1.00EUR")},
        {"price_per_minute": None, "base_url": Url.parse("https://speech.example/v1")},
        {"api_key": KEY},
    ],
)
def test_route_that_no_budget_would_limit_or_with_a_literal_key_is_invalid(route, changes):
    with pytest.raises(WrongValue):
        replace(route.config, **changes)
