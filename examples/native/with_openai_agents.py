"""An ordinary program with openai-agents, which prints its answer while the model writes it."""

import asyncio
import sys

import requests
from agents import Agent, Runner, function_tool


@function_tool
def fetch(url: str) -> str:
    """Return the text of a web page."""
    return requests.get(url, timeout=300).text


async def main() -> None:
    agent = Agent(name="clerk", instructions="You look up prices.", tools=[fetch])
    async for event in Runner.run_streamed(agent, sys.stdin.read()).stream_events():
        if event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
            print(event.data.delta, end="")


asyncio.run(main())
