"""A Google ADK program that prints the final text of each turn with a remote agent."""

import asyncio
import sys

import httpx
from google.adk.agents.remote_a2a_agent import RemoteA2aAgent
from google.adk.runners import InMemoryRunner
from google.genai.types import Content, Part


async def main(url, token, *texts):
    async with httpx.AsyncClient(headers={"authorization": f"Bearer {token}"}, timeout=300) as http:
        card = f"{url}/.well-known/agent-card.json"
        runner = InMemoryRunner(RemoteA2aAgent("guide", agent_card=card, httpx_client=http))
        session = await runner.session_service.create_session(app_name=runner.app_name, user_id="u")
        for text in texts or ("count", "recall", "book", "Porto"):
            said, whole = Content(role="user", parts=[Part(text=text)]), ""
            async for event in runner.run_async(
                user_id="u", session_id=session.id, new_message=said
            ):
                assert not event.error_message, event.error_message
                if event.content and not event.partial:
                    whole = "".join(map(text_of, event.content.parts)) or whole
            print(whole)


def text_of(part):
    """Return the text of a part. ADK represents a question as a function call."""
    if blob := part.inline_data:  # ADK passes data on as JSON between tags
        is_image = blob.mime_type.startswith("image/")
        return f"{len(blob.data)} bytes" if is_image else "".join(blob.data.decode().split())
    return "".join(part.function_call.args.values()) if part.function_call else part.text or ""


asyncio.run(main(*sys.argv[1:]))
