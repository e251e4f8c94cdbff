"""Bursts of messages reach the built-in assistant whole and in order, on a real node."""

from functools import partial

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels import bursts
from tests.akshi_mesh.assistant.channels.bursts import said_in, start_conversation
from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import CLERK, CONFIG, pair
from tests.promises import world
from tests.releases.assistant_home import call

pytestmark = pytest.mark.slow("extended")


@pytest.fixture(scope="module")
def home():
    with (
        world.directory() as directory,
        fake_telegram() as server,
        bursts.assistant_node(directory) as (node, prompts),
    ):
        phone = TelegramPhone(server)
        pair(node, phone, agent="assistant", is_conversational=True)
        yield node, phone, prompts
        assert server.violations == []


def test_correction_waits_for_the_turn_that_it_corrects_and_sees_it(home):
    bursts.correct_a_reminder(*home)


def test_comment_and_its_forward_share_a_prompt(home):
    _, phone, prompts = home
    bursts.comment_on_a_forward(phone, prompts)


def test_paste_that_the_app_cut_up_is_one_request_also_in_later_prompts(home):
    _, phone, prompts = home
    start_conversation(phone, prompts)
    pieces = ["a" * 4_096, "b" * 4_096, "say Read it all."]
    with phone.at_once():
        for piece in pieces:
            phone.send(piece)
    phone.see("Read it all.")
    phone.send("say Thanks.")
    phone.see("Thanks.")
    paste = "\n\n".join(pieces)
    assert list(map(said_in, prompts)) == [[paste], [paste, "say Thanks."]]


def test_backlog_is_answered_in_order_and_split_only_at_a_long_pause(home):
    node, phone, prompts = home
    start_conversation(phone, prompts)
    node.process.stop()
    ages_s = {"one": 3_000, "two": 2_990, "say Three.": 2_900, "four": 30, "say Five.": 0}
    for text, age_s in ages_s.items():
        phone.send(text, age_s=age_s)
    node.start()
    phone.see("Three.")
    phone.see("Five.")
    first, second = "one\n\ntwo\n\nsay Three.", "four\n\nsay Five."
    assert list(map(said_in, prompts)) == [[first], [first, second]]
    assert bursts.stored_requests(node) == ["one\ntwo\nsay Three.", "four\nsay Five."]


def test_message_passes_a_task_that_waits_for_approval_and_sees_its_request(home):
    node, phone, prompts = home
    start_conversation(phone, prompts)
    phone.send(call("watch", task="Watch the price", how_often="every 30d"))
    request = phone.see("Approval needed")
    phone.send("yes")
    phone.see("That decided nothing")
    phone.see("Done.")
    note, _, text = said_in(prompts[-1])[-1].partition("\n\n")
    assert ("Waiting for approval" in note, "Watch the price" in note, text) == (True, True, "yes")
    assert [info["votes"] for info in node.process.client.call(approvals.list_)] == [[]]
    phone.approve(request)
    phone.see("Done.")


def test_reminder_from_an_old_conversation_joins_the_next_message_with_its_own_label(home):
    node, phone, prompts = home
    start_conversation(phone, prompts)
    remind = ("schedule", "add", "assistant", "Pack the bag", "--at", "in 0.1s", "--remind")
    node.must(*remind, "--conversation", "old")
    phone.see("Reminder: Pack the bag")
    phone.send(call("remember", fact="The bag is blue") + "\nsay Noted.")
    phone.see("Noted.")  # the label of an attachment would have required approval
    (said,) = said_in(prompts[-1])
    assert "> Reminder: Pack the bag" in said


def test_terminal_sends_a_quick_second_line_after_the_first_is_answered(home):
    node, _, prompts = home
    prompts.clear()
    assert node.type("chat", "self/assistant", stdin=b"say One.\nsay Two.\n").code == 0
    assert list(map(said_in, prompts)) == [["say One."], ["say One.", "say Two."]]


def test_messages_pass_a_task_whose_device_goes_offline():
    with world.directory() as directory, fake_telegram() as api:
        desktop = world.node(directory, "desktop", CONFIG)
        (desktop.home / "clerk.py").write_text(CLERK)
        server = world.node(directory, "server")
        with world.running(server, desktop):
            line = desktop.must("devices", "add", "server", "--own-name", "desktop").out
            assert server.join(line, "--accept").code == 0
            server.wait_linked(desktop)
            phone = TelegramPhone(api)
            pair(server, phone, agent="desktop/clerk", is_conversational=True)
            phone.send("note tea")
            request = phone.see("Approval needed")
            phone.send("one")
            assert "Waiting for approval" in phone.see("got ")["text"]
            phone.approve(request)
            phone.see("saved")
            address = desktop.address
            desktop.process.stop()
            sent = partial(server.process.client.call, tasks.list_, limit=9)
            for count, text in enumerate(("two", "three"), start=3):
                phone.send(text)
                world.wait_until(lambda count=count: len(sent()) == count, f"a task for {text}")
            desktop.start(listen=address)
            assert phone.see("Still in progress: two")["text"].endswith("three")
