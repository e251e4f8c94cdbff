"""A node that serves mock models to API clients."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from tests.promises import world
from tests.promises.world import Node

if TYPE_CHECKING:
    from openai import OpenAI

USAGE = {"prompt_tokens": 1_000, "completion_tokens": 500}


@dataclass
class Provider:
    """A scripted provider that also echoes its API key in responses."""

    url: str = ""
    asked: list[Any] = field(default_factory=list)
    gone: threading.Event = field(default_factory=threading.Event)
    goes_on: threading.Event = field(default_factory=threading.Event)

    def events(self, body: Any, key: str) -> Iterator[Any]:
        said = body["messages"][-1]["content"]
        if body.get("tools") and body["messages"][-1]["role"] == "user":
            function = {
                "name": body["tools"][0]["function"]["name"],
                "arguments": '{"city": "Ulm"}',
            }
            yield {"choices": [{"delta": {"tool_calls": [{"id": "c1", "function": function}]}}]}
        elif said == "slowly":
            yield {"choices": [{"delta": {"content": "early " * 500}}]}
            assert self.goes_on.wait(world.WAIT_S)
            yield {"choices": [{"delta": {"content": f"late {key}"}}]}
        elif body.get("response_format"):
            yield {"choices": [{"delta": {"content": '{"city": "Ulm", "is_rainy": true}'}}]}
        else:
            yield {"choices": [{"delta": {"content": f"{said}? "}}]}
            yield {"choices": [{"delta": {"content": f"My key is {key}."}}]}
        yield {"choices": [{"delta": {}, "finish_reason": "stop"}], "usage": USAGE}


@dataclass(frozen=True, slots=True)
class Served:
    node: Node
    provider: Provider
    ending: ExitStack  # closes the clients

    def client(self, name: str, *allow: str, spend: str = "") -> OpenAI:
        """Return the official client, with a token for these models."""
        from openai import OpenAI  # takes seconds, so it is not imported during collection

        rights = [word for right in allow for word in ("--allow", right)]
        amount = ["--budget", spend] if spend else []
        (made,) = self.node.must("client", "add", name, *rights, *amount, "--json").objects
        url = made["mcp_url"].removesuffix("mcp") + "v1"
        client = OpenAI(api_key=made["token"], base_url=url, timeout=120)
        return self.ending.enter_context(client)

    def audit(self, name: str) -> list[tuple[str, str]]:
        """Return the audit events of a client's prompts, with the codes of refusals."""
        lines = self.node.must("audit", "tail", "--agent", f"client.{name}", "--json").objects
        return [(line["event"], line["code"]) for line in lines if line["function"]]

    def paid(self, name: str) -> list[str]:
        """Return what a client paid for each prompt."""
        paid = self.node.must("spend", "payments", "--json").objects
        return [payment["amount"] for payment in paid if payment["agent"] == f"client.{name}"]


def route(name: str, url: str, more: str = "") -> str:
    return f"""
[[router.routes]]
name = "{name}"
provider = "openai"
base_url = "{url}"
model = "model-7b"
api_key = "${{MODEL_KEY}}"
{more}"""
