"""Send one recording to a transcription server, and read its response."""

import math
import re
import secrets
from http import HTTPStatus
from typing import Any, Final, NamedTuple

import trio

from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.inference.config import TranscriptionConfig
from akshi_mesh.http.client import RequestContext, connection_problem, post
from akshi_mesh.http.fetcher import without_secrets
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.formats import long_json
from sandbox.formats.plain_text import replace_unprintable, truncate
from sandbox.pacing.rate import LoopShare
from sandbox.ports import SecretsPort
from sandbox.rules.secrets import Redactor

RESPONSE_BYTES_MAX: Final = 1 << 20  # `verbose_json` takes about 5 kB per minute
WHY_CHARS_MAX: Final = 200
_TEST_HINT: Final = "on the node, run: akshi-node models test transcription"
# The statuses with which servers reject audio that they cannot decode. whisper.cpp uses 200.
_UNDECODABLE: Final = frozenset({200, 400, 415, 422, 500})


class _AudioFormat(NamedTuple):
    extension: str
    media_type: str
    signature: re.Pattern[bytes]  # matches the first bytes of a file


# Servers choose a decoder by the file name, but a messenger's names are unreliable: Telegram calls
# Ogg files `.oga`, which not every server accepts. So the name is derived from the first bytes.
_FORMATS: Final = (
    _AudioFormat("ogg", "audio/ogg", re.compile(rb"OggS")),
    _AudioFormat("m4a", "audio/mp4", re.compile(rb".{4}ftyp", re.DOTALL)),
    _AudioFormat("wav", "audio/wav", re.compile(rb"RIFF.{4}WAVE", re.DOTALL)),
    _AudioFormat("flac", "audio/flac", re.compile(rb"fLaC")),
    _AudioFormat("webm", "audio/webm", re.compile(rb"\x1a\x45\xdf\xa3")),
    _AudioFormat("aac", "audio/aac", re.compile(rb"\xff[\xf0\xf1\xf8\xf9]")),  # must precede mp3
    _AudioFormat("mp3", "audio/mpeg", re.compile(rb"ID3|\xff[\xe2-\xff]")),
)
# Delta Chat records AAC, which its older Android versions store without a container.
_FORMAT_HINTS: Final = {
    "ogg": "check that the server can decode Opus; whisper.cpp needs --convert and ffmpeg",
    "m4a": "check that the server can decode AAC, which usually needs ffmpeg",
    "aac": "many servers reject raw AAC; update the app that recorded it",
}


class TranscriptionFailed(CommandFailed):
    """The server returned no transcript.

    Attributes:
        specific_hint: the fix for this failure, if known. Otherwise `hint` suggests a test.
        status: the HTTP status, if it responded.
        unreachable: "certificate" or "connection", if nothing was sent.
    """

    def __init__(
        self, why: str, *, hint: str | None = None, status: int | None = None, unreachable: str = ""
    ) -> None:
        super().__init__(why, hint=hint or _TEST_HINT)
        self.specific_hint = hint
        self.status = status
        self.unreachable = unreachable


class TranscriptResponse(NamedTuple):
    """A server's response. `duration_s` is the recording's length, if the server reported it."""

    text: str
    duration_s: float | None


async def request_transcript(
    route: TranscriptionConfig, vault: SecretsPort, audio: bytes, context: RequestContext
) -> TranscriptResponse:
    """Transcribe `audio`. The request is never repeated.

    Raises:
        TranscriptionFailed: there is no transcript. `context` records whether anything was sent.
        PortRefused: the API key cannot be used.
    """
    audio_format = _format_of(audio)
    boundary = secrets.token_hex(16)
    body = _multipart_body(route, boundary, audio_format, audio)
    headers = [("Content-Type", f"multipart/form-data; boundary={boundary}")]
    headers += [(key.header, key.value) for key in vault.injections(route.user, route.url, "POST")]
    try:
        with trio.fail_after(route.timeout_secs):
            status, data = await post(
                route.url,
                headers,
                body,
                is_private=True,
                bytes_max=RESPONSE_BYTES_MAX,
                context=context,
                inflates=True,
            )
    except trio.TooSlowError:
        why = f"the transcription server did not respond in {route.timeout_secs:g} s"
        hint = "if it is only slow, raise timeout_secs under [router.transcription]"
        raise TranscriptionFailed(why, hint=hint) from None
    except RequestFailed as failure:
        unreachable = "" if context.has_left else connection_problem(failure)
        why = f"the request to the transcription server failed: {failure.why}"
        raise TranscriptionFailed(why, unreachable=unreachable) from failure
    response = await _read_object(data, vault.redactor(route.user, route.url))
    if status == HTTPStatus.OK and isinstance(response.get("text"), str):
        text = response["text"].encode(errors="replace").decode()  # JSON allows lone surrogates
        return TranscriptResponse(text, _duration(response))
    why = f"the transcription server returned no transcript (HTTP {status})"
    if (message := _error_message(response)) is not None:
        why += f": {replace_unprintable(truncate(message, WHY_CHARS_MAX))}"
    format_hint = _FORMAT_HINTS.get(audio_format.extension) if status in _UNDECODABLE else None
    raise TranscriptionFailed(why, hint=format_hint, status=status)


def _format_of(audio: bytes) -> _AudioFormat:
    for audio_format in _FORMATS:
        if audio_format.signature.match(audio):
            return audio_format
    hint = "send it as Ogg, MP3, M4A, WAV, FLAC or WebM"
    raise TranscriptionFailed("the recording is not in a known audio format", hint=hint)


def _multipart_body(
    route: TranscriptionConfig, boundary: str, audio_format: _AudioFormat, audio: bytes
) -> bytes:
    # Whisper reports the billed duration in `verbose_json`, which OpenAI's other models reject.
    is_verbose = route.is_paid and "whisper" in route.model.lower()
    fields = {"model": route.model, "response_format": "verbose_json" if is_verbose else "json"}
    if route.language:
        takes_list = "gpt-transcribe" in route.model.lower()
        fields["languages[]" if takes_list else "language"] = route.language
    start = f"--{boundary}\r\nContent-Disposition: form-data; name="
    head = "".join(f'{start}"{field}"\r\n\r\n{value}\r\n' for field, value in fields.items())
    head += f'{start}"file"; filename="audio.{audio_format.extension}"\r\n'
    head += f"Content-Type: {audio_format.media_type}\r\n\r\n"
    return b"".join((head.encode(), audio, f"\r\n--{boundary}--\r\n".encode()))


async def _read_object(data: bytes, redactor: Redactor) -> dict[str, Any]:
    """Redact and parse a response body. Anything but a JSON object counts as an empty one."""
    with LoopShare().charged():
        data = await without_secrets(redactor, data)
        try:
            response = await long_json.read(data)
        except MalformedInput:
            return {}
    return response if isinstance(response, dict) else {}


def _duration(response: dict[str, Any]) -> float | None:
    """Return the billed duration in seconds, or else the recording's, or None."""
    usage = response.get("usage")
    billed_s = usage.get("seconds") if isinstance(usage, dict) else None
    for seconds in (billed_s, response.get("duration")):
        if isinstance(seconds, int | float) and 0 < seconds < math.inf:
            return seconds
    return None


def _error_message(response: dict[str, Any]) -> str | None:
    error = response.get("error") or response.get("detail")
    message = error.get("message") if isinstance(error, dict) else error
    return message if isinstance(message, str) else None
