"""Fetch a watched page before prompting, so that an unchanged page costs no model call.

A watcher is a scheduled task that only reports news. Its runs share no memory, so a run with
nothing to report ends its answer with the page's digest, and the node passes that line to the next
run. See "Runs" in docs/spec/schedules.md.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import replace

import akshi
from akshi_assistant.files.pagination import PART_CHARS
from akshi_assistant.tools.base import NotCalled, Tool
from akshi_assistant.tools.pages import NoPage
from akshi_assistant.tools.reminders import WATCHED_PAGE
from akshi_attachments import marked

# The node's scheduler recognizes these two markers; the specification defines them.
_QUIET = "NOTHING_TO_REPORT"
_DIGEST = "Page digest: "
_DIGEST_CHARS = 16


class WatchedPage:
    """The page that a watcher's task refers to, if any. The constructor fetches it.

    Attributes:
        task: The task for the model, with the page's text if it could be read.
        is_unchanged: The model has already found nothing to report on this text.
    """

    def __init__(self, task: akshi.Task, tools: Sequence[Tool]) -> None:
        self.task = task
        self.is_unchanged = False
        self._digest_line: str | None = None
        text = _read_page(task.parts[0].get("text", ""), tools)
        if text is None:
            return
        # Only the first part of a long page was read, so its digest could miss a change.
        if len(text) < PART_CHARS:
            digest = hashlib.sha256(text.encode(errors="replace")).hexdigest()
            self._digest_line = _DIGEST + digest[:_DIGEST_CHARS]
            # The node appends the previous run's digest as the task's last part.
            self.is_unchanged = task.parts[-1].get("text") == self._digest_line
        parts = [part for part in task.parts if not part.get("text", "").startswith(_DIGEST)]
        page = f"\nYou have just read that page:\n{marked('read_page', text)}"
        self.task = replace(task, parts=[*parts, {"text": page}])

    def digest_suffix(self, answer: str = _QUIET) -> str:
        """Return the digest lines to append to `answer` if it has nothing to report, or else ""."""
        last_line = answer.strip().rpartition("\n")[2]
        is_quiet = last_line.strip("*`'\". ") == _QUIET  # models add emphasis and quotes
        return f"\n{self._digest_line}\n{_QUIET}" if self._digest_line and is_quiet else ""


def _read_page(request: str, tools: Sequence[Tool]) -> str | None:
    """Return the text of the page that `request` names, or None to leave it to the model."""
    # A schedule only stores text, so the tool that created the watcher put the URL on a line of it.
    _, _, rest = request.partition(f"\n{WATCHED_PAGE}")
    url, _, _ = rest.partition("\n")
    reader = next((tool for tool in tools if tool.name == "read_page"), None)
    if reader is None or not url.startswith(("http://", "https://")):
        return None
    try:
        text = reader.call({"url": url})
    except akshi.Fault as fault:
        if fault.code in ("cancelled", "approval-denied"):  # the model would only ask again
            raise
        return None
    except NotCalled, ValueError:  # the model gets this error if it calls the tool itself
        return None
    return text if isinstance(text, str) and not isinstance(text, NoPage) else None
