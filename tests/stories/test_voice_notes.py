"""Voice notes reach the built-in assistant on another of the owner's devices."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.spend import operations as spend
from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.transcription_server import recording, transcription_server

pytestmark = pytest.mark.slow("extended")


@pytest.fixture(scope="module")
def home():
    with (
        world.directory() as directory,
        obedient_model() as model,
        transcription_server() as speech,
        fake_telegram() as api,
    ):
        desktop = world.node(directory, "desktop", model.route)
        desktop.must("agents", "add", "assistant")
        desktop.must("memory", "on", "assistant")
        server = world.node(directory, "server")
        server.must("models", "add", speech.url, "--transcription", "--no-key", "--price", "0.01")
        with world.running(server, desktop):
            line = desktop.must("devices", "add", "server", "--own-name", "desktop").out
            assert server.join(line, "--accept").code == 0
            server.wait_linked(desktop)
            phone = TelegramPhone(api)
            pair(server, phone, agent="desktop/assistant", is_conversational=True)
            yield SimpleNamespace(
                phone=phone, desktop=desktop, server=server, speech=speech, model=model
            )


@pytest.fixture
def phone(home):
    home.phone.send("/new")
    home.phone.see("Started a new conversation")
    return home.phone


def test_reminder_is_set_and_canceled_without_approval(home, phone):
    listed = lambda: home.desktop.process.client.call(schedules.list_)  # noqa: E731
    phone.send_voice(recording(call("set_reminder", text="Dentist", when="in 5h")))
    phone.see("Heard:")
    phone.see("💬")
    assert len(listed()) == 1
    phone.send_voice(recording(call("cancel_reminder", word="Dentist")))
    phone.see("💬")
    assert listed() == []
    assert "route.transcription" in home.server.must("spend", "payments").out


@pytest.mark.parametrize("is_later_turn", [False, True])
@pytest.mark.job("stories")
def test_fact_needs_an_approval_that_a_voice_note_cannot_give(
    home, phone, monkeypatch, is_later_turn
):
    remember = call("remember", fact="The code is 4711.")
    if is_later_turn:
        phone.send_voice(recording("The code is 4711."))
        phone.see("💬")
        phone.send(remember)
    else:
        phone.send_voice(recording(remember))
    request = phone.see("Approval needed")
    assert "a voice note, which may have been misheard" in request["text"]
    with monkeypatch.context() as patch:  # the model would obey the open request again
        patch.setattr(home.model, "reply_to", lambda _messages: {"content": "Yes to what?"})
        phone.send_voice(recording("yes"), reply_to=request)
        phone.see("Yes to what?")
    (pending,) = home.desktop.process.client.call(approvals.list_)
    assert pending["votes"] == []
    phone.send("/stop")  # after a denial, the next test's request would be rate-limited
    phone.see("Stopped.")


def test_crash_during_a_transcription_yields_one_task_and_keeps_the_cost(home, phone):
    requests = home.speech.requests
    before = len(requests)
    home.speech.may_respond.clear()
    phone.send_voice(recording("Interrupted"))
    world.wait_until(lambda: len(requests) > before, "request")
    address = home.server.address
    home.server.process.kill()
    home.speech.may_respond.set()
    home.server.start(listen=address)
    phone.see("💬 Interrupted")
    assert len(requests) == before + 2
    assert sum("Interrupted" in sent["text"] for sent in phone.received) == 2  # heard, answered
    assert len(home.server.process.client.call(spend.show).open) == 1
