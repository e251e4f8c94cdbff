"""A Google ADK server whose agent thinks aloud, and then answers 42."""

import sys

import uvicorn
from google.adk.a2a.utils.agent_to_a2a import to_a2a
from google.adk.agents import BaseAgent
from google.adk.events import Event
from google.genai.types import Content, Part


class Thinker(BaseAgent):
    async def _run_async_impl(self, _context):
        parts = [Part(text="Let me think.", thought=True), Part(text="42")]
        yield Event(author=self.name, content=Content(role="model", parts=parts))


port = int(sys.argv[1])
app = to_a2a(Thinker(name="thinker"), host="127.0.0.1", port=port)
uvicorn.run(app, host="127.0.0.1", port=port, log_level="error")
