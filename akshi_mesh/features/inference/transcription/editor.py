"""List, test, add and remove the transcription route."""

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, NamedTuple

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.inference.adding import RouteEditor, failure_hint
from akshi_mesh.features.inference.config import TRANSCRIPTION, TranscriptionConfig
from akshi_mesh.features.inference.operations import RouteInfo, RouteTest
from akshi_mesh.features.inference.providers import PROVIDERS
from akshi_mesh.features.inference.routes import is_loopback
from akshi_mesh.features.inference.transcription.request import (
    TranscriptionFailed,
    request_transcript,
)
from akshi_mesh.features.inference.trials import OneKey, read_table
from akshi_mesh.http.client import RequestContext
from akshi_mesh.process.config_change import changing, undone_on_failure
from sandbox.errors import PortRefused
from sandbox.rules.budget import KILL_SWITCH

TABLE: Final = ("router", TRANSCRIPTION)
# Opus in Ogg, as Telegram sends it. espeak-ng says "Good morning. This is a test." at the start,
# and "Please call my mother tomorrow." after 32 s, which is beyond Whisper's window of 30 s.
SAMPLE: Final = Path(__file__).with_name("sample.ogg")
_FIRST_WORDS: Final = ("morning", "test")
_LAST_WORDS: Final = ("please", "call", "mother", "tomorrow")
_TRUNCATED: Final = "the server dropped what was said after the first 30 seconds of a recording"
_RESUME: Final = "akshi-node spend resume"
WHISPER_CPP_PATH: Final = "/inference"
_KEY_HEADER: Final = PROVIDERS["openai"].key_header


class _TestRun(NamedTuple):
    result: RouteTest
    has_transcript: bool  # a truncated transcript counts, although its result is not `ok`
    hint: str = ""  # how to fix a missing transcript


@dataclass(frozen=True, slots=True)
class TranscriptionEditor:
    """Manages `[router.transcription]` in the file that `editor` edits."""

    editor: RouteEditor

    def listed(self) -> list[RouteInfo]:
        """Return the route as `models list` shows it, or an empty list if there is none."""
        route = self.editor.trials.section.transcription
        if route is None:
            return []
        info = RouteInfo(
            name=TRANSCRIPTION,
            provider="openai",
            model=route.model,
            base_url=str(route.base_url),
            dialect="plain",
            is_local=is_loopback(route.base_url),
            is_default=False,
            price_in=None,
            price_out=None,
            max_tokens=0,
            mends=(),
            problem="",
            price_per_minute=str(route.price_per_minute) if route.is_paid else None,
            budget=str(route.budget) if route.is_paid else None,
        )
        return [info]

    async def test(self, route: TranscriptionConfig) -> RouteTest:
        """Send the sample to `route`. Like a test prompt, it counts against no budget."""
        return (await self._run_test(route, key=None)).result

    async def _run_test(self, route: TranscriptionConfig, key: str | None) -> _TestRun:
        """Send the sample to `route`, with the API key `key` instead of the stored one if given."""
        trials = self.editor.trials
        vault = trials.connect()
        if key is not None:
            vault = OneKey(key, *_KEY_HEADER)
        if route.is_paid and trials.is_halted():
            halted = RouteTest(TRANSCRIPTION, ok=False, seconds=0.0, why=KILL_SWITCH)
            return _TestRun(halted, has_transcript=False, hint=_RESUME)
        audio = await trio.Path(SAMPLE).read_bytes()
        if route.language:  # the sample is in English, whatever the owner speaks
            route = dataclasses.replace(route, language="en")
        began_s = trio.current_time()
        failure = None
        try:
            transcript = await request_transcript(route, vault, audio, RequestContext())
        except TranscriptionFailed as failed:
            failure = failed
        except PortRefused as refusal:
            failure = TranscriptionFailed(refusal.why)
        seconds = round(trio.current_time() - began_s, 2)
        if failure is None:
            return _TestRun(_judge_transcript(transcript.text, seconds), has_transcript=True)
        test = RouteTest(
            TRANSCRIPTION,
            ok=False,
            seconds=seconds,
            why=str(failure),
            status=failure.status,
            unreachable=failure.unreachable,
        )
        hint = failure.specific_hint or failure_hint(test, route.url)
        return _TestRun(test, has_transcript=False, hint=hint)

    async def _find_working_table(
        self, table: Mapping[str, Any], key: str | None
    ) -> tuple[Mapping[str, Any], RouteTest]:
        """Test `table`, and then whisper.cpp's path if the server does not have OpenAI's.

        Return the table that produced a transcript, and its test. Raises CommandFailed if none did.
        """
        route = read_table(TranscriptionConfig, table, key)
        run = await self._run_test(route, key)
        if run.result.status == HTTPStatus.NOT_FOUND and "path" not in table:
            root = str(route.base_url).removesuffix(WHISPER_CPP_PATH).removesuffix("/v1")
            other_table = {**table, "base_url": root, "path": WHISPER_CPP_PATH}
            other_route = read_table(TranscriptionConfig, other_table, key)
            other_run = await self._run_test(other_route, key)
            if other_run.result.status != HTTPStatus.NOT_FOUND:
                table = other_table
                route = other_route
                run = other_run
        if not run.has_transcript:
            why = f"{route.model} at {route.url}: {run.result.why}; nothing was changed"
            raise CommandFailed(why, hint=run.hint)
        return table, run.result

    async def add(
        self, table: Mapping[str, Any], key: str | None, *, replace: bool, test: bool
    ) -> RouteTest | None:
        """Test the route that `table` configures, and then save it with its API key.

        If the server has whisper.cpp's path instead of OpenAI's, that path is saved. A server that
        drops the end of a long recording is saved too, although the returned test is not `ok`.
        Without `test`, nothing is sent and the result is None.

        Raises:
            BadRequest: the route or the key is invalid, or there already is a route.
            CommandFailed: the test failed, or the running node rejected the file.
        """
        route = read_table(TranscriptionConfig, table, key)

        def write() -> ConfigEdit:
            with changing(self.editor.path) as edit:
                _set_table(edit, table, replace=replace)
            return edit

        # Validate the edit first, because the test may cost money.
        draft = await trio.to_thread.run_sync(ConfigEdit, self.editor.path)
        await trio.to_thread.run_sync(partial(_set_table, draft, table, replace=replace))
        result = None
        if test:
            table, result = await self._find_working_table(table, key)
            route = read_table(TranscriptionConfig, table, key)
        # Cancellation must not leave the route in the file without its key.
        with trio.CancelScope(shield=True):
            edit = await trio.to_thread.run_sync(write)
            if key is not None and route.api_key is None:
                with undone_on_failure(edit):
                    await self.editor.store_key(TRANSCRIPTION, key, route.url, *_KEY_HEADER)
        await self.editor.reload()
        return result

    async def remove(self) -> str:
        """Remove the route and its API key, and return a confirmation message."""

        def write() -> None:
            with changing(self.editor.path) as edit:
                edit.remove(TABLE)

        await trio.to_thread.run_sync(write)
        await self.editor.reload()
        await self.editor.delete_key(TRANSCRIPTION)
        return f"{TRANSCRIPTION} was removed"


def _set_table(edit: ConfigEdit, table: Mapping[str, Any], *, replace: bool) -> None:
    if edit.get(TABLE) is not None and not replace:
        raise BadRequest("this node already has a transcription route", hint="add --replace")
    edit.set(TABLE, table)
    edit.check()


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
