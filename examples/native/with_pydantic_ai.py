"""An ordinary program with pydantic-ai: a question on standard input, the answer on its output."""

import sys

import httpx
from pydantic_ai import Agent

agent = Agent("openai:gpt-5", instructions="You look up prices.")


@agent.tool_plain
def fetch(url: str) -> str:
    """Return the text of a web page."""
    return httpx.get(url, timeout=300).text


print(agent.run_sync(sys.stdin.read()).output)
