"""The `research` tool, which asks a separate agent to search the web."""

import re
from functools import partial
from typing import TYPE_CHECKING

import akshi
from akshi_assistant.tools.base import AGENT_TIMEOUT_MS, NotCalled, Result, Tool
from akshi_schema import object_schema, problem_in
from akshi_values import Json

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

# A research agent answers in plain text, and may run another release. Its answer ends with this
# heading and one `- URL` per line, which `_cited_urls` parses.
SOURCES_HEADING = "\n\nSources:\n"
_DESCRIPTION = (
    "Search the web, only for current information that you cannot know. Any website may see the "
    "question, so leave out private details. Cite the sources."
)


def research_tool(grants: Grants) -> Tool:
    """Return `research`, which sends a question to the task's research agent."""
    schema = object_schema({"question": str}, ["question"])
    call = partial(_research, grants, schema)
    return Tool("research", _DESCRIPTION, schema, call, title=_research_title, starts_first=True)


def _research_title(arguments: Json) -> str:
    return f"researched “{arguments['question']}”"


def _research(grants: Grants, schema: Json, arguments: Json) -> Result:
    """Send the question, and return a function that waits for the answer and records its URLs."""
    if problem := problem_in(arguments, schema, "research"):
        raise NotCalled(problem)
    task_id = akshi.a2a.send(grants.research, " ".join(arguments["question"].split()))

    def result() -> str:
        while (ended := akshi.a2a.wait([task_id], AGENT_TIMEOUT_MS)) is None:
            if not akshi.a2a.is_at_work(task_id):
                akshi.a2a.cancel(task_id)
                return "The research did not start in time."
        if not ended.completed:
            return f"The research failed. Tell the user why: {ended.why}"
        grants.sources.extend(_cited_urls(ended.text))
        return ended.text

    return result


def _cited_urls(answer: str) -> list[str]:
    _, heading, sources = answer.rpartition(SOURCES_HEADING)
    return re.findall(r"^- (\S+)$", sources, re.MULTILINE) if heading else []
