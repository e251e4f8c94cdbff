"""What an assistant's tools do with offers, against a mock host."""

import json

import pytest

from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]
HELD = "Nothing was done yet"


class Assistant:
    """Runs a model's calls in a task whose label makes each of them need approval.

    `asked` lists the texts that needed approval, and `passed` those that used an offer.
    """

    def __init__(self, guest, *offers):
        from akshi_assistant.calls import ToolRunner
        from akshi_assistant.node import Reporter
        from akshi_assistant.tools.grants import Grants

        self.unused = list(offers)
        self.asked, self.passed = [], []
        ended = {"id": "1", "status": {"state": "TASK_STATE_COMPLETED"}, "artifacts": []}
        guest[1].host(
            {
                "http-fetch.fetch": self._fetch,
                "a2a.send": self._send,
                "a2a.wait": lambda *_: json.dumps(ended),
                "task.log": lambda *_: "",
            }
        )
        granted = {"has_web": True, "has_memory": True, "has_offers": True}
        grants = Grants(research="self/research", **granted)
        self._runner = ToolRunner(
            grants.tools(),
            ask_user=None,
            overlaps=True,
            reporter=Reporter(has_steps=False),
            record=None,
        )

    def step(self, *calls, is_last=False):
        """Return the results of one reply's calls, each given as its arguments."""
        from akshi_values import Reply, ToolCall

        names = {"question": "research", "fact": "remember", "url": "read_page"}
        made = [ToolCall(str(at), names[next(iter(it))], it) for at, it in enumerate(calls)]
        reply = Reply("", "local", "stop", 1, 1, None, made)
        return [message["content"] for message in self._runner.run(reply, is_last=is_last)[1:]]

    def _make(self, call):
        (self.passed if call in self.unused else self.asked).append(call)
        self.unused = [offer for offer in self.unused if offer != call]

    def _send(self, _target, parts):
        self._make(question(json.loads(parts)[0]["text"]))
        return "1"

    def _fetch(self, text):
        request = json.loads(text)
        path = request["url"].rpartition("/")[2]
        if path.startswith("remember"):
            self._make(fact(request["body"], private=path != "remember"))
        body = json.dumps({"would-ask": True, "offers": self.unused}.get(path))
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": body})


def question(text):
    return {"question": text}


def fact(text, *, private=False):
    return {"fact": text, "private": private}


on_each_tool = pytest.mark.parametrize("call", [question, fact])


@on_each_tool
def test_offers_are_shown_for_each_call_of_one_reply_and_then_never_again(guest, call):
    assistant = Assistant(guest, call("clean"))
    assert all(HELD in result for result in assistant.step(call("one"), call("two")))
    assistant.step(call("one"))
    assert (assistant.asked, assistant.passed) == ([call("one")], [])


@on_each_tool
def test_offer_that_an_earlier_call_of_the_reply_makes_is_not_shown(guest, call):
    assistant = Assistant(guest, call("clean"))
    assistant.step(call("clean"), call("own"))
    assert (assistant.asked, assistant.passed) == ([call("own")], [call("clean")])


@on_each_tool
def test_shown_offer_that_a_later_call_of_the_reply_made_is_not_made_again(guest, call):
    offers = [call("first"), call("second")]
    assistant = Assistant(guest, *offers)
    assert HELD in assistant.step(call("own"), call("second"))[0]
    assistant.step(*offers)
    assert (assistant.asked, assistant.passed) == ([], offers[::-1])


@pytest.mark.parametrize("offered", ["Has asthma", "Is asthmatic"])
def test_private_fact_is_not_replaced_by_an_ordinary_offer(guest, offered):
    assistant = Assistant(guest, fact(offered))
    assistant.step(fact("Has asthma", private=True))
    assert assistant.asked == [fact("Has asthma", private=True)]


def test_private_fact_that_equals_its_offer_passes_at_once(guest):
    private = fact("Has asthma", private=True)
    assistant = Assistant(guest, private)
    assert (assistant.step(private), assistant.passed) == (["Remembered privately."], [private])


def test_call_is_not_held_if_the_model_cannot_make_another(guest):
    assistant = Assistant(guest, fact("clean"))
    assistant.step(fact("own"), is_last=True)
    assert assistant.asked == [fact("own")]


def test_url_that_cannot_be_encoded_fails_only_its_call(guest):
    (result,) = Assistant(guest).step({"url": "https://a.example/\ud83d"})
    assert "failed" in result
