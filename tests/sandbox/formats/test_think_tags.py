"""A leading `<think>` block is removed, however the reply is split into chunks."""

import random
import re

from sandbox.formats.think_tags import ThinkFilter, without_thinking

TOKENS = ("<think>", "</think>", "<thi", "nk>", "</", "\n", " ", "answer")


def test_streamed_and_whole_replies_match_a_reference():
    rng = random.Random(1)
    for _ in range(2_000):
        reply = "".join(rng.choices(TOKENS, k=rng.randrange(8)))
        expected = re.sub(r"(?s)\A\s*<think>.*?(?:</think>\s*|\Z)", "", reply)
        size = rng.randint(1, 9)
        stream = ThinkFilter()
        shown = "".join(stream.feed(reply[at : at + size]) for at in range(0, len(reply), size))
        assert shown + stream.finish() == without_thinking(reply) == expected
