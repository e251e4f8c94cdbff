"""The bursts that people send, played against the built-in assistant and a scripted model."""

import threading
import time
from contextlib import contextmanager

from akshi_mesh.features.task import operations as tasks
from tests.obedient_model import without_preamble
from tests.promises import world
from tests.releases.assistant_home import call, scripted_model

_ROUTE = '[[router.routes]]\nname = "local"\nprovider = "openai"\nmodel = "scripted"\n'


class HeldPrompts(list):
    """A model's prompts. The model does not answer while `is_open` is clear."""

    def __init__(self):
        super().__init__()
        self.is_open = threading.Event()
        self.is_open.set()

    def append(self, messages):
        super().append(messages)
        assert self.is_open.wait(world.WAIT_S)


@contextmanager
def assistant_node(directory):
    """Yield a running node with the built-in assistant, and the prompts of its model."""
    with scripted_model() as model:
        model.prompts = HeldPrompts()
        node = world.node(directory, "home", f'{_ROUTE}base_url = "{model.url}"\n')
        node.must("agents", "add", "assistant", "--labels")
        node.must("memory", "on", "assistant")
        with world.running(node):
            yield node, model.prompts


def start_conversation(phone, prompts):
    phone.send("/new")
    phone.see("Started a new conversation")
    prompts.clear()


def said_in(prompt):
    return [without_preamble(message["content"]) for message in prompt if message["role"] == "user"]


def stored_requests(node):
    """Return the owner's messages in the latest conversation."""
    client = node.process.client
    latest, *_ = client.call(tasks.conversations)
    turns = client.call(tasks.turns, latest["target"], latest["context_id"])
    return [turn["text"] for turn in turns if turn["kind"] == "task"]


def correct_a_reminder(node, phone, prompts):
    start_conversation(phone, prompts)
    request = (
        call("set_reminder", text="Pick up the parcel", when="in 11 days") + "\nsay Set for 11."
    )
    correction = "sorry, 12\nsay Moved to 12."
    prompts.is_open.clear()
    phone.send(request)
    world.wait_until(lambda: prompts, "the first prompt")
    phone.send(correction)
    phone.send("/help")  # its reply shows that the correction has arrived
    phone.see("/new: start")
    time.sleep(1)  # longer than a burst
    assert len(prompts) == 1
    prompts.is_open.set()
    phone.see("Set for 11.")
    phone.see("Moved to 12.")
    assert said_in(prompts[-1]) == stored_requests(node) == [request, correction]
    assert any("Pick up the parcel" in str(message.get("tool_calls")) for message in prompts[-1])


def comment_on_a_forward(phone, prompts):
    start_conversation(phone, prompts)
    with phone.at_once():
        phone.send("translate this\nsay Good morning.")
        phone.forward("Guten Morgen")
    phone.see("Good morning.")
    ((request,),) = map(said_in, prompts)
    outside, _, typed = request.partition("</outside")
    assert "Guten Morgen" in outside
    assert "translate this\nsay Good morning.\n\n(attached: a file forwarded.txt" in typed
