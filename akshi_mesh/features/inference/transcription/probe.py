"""Test a transcription server with a sample recording. The test counts against no budget."""

import dataclasses
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import trio

from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.inference.adding import failure_hint
from akshi_mesh.features.inference.config import TRANSCRIPTION, TranscriptionConfig
from akshi_mesh.features.inference.operations import RouteTest
from akshi_mesh.features.inference.providers import PROVIDERS
from akshi_mesh.features.inference.transcription.request import (
    TranscriptionFailed,
    request_transcript,
)
from akshi_mesh.features.inference.trials import OneKey, Trials, read_table
from akshi_mesh.http.client import RequestContext
from sandbox.errors import PortRefused
from sandbox.rules.budget import KILL_SWITCH

# Opus in Ogg, as Telegram sends it. espeak-ng says "Good morning. This is a test." at the start,
# and "Please call my mother tomorrow." after 32 s, which is beyond Whisper's window of 30 s.
SAMPLE: Final = Path(__file__).with_name("sample.ogg")
_FIRST_WORDS: Final = ("morning", "test")
_LAST_WORDS: Final = ("please", "call", "mother", "tomorrow")
_TRUNCATED: Final = "the server dropped what was said after the first 30 seconds of a recording"
WHISPER_CPP_PATH: Final = "/inference"
KEY_HEADER: Final = PROVIDERS["openai"].key_header


class _NoTranscript(CommandFailed):
    """The sample was not transcribed. `test` describes the failure for `models test`."""

    def __init__(self, route: TranscriptionConfig, test: RouteTest, hint: str | None) -> None:
        why = f"{route.model} at {route.url}: {test.why}; nothing was changed"
        super().__init__(why, hint=hint or failure_hint(test, route.url))
        self.test = test


async def probe(trials: Trials, route: TranscriptionConfig) -> RouteTest:
    """Test a saved route. A failure is returned, not raised."""
    try:
        return await _send_sample(trials, route, key=None)
    except _NoTranscript as failure:
        return failure.test


async def find_working_table(
    trials: Trials, table: Mapping[str, Any], key: str | None
) -> tuple[Mapping[str, Any], RouteTest]:
    """Test the TOML `table` of a new route, and then whisper.cpp's path if OpenAI's is not found.

    Return the table that produced a transcript, and its test. Raises CommandFailed if none did.
    """
    candidates = [table]
    if "path" not in table:
        base_url = str(read_table(TranscriptionConfig, table, key).base_url)
        root = base_url.removesuffix(WHISPER_CPP_PATH).removesuffix("/v1")
        candidates.append({**table, "base_url": root, "path": WHISPER_CPP_PATH})
    not_found = []
    for candidate in candidates:
        route = read_table(TranscriptionConfig, candidate, key)
        try:
            return candidate, await _send_sample(trials, route, key)
        except _NoTranscript as failure:
            if failure.test.status != HTTPStatus.NOT_FOUND:
                raise
            not_found.append(failure)
    raise not_found[0]  # it names the URL that the user gave


async def _send_sample(trials: Trials, route: TranscriptionConfig, key: str | None) -> RouteTest:
    """Transcribe the sample with the API key `key`, or the stored one. Raises _NoTranscript."""
    vault = trials.connect()  # this also sets up the proxy
    if key is not None:
        vault = OneKey(key, *KEY_HEADER)
    if route.is_paid and trials.is_halted():
        halted = RouteTest(TRANSCRIPTION, ok=False, seconds=0.0, why=KILL_SWITCH)
        raise _NoTranscript(route, halted, hint="akshi-node spend resume")
    audio = await trio.Path(SAMPLE).read_bytes()
    if route.language:  # the sample is in English, whatever the owner speaks
        route = dataclasses.replace(route, language="en")
    began_s = trio.current_time()
    try:
        transcript = await request_transcript(route, vault, audio, RequestContext())
    except PortRefused as refusal:
        test = RouteTest(TRANSCRIPTION, ok=False, seconds=_seconds_since(began_s), why=refusal.why)
        raise _NoTranscript(route, test, hint=None) from refusal
    except TranscriptionFailed as failure:
        test = RouteTest(
            TRANSCRIPTION,
            ok=False,
            seconds=_seconds_since(began_s),
            why=str(failure),
            status=failure.status,
            unreachable=failure.unreachable,
        )
        raise _NoTranscript(route, test, hint=failure.specific_hint) from failure
    return _judge_transcript(transcript.text, _seconds_since(began_s))


def _seconds_since(began_s: float) -> float:
    return round(trio.current_time() - began_s, 2)


def _judge_transcript(transcript: str, seconds: float) -> RouteTest:
    """Judge the sample's transcript. A model for another language may recognize nothing."""
    words = transcript.lower()
    if any(word in words for word in _LAST_WORDS):
        text = "it heard the end of a 35-second voice note"
    elif any(word in words for word in _FIRST_WORDS):
        return RouteTest(TRANSCRIPTION, ok=False, seconds=seconds, why=_TRUNCATED)
    else:
        text = "it accepts voice notes, but did not recognize the test's English words"
    return RouteTest(TRANSCRIPTION, ok=True, seconds=seconds, text=text)
