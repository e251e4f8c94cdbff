"""The agent that stands for an A2A server elsewhere: hands each task on, and answers its answer.

Its requests are those of any agent: the node checks them, adds credentials and records them. It
sends a message once. If the node ends meanwhile, it asks the server whether the message arrived.
"""

import base64
import json
from urllib.parse import urlencode, urljoin

import akshi
from server import URL  # the node writes this module

CARD = ".well-known/agent-card.json"
PATHS = {  # of HTTP+JSON; JSON-RPC has one for all
    "SendMessage": "POST /message:send",
    "GetTask": "GET /tasks/{id}",
    "ListTasks": "GET /tasks",
}
RUNNING = {"TASK_STATE_SUBMITTED", "TASK_STATE_WORKING"}
PAUSE_MS, PAUSE_MS_MAX = 100, 10_000
LATER = {"unavailable", "unknown", "rate-limited"}  # a question may be asked again


def answer(task):
    url, binding = interface()

    def ask(method, params):
        return asked(url, binding, method, params)

    message = {"messageId": task.id, "contextId": task.id, "role": "ROLE_USER"}
    order = {
        "message": message | {"parts": [inline(part) for part in task.parts]},
        "configuration": {"returnImmediately": True},
    }
    try:
        found = ask("SendMessage", order)
    except akshi.Fault as fault:
        if fault.code != "unknown":
            raise
        return ended(ask, arrived(ask, task.id, fault), is_whole=False)
    if "message" in found:
        return found["message"]["parts"]
    return ended(ask, found["task"])


def inline(part):
    """Return `part` with the content of its blob: the server cannot fetch that."""
    if not part.get("url", "").startswith("akshi-blob:"):
        return part
    rest = {key: value for key, value in part.items() if key != "url"}
    return rest | {"raw": base64.b64encode(akshi.files.read(part)).decode()}


def interface():
    """Return the URL and the binding at which the server speaks A2A 1.0."""
    card = read(akshi.http.fetch(f"{URL}/{CARD}"))
    for one in card.get("supportedInterfaces", ()):
        is_known = one.get("protocolBinding") in ("JSONRPC", "HTTP+JSON")
        if is_known and one.get("protocolVersion", "").startswith("1."):
            return urljoin(f"{URL}/", one["url"]), one["protocolBinding"]
    raise akshi.GiveUp(f"{URL} does not speak A2A 1.0 with JSON-RPC or HTTP+JSON")


def arrived(ask, context, fault):
    """Return the task, without artifacts, that the server made of a message with a lost answer."""
    try:
        tasks = ask("ListTasks", {"contextId": context})["tasks"]
    except (akshi.Fault, akshi.GiveUp):
        tasks = []
    if not tasks:
        raise akshi.GiveUp(f"{URL} may have got this task, or not: {fault.why}")
    return tasks[0]


def ended(ask, found, *, is_whole=True):
    """Wait until the task has ended, and return the parts of its artifacts."""
    pause_ms = PAUSE_MS
    while found["status"]["state"] in RUNNING or not is_whole:
        akshi.task.wait(pause_ms)
        pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)
        try:
            found, is_whole = ask("GetTask", {"id": found["id"]}), True
        except akshi.Fault as fault:
            if fault.code not in LATER:
                raise
            is_whole = False
    status = found["status"]
    parts = [part for artifact in found.get("artifacts", ()) for part in artifact["parts"]]
    said = status.get("message", {}).get("parts", [])
    if status["state"] == "TASK_STATE_COMPLETED":
        return parts or said or ""
    words = " ".join(part["text"] for part in said if "text" in part)
    state = status["state"].removeprefix("TASK_STATE_").lower().replace("_", " ")
    raise akshi.GiveUp(f"{URL}: {state}{': ' if words else ''}{words}")


def asked(url, binding, method, params):
    """Return the result of one operation."""
    headers = {"A2A-Version": "1.0", "Content-Type": "application/json"}
    if binding == "JSONRPC":
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        reply = akshi.http.fetch(url, method="POST", headers=headers, body=json.dumps(body))
        return read(reply)["result"]
    verb, _, path = PATHS[method].partition(" ")
    url = url.rstrip("/") + path.format(**params)
    if verb == "POST":
        return read(akshi.http.fetch(url, method=verb, headers=headers, body=json.dumps(params)))
    left = {key: value for key, value in params.items() if f"{{{key}}}" not in path}
    return read(akshi.http.fetch(f"{url}?{urlencode(left)}" if left else url, headers=headers))


def read(reply):
    """Return the JSON object of an answer, unless it is an error."""
    try:
        found = reply.json()
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise akshi.GiveUp(f"{URL} answers with status {reply.status} and no JSON object")
    error = found.get("error")
    if error is not None or reply.status != 200:
        words = error.get("message", "") if isinstance(error, dict) else ""
        raise akshi.GiveUp(f"{URL} refuses (status {reply.status}): {words}")
    return found
