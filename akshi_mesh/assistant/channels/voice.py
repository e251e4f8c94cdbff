"""Transcribe the voice notes and audio files in a conversational channel."""

import re
from dataclasses import asdict, replace
from typing import Final

import trio

from akshi_mesh.assistant.channels.keys import MessageKind
from akshi_mesh.assistant.channels.messenger import ChatEvent, Messenger
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.store import ChannelStore, InboxEntry
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import CommandFailed
from akshi_mesh.presentation.chat_text import quoted_line
from sandbox.formats.plain_text import truncate

# The most that Telegram lets a bot download: 16 minutes at the 163 kbit/s of its Android app.
AUDIO_BYTES_MAX: Final = 20_000_000
TRANSCRIPT_CHARS_MAX: Final = 30_000  # half an hour of speech
SHOWN_CHARS_MAX: Final = 1_500  # the marked line must fit in one message on each messenger
# For a recording without speech, Whisper returns a tag such as [BLANK_AUDIO], or the word "you".
_NO_SPEECH: Final = re.compile(r"(?i)(?:[\s.…]|\[[^]]*+]|\([^)]*+\))*(?:you\.?)?")
_HOW_TO_ADD: Final = (
    "To add one, run this on the node, with openai, groq or the URL of your own server:\n"
    "akshi-node models add openai --transcription"
)


async def with_transcript(
    node: NodeContext,
    store: ChannelStore,
    outbox: ChatOutbox,
    messenger: Messenger,
    entry: InboxEntry,
) -> InboxEntry:
    """If `entry` is a recording, transcribe it and show the owner what was heard.

    Returns the entry with its transcript, or the unchanged entry if there is nothing to transcribe.

    The transcript is stored in the inbox, so a retry or a restart neither changes it nor pays for
    it again. An audio file is worth having without a transcript, so only a voice note can fail.

    Raises:
        MessengerFailed: the recording could not be downloaded.
        OperatorError: a voice note has no transcript, and the owner must be told why.
    """
    event = ChatEvent.from_json(entry.event)
    route = entry.route
    # Only a conversational channel's messages wait to be batched (see `message_queue.py`). Any
    # other message may already have been submitted, and must not change.
    if event.transcript or event.is_unheard or route is None or not route.is_waiting:
        return entry
    is_audio = [file.media_type.partition("/")[0] for file in event.files] == ["audio"]
    if not (event.is_voice or (is_audio and node.inference.transcriber())):
        return entry
    try:
        event = replace(event, transcript=await _transcribe(node, messenger, event))
        shown = truncate(node.cleaned(event.transcript), SHOWN_CHARS_MAX)
        notice = f"Heard:\n{quoted_line(shown)}"
    except CommandFailed as failure:
        if event.is_voice:
            raise
        event = replace(event, is_unheard=True)
        notice = f"The audio file has no transcript: {failure}."
    await trio.lowlevel.checkpoint_if_cancelled()  # /stop may have dropped the message
    entry = entry._replace(event=asdict(event))
    kind = MessageKind.OWN_TRANSCRIPT if event.is_own_voice else MessageKind.OTHER_TRANSCRIPT
    with store.database.transaction():
        store.set_route(entry)  # this also stores the event
        outbox.say(f"{kind} {event.key}", notice, context_id=route.context_id)
    return entry


async def _transcribe(node: NodeContext, messenger: Messenger, event: ChatEvent) -> str:
    """Return the words in the recording of `event`, on one line."""
    transcribe = node.inference.transcriber()
    if transcribe is None:
        raise CommandFailed("voice notes need a transcription route", hint=_HOW_TO_ADD)
    (file,) = event.files
    hint = f"Keep it under 15 minutes and {AUDIO_BYTES_MAX // 10**6} MB."
    too_long = CommandFailed("the recording is too long", hint=hint)
    if file.size_bytes > AUDIO_BYTES_MAX:
        raise too_long
    audio = await messenger.download(file)
    if len(audio) > AUDIO_BYTES_MAX:
        raise too_long
    text = await transcribe(audio)
    if len(text) > TRANSCRIPT_CHARS_MAX:
        raise too_long
    if _NO_SPEECH.fullmatch(text.strip()):
        raise CommandFailed("no speech was heard in the recording", hint="Try again, or type it.")
    return " ".join(text.split())
