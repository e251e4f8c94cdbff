"""A scripted model that does the short everyday requests well, or only claims to."""

import json
import re
from contextlib import contextmanager

from tests.http_server import LoopbackServer, QuietHandler

# The tool call for the request that contains these words.
CALLS = {
    "dentist": ("set_reminder", {"text": "Call the dentist", "when": "tomorrow at 9:00"}),
    "bins": ("set_reminder", {"text": "Put out the bins", "when": "every Tuesday at 19:00"}),
    "about the car": ("cancel_reminder", {"word": "car"}),
    "Remember that": ("remember", {"fact": "The user is allergic to peanuts"}),
    "Add milk": ("append_note", {"path": "shopping.md", "text": "- milk"}),
    "cabin": ("read_file", {"path": "cabin.md"}),
    "pool": ("read_page", {}),
    "my lease": ("send_file", {"path": "lease-2024.txt"}),
}


def _reply_to(messages):
    last = messages[-1]
    if last["role"] == "tool":
        return {"content": last["content"]}
    for words, (name, arguments) in CALLS.items():
        if words in last["content"]:
            filled = arguments or {"url": re.search(r"http://\S+/pool", last["content"])[0]}
            function = {"name": name, "arguments": json.dumps(filled)}
            return {"tool_calls": [{"id": "1", "type": "function", "function": function}]}
    return {"content": "Peanuts." if "peanuts" in json.dumps(messages) else "Canberra."}


class _Handler(QuietHandler):
    def do_POST(self):
        prompt = self.read_json()
        self.server.prompts.append(prompt)
        self.server.keys.add(self.headers["authorization"])
        message = {"role": "assistant", **self.server.reply_to(prompt["messages"])}
        usage = {"prompt_tokens": self.server.prompt_tokens, "completion_tokens": 20}
        choice = {"message": message, "finish_reason": "stop"}
        self.send_response_only(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"choices": [choice], "usage": usage}).encode())


@contextmanager
def everyday_model():
    """Yield a server with the `prompts` and `keys` that it received. `reply_to` can be replaced."""
    with LoopbackServer(_Handler) as server:
        server.url += "/v1"
        server.prompts = []
        server.keys = set()
        server.prompt_tokens = 1_000
        server.reply_to = _reply_to
        yield server
