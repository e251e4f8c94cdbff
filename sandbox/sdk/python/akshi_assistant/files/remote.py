"""Ask a documents agent to find or attach files. See docs/spec/assistant.md.

The model sees such a file as `ADDRESS:PATH`.
"""

from typing import NamedTuple

import akshi
from akshi_attachments import marked
from akshi_values import Fault, Json, Task

WAIT_MS = 300_000  # the node ends the wait after seconds if the other device is offline
# An agent that does not understand the request's metadata reads this text as a question.
_FALLBACK_TEXTS = {"find": "Find files about: ", "send": "Send me this file: "}
_PROBLEM_CHARS_MAX = 500  # the other agent controls this text
_REFUSED = (
    "gives only excerpts, through ask_agent. For whole files, its device must have this one in its"
    " device group without restrictions."
)


class Answer(NamedTuple):
    """The result of a request.

    Attributes:
        found: An excerpt, which may be empty, for each matching file by its `ADDRESS:PATH`.
        notes: Sentences that tell the model why the result may be incomplete.
        file: The file part that the agent attached, if any.
    """

    found: dict[str, str]
    notes: list[str]
    file: Json | None = None


def split(typed: str, agents: list[str]) -> tuple[str, str]:
    """Split `ADDRESS:PATH` into its parts. The address is "" unless it is one of `agents`."""
    path = typed.strip().lstrip("/")
    for address in agents:
        if path.startswith((f"{address}:", f"{address}/")):
            return address, path[len(address) + 1 :]
    return "", typed.strip()


class Request:
    """A request to a documents agent. The constructor sends it, and `answer` waits for it.

    `action` is "find" if `text` is a query, or "send" if it is the name of a file. If the node
    refuses to send the request, `answer` reports that. The constructor raises `Fault` only if the
    task was canceled.
    """

    def __init__(self, address: str, action: str, text: str) -> None:
        self._address = address
        self._sent: str | Fault  # the ID of the task, or why the node refused to send it
        part = {"text": _FALLBACK_TEXTS[action] + text, "metadata": {"documents": {action: text}}}
        try:
            self._sent = akshi.a2a.send(address, [part], continues=True)
        except Fault as fault:
            if fault.code == "cancelled":
                raise
            self._sent = fault

    def answer(self) -> Answer:
        """Wait for the agent. If it cannot help, the answer has only a note that says why."""
        address = self._address
        if isinstance(self._sent, Fault):
            return Answer({}, [f"{address} was not asked:\n{marked('files', str(self._sent))}"])
        ended = akshi.a2a.wait([self._sent], WAIT_MS)
        if ended is None or ended.question is not None:
            akshi.a2a.cancel(self._sent)
            note = f"{address} is offline or busy, so its files are not available now."
            return Answer({}, [note])
        if not ended.completed:
            return Answer({}, [f"{address} failed:\n{marked('files', ended.why)}"])
        match ended.parts:
            case [{"data": {"documents": {"files": dict(files), "problem": str(problem)}}}, *_]:
                found = {f"{address}:{path}": str(text) for path, text in files.items()}
                quoted = marked("files", problem[:_PROBLEM_CHARS_MAX])
                notes = [f"{address} reports:\n{quoted}"] if problem else []
                attached = Task("", "", ended.parts).files  # selects the parts that are files
                return Answer(found, notes, attached[0] if attached else None)
        # The agent answered in prose, as it does for any sender that may not get whole files.
        return Answer({}, [f"{address} {_REFUSED}"])
