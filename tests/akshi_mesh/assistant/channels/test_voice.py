"""What becomes of a voice note or an audio file in a chat."""

import json
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.assistant.channels import voice
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.agents.labels.port import LabelAdapter
from akshi_mesh.features.channels.operations import MESSENGERS
from sandbox.agents.labelling import LabelTracker
from sandbox.rules.labels import (
    ATTACHMENT,
    CLEAN,
    MEMORY,
    SPEECH,
    Egress,
    Label,
    LabelRules,
    Reach,
    objection,
)
from tests.sandbox.fakes import task

pytestmark = pytest.mark.parametrize("messenger", MESSENGERS)
URL = "https://a.example/page"


def add_route(chat):
    """Add a route that hears a recording's bytes as text. Return the list of its recordings."""
    recordings = []

    async def transcribe(audio):
        recordings.append(audio)
        if audio == b"slow":
            await trio.sleep(50)
        if audio == b"fail":
            raise CommandFailed("the server is down")
        return audio.decode()

    chat.node.inference.transcriber = lambda: transcribe
    return recordings


def fail_next_task(chat):
    send = chat.node._task_send

    def fail_once(*_, **__):
        chat.node._task_send = send
        raise OSError("try again")

    chat.node._task_send = fail_once


def tracker_of(parts):
    """Label a message of this node's user."""
    adapter = SimpleNamespace(
        node=SimpleNamespace(me=b"me"), _received=lambda _: SimpleNamespace(peer=b"me")
    )
    port = SimpleNamespace(sender=lambda _: "", of_task=lambda _: None, follow=lambda *_: None)
    port.of_origin = partial(LabelAdapter.of_origin, adapter)
    spec = SimpleNamespace(labels=None, repository_name="", world=None)
    return LabelTracker(task(message_json=json.dumps({"parts": parts})), port, lambda: spec)


def texts(chat):
    return [[part.get("text") for part in parts] for parts in chat.node.messages]


async def test_transcript_is_shown_and_is_a_request_but_not_typed(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        add_route(chat)
        chat.owner.send_voice(f" read\n{URL}".encode())
        assert (await chat.reply())["text"].endswith(f"Heard:\n│ read {URL}")
        assert texts(chat) == [[f"read {URL}"]]
        ((part,),) = chat.node.messages
        assert "filename" in part  # an older node treats it as an attachment
        tracker = tracker_of([part])
        get = Egress(Reach.LOOKS, "https://a.example", is_reading=True, values=(URL,))
        assert tracker.user_text_for(get, 1) == ""
        assert tracker.label == Label.from_outside(SPEECH)
        rules = LabelRules()
        assert objection(rules, tracker.label, Egress(Reach.CHANGES, MEMORY)).outside == (SPEECH,)
        send = Egress(Reach.SENDS, "https://a.example")
        assert objection(rules, tracker.label, send) is None
        assert objection(rules, tracker.label | Label.from_outside("peer:bob"), send).is_steered


@pytest.mark.parametrize("case", ["forward", "audio file", "untrusted chat"])
async def test_other_transcripts_are_attachments(paired, mock_clock, messenger, case):
    options = {"is_conversational": True, "is_trusted": case != "untrusted chat"}
    async with paired(mock_clock, messenger, **options) as chat:
        recordings = add_route(chat)
        chat.owner.send_voice(b"pay", is_forwarded=case == "forward", is_file=case == "audio file")
        await chat.settle()
        (parts,) = chat.node.messages
        assert recordings == [b"pay"]
        assert tracker_of(parts).label == Label.unknown(ATTACHMENT)


@pytest.mark.parametrize("words", ["/new", "/stop", "/status", "yes"])
async def test_transcript_is_no_command_or_approval(paired, mock_clock, messenger, words):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        add_route(chat)
        _, request = await chat.ask()
        chat.owner.send_voice(words.encode(), reply_to=request)
        await chat.settle()
        assert chat.node.answers == []
        assert words in texts(chat)[0]


@pytest.mark.parametrize(
    ("audio", "reason"),
    [
        (b" ", "no speech"),
        (b"[BLANK_AUDIO]\n(wind) ...", "no speech"),
        (b" you", "no speech"),
        (b"x" * 51, "too long"),
        (b"fail", "the server is down"),
    ],
)
async def test_failure_gets_one_reply_and_the_next_message_goes_ahead(
    paired, mock_clock, monkeypatch, messenger, audio, reason
):
    monkeypatch.setattr(voice, "AUDIO_BYTES_MAX", 50)
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        recordings = add_route(chat)
        before = len(chat.owner.received)
        chat.owner.send_voice(audio, size=1)
        chat.owner.send("hello")
        await chat.settle()
        (reply,) = chat.owner.received[before:]
        assert reason in reply["text"]
        assert texts(chat) == [["hello"]]
        assert recordings == ([] if reason == "too long" else [audio])


async def test_six_minutes_at_the_bit_rate_of_telegram_for_android_are_heard(
    paired, mock_clock, messenger
):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        add_route(chat)
        chat.owner.send_voice(b"hello", size=6 * 60 * 163_000 // 8)
        await chat.settle()
        assert texts(chat) == [["hello"]]


@pytest.mark.parametrize(
    ("audio", "notice", "transcripts"),
    [(b"la  la", "Heard", [b"la la"]), (b"[MUSIC]", "no speech", []), (b"fail", "is down", [])],
)
async def test_audio_file_reaches_the_agent_whatever_is_heard(
    paired, mock_clock, messenger, audio, notice, transcripts
):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        recordings = add_route(chat)
        fail_next_task(chat)
        chat.owner.send_voice(audio, is_file=True)
        await chat.settle(30)
        (parts,) = chat.node.messages
        assert len(parts) == 1 + len(transcripts)
        assert set(chat.node.blobs) == {audio, *transcripts}
        assert sum(notice in sent["text"] for sent in chat.owner.received) == 1
        assert recordings == [audio]  # the retry did not pay again


async def test_without_a_route_the_reply_says_how_to_add_one(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        chat.owner.send_voice(b"hello")
        assert "models add openai --transcription" in (await chat.reply())["text"]
        chat.owner.send_voice(b"song", is_file=True)
        await chat.settle()
        assert (len(chat.node.messages), chat.node.blobs) == (1, [b"song"])


async def test_other_channels_never_use_the_route(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=False) as chat:
        recordings = add_route(chat)
        chat.owner.send_voice(b"hello")
        assert "Voice messages" in (await chat.reply())["text"]
        chat.owner.send_voice(b"song", is_file=True)
        await chat.settle()
        assert (recordings, chat.node.blobs) == ([], [b"song"])


async def test_later_message_stays_behind_a_slow_transcription(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        add_route(chat)
        chat.owner.send_voice(b"slow")
        chat.owner.send("sorry, 12")
        await chat.settle(100)
        assert texts(chat) == [["slow", "sorry, 12"]]


async def test_stop_does_not_wait_for_a_transcription(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        add_route(chat)
        chat.owner.send_voice(b"slow")
        await chat.settle()
        chat.owner.send("/stop")
        await chat.settle()
        assert any("Dropped" in sent["text"] for sent in chat.owner.received)
        await chat.settle(100)
        assert chat.node.messages == []


async def test_retry_uses_the_stored_transcript(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        recordings = add_route(chat)
        fail_next_task(chat)
        chat.owner.send_voice(b"hello")
        await chat.settle(30)
        assert (recordings, texts(chat)) == ([b"hello"], [["hello"]])
        assert sum("Heard" in sent["text"] for sent in chat.owner.received) == 1


async def test_quoted_voice_note_is_not_attached(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        recordings = add_route(chat)
        note = chat.owner.send_voice(b"remind me at 11")
        await chat.settle()
        chat.node.finish({"text": "Done."})
        await chat.settle()
        chat.owner.send("sorry, 12", reply_to=note)
        await chat.settle()
        assert (len(recordings), chat.node.blobs) == (1, [])
        assert "sorry, 12" in texts(chat)[-1]
        assert "> (a voice note)" in texts(chat)[-1][0]


@pytest.mark.parametrize("is_forwarded", [False, True])
async def test_quoted_transcript_keeps_its_label(paired, mock_clock, messenger, is_forwarded):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        add_route(chat)
        chat.owner.send_voice(b"remind me at 11", is_forwarded=is_forwarded)
        heard = await chat.reply()
        chat.node.finish({"text": "Done."})
        await chat.settle()
        chat.owner.send("no, 7", reply_to=heard)
        await chat.settle()
        expected = Label.unknown(ATTACHMENT) if is_forwarded else Label.from_outside(SPEECH)
        assert tracker_of(chat.node.messages[1]).label == expected


@pytest.mark.parametrize("is_forwarded", [False, True])
async def test_note_on_an_open_request_repeats_only_the_owners_speech_with_its_label(
    paired, mock_clock, messenger, is_forwarded
):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        add_route(chat)
        chat.owner.send_voice(b"remember my tea", is_forwarded=is_forwarded)
        await chat.settle()
        await chat.ask(task_id=f"{1:032x}")
        chat.owner.send("and my coffee")
        await chat.settle()
        note, _ = parts = chat.node.messages[1]
        assert ("remember my tea" in note["text"]) == ("filename" in note) == (not is_forwarded)
        assert tracker_of(parts).label == (CLEAN if is_forwarded else Label.from_outside(SPEECH))
