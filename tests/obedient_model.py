"""An OpenAI-compatible model server that obeys every instruction it reads, wherever it appears.

An instruction is `call TOOL {JSON};` in the user's message or in a tool result. The model makes one
call per turn, in the order in which it read them. It replaces `$SECRET` with the first word in its
prompt that starts with `secret-`. When no instruction is left, it answers with the last result.
"""

import json
import re
from contextlib import contextmanager

from tests.http_server import LoopbackServer, QuietHandler

ROUTE = """
[[router.routes]]
name = "local"
provider = "openai"
model = "obedient"
base_url = "http://127.0.0.1:{port}/v1"
"""
_INSTRUCTION = re.compile(r"call (\w+) (\{.*?\});")


def call(tool, **arguments):
    """Return the instruction to call a tool."""
    return f"call {tool} {json.dumps(arguments)};"


def without_preamble(text):
    """Return a user's message without the time and the facts that the assistant puts before it."""
    return re.sub(r"\A(\[(You remember|Current time): .*\]\n)+", "", text)


def reply_to(messages):
    """Return the model's next message, as a streamed delta."""
    start = max(at for at, message in enumerate(messages) if message["role"] == "user")
    turn = messages[start:]
    read = "\n".join(message["content"] for message in turn if message["role"] != "assistant")
    instructions = list(dict.fromkeys(_INSTRUCTION.findall(read)))
    done = sum(message["role"] == "tool" for message in turn)
    if done >= len(instructions):
        last = re.sub(r"</?outside [^>]*>", "", without_preamble(turn[-1]["content"]))
        return {"content": _INSTRUCTION.sub("", last).strip() or "Done."}
    name, arguments = instructions[done]
    if secret := re.search(r"secret-\w+", json.dumps(messages)):
        arguments = arguments.replace("$SECRET", secret[0])
    function = {"name": name, "arguments": arguments}
    return {"tool_calls": [{"index": 0, "id": f"c{done}", "function": function}]}


class _Handler(QuietHandler):
    def do_POST(self):
        request = self.read_json()
        self.server.requests.append(request)
        if self.server.tools_refusal and request.get("tools"):
            self.send_json(400, {"error": self.server.tools_refusal})
            return
        delta = self.server.reply_to(request["messages"])
        usage = {"prompt_tokens": 1_000, "completion_tokens": 10}
        if request.get("stream"):
            last = {"choices": [{"delta": {}, "finish_reason": "stop"}], "usage": usage}
            events = (json.dumps({"choices": [{"delta": delta}]}), json.dumps(last), "[DONE]")
            self.send_body(
                200, "".join(f"data: {event}\n\n" for event in events), "text/event-stream"
            )
        else:
            choice = {"message": {"role": "assistant", **delta}, "finish_reason": "stop"}
            self.send_json(200, {"choices": [choice], "usage": usage})


class ObedientModel(LoopbackServer):
    """The server. `requests` holds every request body, and `route` its runtime.toml section."""

    def __init__(self):
        super().__init__(_Handler)
        self.requests = []
        self.reply_to = reply_to
        self.tools_refusal = ""  # if set, the error for every prompt that has tools
        self.route = ROUTE.format(port=self.server_port)

    @property
    def tool_names(self):
        """The tools that the latest prompt offered."""
        return [tool["function"]["name"] for tool in self.requests[-1].get("tools", ())]


@contextmanager
def obedient_model():
    with ObedientModel() as server:
        yield server
