"""A long synthesized voice note is transcribed by whisper.cpp, and its end sets a reminder.

`make test-whisper` installs the server, the model, espeak-ng and opusenc.
"""

import os
import re
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from akshi_mesh.features.schedule import operations as schedules
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import add_channel
from tests.obedient_model import call, obedient_model, reply_to
from tests.promises import world
from tests.testnet.pair import reserved_port, wait_until

pytestmark = pytest.mark.slow("whisper")
INSTALLED = Path(__file__).parents[2] / ".venv-whisper"
START_S = 60
HEARING_S = 600  # conda-forge's build lacks AVX2
SMALL_TALK = (  # about 32 seconds
    "Hello, I am walking home from the office, and the weather is very nice today. "
    "The meeting took much longer than we had planned, because the new manager had many questions. "
    "After lunch we looked at the budget for next year, and nobody was happy with it. "
    "The train was late again, so I bought a newspaper and a cup of coffee at the station. "
    "Now I can see our house at the end of the street, and the lights are on."
)


@contextmanager
def whisper_server(directory):
    """Run the server as the guide does, on one thread, and yield its URL."""
    with reserved_port() as reserved:
        port = reserved.getsockname()[1]
    command = ["whisper-server", "--model", INSTALLED / "ggml-tiny.bin", "--port", str(port)]
    command += ["--convert", "--language", "auto", "--split-on-word", "--threads", "1"]
    environment = os.environ | {"PATH": f"{INSTALLED}/bin:{os.environ['PATH']}"}
    with subprocess.Popen(
        command, env=environment, cwd=directory, stdin=subprocess.DEVNULL
    ) as server:

        def is_listening():
            assert server.poll() is None, "the Whisper server has exited"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_until(is_listening, START_S, "Whisper server")
            yield f"http://127.0.0.1:{port}/inference"
        finally:
            server.kill()


def voice_note(sentence):
    """Return `sentence` as Telegram's apps record it: mono Opus in Ogg, at 32 kbit/s."""
    speech = subprocess.check_output(
        ["espeak-ng", "-v", "en-us", "-s", "130", "--stdout", sentence]
    )
    encoder = ["opusenc", "--quiet", "--ignorelength", "--bitrate", "32", "-", "-"]
    return subprocess.check_output(encoder, input=speech)


def remind_as_heard(messages):
    """Act as a model that takes the reminder's time and text from the user's words."""
    at = max(at for at, message in enumerate(messages) if message["role"] == "user")
    heard = re.search(r"(?i)remind me at (?:5|five) to ([\w ]+)", messages[at]["content"])
    if heard is None:
        return {"content": "I did not understand."}
    instruction = call("set_reminder", text=heard[1], when="tomorrow 17:00")
    return reply_to([{"role": "user", "content": instruction}, *messages[at + 1 :]])


@pytest.mark.timeout(3 * HEARING_S)
def test_end_of_a_long_note_sets_a_reminder_and_silence_does_not(monkeypatch):
    monkeypatch.setattr("tests.akshi_mesh.assistant.channels.fake_telegram.WAIT_S", HEARING_S)
    with (
        world.directory() as directory,
        whisper_server(directory) as url,
        obedient_model() as model,
        fake_telegram() as api,
    ):
        model.reply_to = remind_as_heard
        node = world.node(directory, "home", model.route)
        node.must("agents", "add", "assistant")
        added = node.must("models", "add", url, "--transcription", "--no-key")
        assert "heard the end" in added.out
        with world.running(node):
            phone = TelegramPhone(api)
            add_channel(node, phone, TOKEN, "telegram", "--api-url", api.url)
            phone.send_voice(voice_note(f"{SMALL_TALK} Remind me at five to call my mother."))
            assert "call my mother" in phone.see("Heard:")["text"]
            phone.see("💬")
            (reminder,) = node.process.client.call(schedules.list_)
            assert reminder.text == "call my mother"
            prompts = len(model.requests)
            phone.send_voice(voice_note(". . ."))
            phone.see("no speech")
            assert len(model.requests) == prompts
        assert api.violations == []
