"""A scripted model with a 32,768-token context, behind the llama.cpp, Ollama and Anthropic APIs.

A token is four bytes. The model keeps printing long output until the agent has summarized the
conversation twice.
"""

import json
import re
from contextlib import contextmanager
from dataclasses import dataclass, field

from tests.coding_job import call_of, shell
from tests.http_server import LoopbackServer, QuietHandler

IMAGE_TOKENS = 800
NAME = "claude-scripted"  # so that Anthropic's requests are written as for the real one
DONE = "The long job is done."
_IMAGE = re.compile(r"(?:iVBORw0KGgo|/9j/)[A-Za-z0-9+/=]+")
_SUM_UP = re.compile(r"(?i)summar|state_snapshot")


@dataclass
class LongJob:
    """The requests that the model received. `too_long` has the sizes of the rejected prompts."""

    context: int = 32_768
    sees: bool = True
    steps_max: int = 30
    summaries_wanted: int = 2
    steps: int = 0
    summaries: int = 0
    images: int = 0
    has_found: bool = False
    too_long: list = field(default_factory=list)
    requests: list = field(default_factory=list)

    def next(self, request):
        """Return a string, or the name and arguments of a tool call."""
        offered = [tool.get("function", tool) for tool in request.get("tools") or ()]
        tools = {
            tool["name"]: tool.get("parameters") or tool.get("input_schema") for tool in offered
        }
        messages = json.dumps(request["messages"])
        self.images += len(_IMAGE.findall(messages))
        self.has_found |= "return a - b" in messages
        if not tools or "<state_snapshot>" in json.dumps(request["messages"][-1]).split("Go on")[0]:
            if not _SUM_UP.search(messages):
                return "ready"
            self.summaries += 1
            return f"Go on. <state_snapshot>{self.steps} steps are done.</state_snapshot>"
        if self.summaries >= self.summaries_wanted or self.steps == self.steps_max:
            return DONE
        self.steps += 1
        if self.steps > 1:
            return shell(tools, f"seq -f 'line %g of step {self.steps} of the long job' 270")
        if tools.keys() & {"grep", "grep_search"}:
            return call_of(tools, ("grep", "grep_search"), pattern="return a")
        return shell(tools, "rg 'return a' .")


def llama_cpp(said, tokens, id):
    delta, end = {"content": said}, "stop"
    if not isinstance(said, str):
        function = {"name": said[0], "arguments": json.dumps(said[1])}
        call = {"index": 0, "id": id, "type": "function", "function": function}
        delta, end = {"tool_calls": [call]}, "tool_calls"
    usage = {"prompt_tokens": tokens, "completion_tokens": 30, "total_tokens": tokens + 30}
    for parts in ([{"delta": {"role": "assistant", **delta}}], [{"finish_reason": end}], []):
        choices = [{"index": 0, "delta": {}, **part} for part in parts]
        chunk = {"id": id, "model": NAME, "choices": choices}
        yield f"data: {json.dumps(chunk if choices else chunk | {'usage': usage})}\n\n"
    yield "data: [DONE]\n\n"


def ollama(said, tokens, _id):
    message = {"content": said}
    if not isinstance(said, str):
        call = {"function": {"name": said[0], "arguments": said[1]}}
        message = {"content": "", "tool_calls": [call]}
    counts = {"prompt_eval_count": tokens, "eval_count": 30}
    yield json.dumps({"message": message, "done": True, "done_reason": "stop", **counts}) + "\n"


def anthropic(said, tokens, id):
    block, delta = {"type": "text", "text": ""}, {"type": "text_delta", "text": said}
    if not isinstance(said, str):
        block = {"type": "tool_use", "id": id, "name": said[0], "input": {}}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(said[1])}
    usage = {"input_tokens": tokens, "output_tokens": 30}
    message = {"id": id, "type": "message", "role": "assistant", "model": NAME, "content": []}
    end = {"stop_reason": "end_turn" if isinstance(said, str) else "tool_use"}
    for kind, event in {
        "message_start": {"message": message | {"usage": usage}},
        "content_block_start": {"index": 0, "content_block": block},
        "content_block_delta": {"index": 0, "delta": delta},
        "content_block_stop": {"index": 0},
        "message_delta": {"delta": end, "usage": usage},
        "message_stop": {},
    }.items():
        yield f"event: {kind}\ndata: {json.dumps({'type': kind, **event})}\n\n"


WRITERS = {"/v1/chat/completions": llama_cpp, "/api/chat": ollama, "/v1/messages": anthropic}


def description(kind, path, job):
    """Return the model metadata that a server of `kind` serves at `path`."""
    context, sees = job.context, job.sees
    entry = {"id": NAME, "max_input_tokens": context, "max_tokens": 8_192}
    entry["capabilities"] = {"image_input": {"supported": sees}}
    props = {"default_generation_settings": {"n_ctx": context}, "modalities": {"vision": sees}}
    return {
        ("llama.cpp", "/v1/models"): {"data": [{"id": NAME, "owned_by": "llamacpp"}]},
        ("llama.cpp", "/props"): props,
        ("ollama", "/api/show"): {"capabilities": ["completion", "tools", *["vision"] * sees]},
        ("ollama", "/api/ps"): {"models": [{"name": f"{NAME}:latest", "context_length": context}]},
        ("anthropic", "/v1/models"): {"data": [entry]},
    }.get((kind, path))


def refusal(kind, request, tokens, context):
    """Return the error message with which the server rejects `request`, or None."""
    if tokens > context:
        return {
            "llama.cpp": f"request ({tokens} tokens) exceeds the available context size"
            f" ({context} tokens), try increasing it",
            "ollama": "the input length exceeds the context length",
            "anthropic": f"prompt is too long: {tokens} tokens > {context} maximum",
        }[kind]
    if '"type": "tool_use"' in json.dumps(request["messages"]) and not request.get("tools"):
        return "Requests which include `tool_use` or `tool_result` blocks must define `tools`."
    return None


class Handler(QuietHandler):
    def do_GET(self):
        found = description(self.server.kind, self.path.partition("?")[0], self.server.job)
        self.send_json(404 if found is None else 200, found)

    def do_POST(self):
        text = self.read_body().decode()
        if (write := WRITERS.get(self.path.partition("?")[0])) is None:
            return self.do_GET()
        job, request = self.server.job, json.loads(text)
        words, images = _IMAGE.subn("", text)
        tokens = len(words) // 4 + images * IMAGE_TOKENS
        job.requests.append((tokens, request))
        job.too_long += [tokens] * (tokens > job.context)
        if why := refusal(self.server.kind, request, tokens, job.context):
            return self.send_json(400, {"error": {"message": why}})
        events = write(job.next(request), tokens, f"call_{len(job.requests)}")
        return self.send_body(200, "".join(events), "text/event-stream")


@contextmanager
def serving(kind, job):
    """Serve `job` as a server of `kind` does, and yield its URL."""
    with LoopbackServer(Handler) as server:
        server.kind, server.job = kind, job
        yield server.url
