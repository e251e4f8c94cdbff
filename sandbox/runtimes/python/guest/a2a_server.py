"""The agent that stands for an A2A server elsewhere: hands each task on, and answers its answer.

Its requests are those of any agent: the node checks them, adds credentials and records them. It
sends a message once. If the node ends meanwhile, it asks the server whether the message arrived.

An answer of HTTP reaches a guest whole. So it reads the server's task again and again, often while
that changes, and passes on what is new.

A batch sends a failed task again. So once the server may have the message, the task only counts as
failed if the server says so. After any other trouble, its outcome is unknown.
"""

import base64
import hashlib
import json
from contextlib import suppress
from itertools import pairwise
from types import SimpleNamespace
from urllib.parse import quote, urlencode, urljoin, urlsplit

import akshi
from server import HIDE_THOUGHTS, URL  # the node writes this module

from sandbox.formats.a2a.answer import (
    AS_UNKNOWN,
    HISTORY_LENGTH,
    answer_of,
    attachments_of,
    drop_thoughts,
    failure_of,
    progress_of,
    question_of,
    written_in,
)
from sandbox.formats.a2a.card import card_urls, endpoint_of, interface_in, is_card
from sandbox.formats.a2a.protocol import (
    COMPLETED,
    INPUT_REQUIRED,
    METHODS,
    REST,
    RPC,
    RUNNING,
    V1_0,
    VERSION_HEADER,
    WRONG_SHAPE,
)

PAUSE_MS, PAUSE_MS_MAX = 100, 10_000
LATER = {"unavailable", "unknown", "rate-limited"}  # a question may be asked again
# An oversized response would be refused again, but it has the same code as a lost connection. A
# fault has no other field, in the agent ABI or in the results stored for replay, so only this word
# in the reason tells them apart.
TOO_LONG = "bytes"
PROXY_ERRORS = {502, 504}
REDIRECTS = {"GET": {301, 302, 303, 307, 308}, "POST": {307, 308}}  # others would drop the body
REDIRECTS_MAX = 3
CHARS_A_PAUSE_MS = 1_000  # the node stores each answer, and 16 MiB of them for one task
SAME_QUESTION_MS = 30_000  # then a status without a time counts as the same question once more
PROGRESS_CHARS_MAX = 2_000
SEARCHED_MESSAGES = 100  # of each task at the server, for one whose answer was lost
ON_CANCEL = "http://cancel.akshi.internal/"  # sandbox/capabilities/on_cancel.py
traffic = SimpleNamespace(chars=0, moved={})  # of all answers; where each URL has led to


class Refused(akshi.GiveUp):
    """The server, or a proxy, has refused a request."""

    def __init__(self, why, status):
        super().__init__(why)
        self.may_pass = status >= 500 or status == 429


class NotCompleted(akshi.GiveUp):
    """The state of the server's task is known, and the message has the outcome for it."""


def answer(task):
    try:
        server = interface()
    except WRONG_SHAPE as wrong:
        raise akshi.GiveUp(f"{URL} sent an invalid agent card ({wrong!r:.200})") from wrong
    try:
        return answer_from(server, task, *opened(server, task))
    except WRONG_SHAPE as wrong:
        why = f"{URL} sent no valid answer of A2A ({wrong!r:.200})"
        raise akshi.GiveUp(AS_UNKNOWN + why) from wrong


def answer_from(server, task, result, is_whole):
    """Return the answer to a task that the server has accepted with `result`."""
    if "task" not in result:
        return akshi.Message(answer_of(result))
    try:
        result = ServerTask(server, task).result(result["task"], is_whole)
    except NotCompleted:
        raise
    except (akshi.Fault, akshi.GiveUp) as trouble:
        raise akshi.GiveUp(f"{AS_UNKNOWN}{trouble}") from trouble
    if "task" in result and result["task"]["status"]["state"] != COMPLETED:
        raise NotCompleted(failure_of(result["task"], server=URL))
    return answer_of(result)


def interface():
    """Return the interface of the server, from the first of the usual addresses with a card."""
    tried = []
    for card_url in card_urls(URL):
        reply = fetch(card_url, "GET", {VERSION_HEADER: V1_0})
        card = object_in(reply)
        if reply.status == 200 and is_card(card):
            break
        tried.append(f"{urlsplit(card_url).path} (status {reply.status})")
    else:
        raise akshi.GiveUp(
            f"{URL} has no agent card at {', '.join(tried)}; give its address as url"
        )
    found = interface_in(card, (RPC, REST))
    if found is None:
        raise akshi.GiveUp(f"{URL} speaks neither A2A 1.0 over HTTP nor A2A 0.3 with JSON-RPC")
    found.url = endpoint_of(found.url, card_url=card_url, configured=URL)
    return found


def context_at_server(task):
    """Return one id for each conversation of each caller, in the form of a UUID.

    The server takes the node for one client, so two callers must not share a context id there.
    """
    digits = hashlib.sha256(json.dumps([task.principal, task.context_id]).encode()).hexdigest()
    return "-".join(digits[start:end] for start, end in pairwise((0, 8, 12, 16, 20, 32)))


def opened(server, task):
    """Send the task; return the server's result, and whether that has its artifacts."""
    about = {"contextId": context_at_server(task)}
    try:
        return sent(server, task, task.id, about), True
    except akshi.Fault as fault:
        if fault.code == "not-allowed" and urlsplit(server.url)[:2] != urlsplit(URL)[:2]:
            why = f"the card of {URL} names another server, {server.url}"
            remedy = "correct the card, or write that address as url if you trust it"
            raise akshi.GiveUp(f"{fault.code}: {why}; {remedy}") from fault
        if fault.code != "unknown":
            raise
        return {"task": arrived(server, task, fault)}, False


def sent(server, message, message_id, about):
    """Send a task or a reply, and return the server's result at once."""
    fields = {"messageId": message_id, "role": "ROLE_USER", **about}
    fields["parts"] = [inline(part) for part in message.parts]
    if message.metadata:
        fields["metadata"] = message.metadata
    if references := getattr(message, "reference_task_ids", None):
        fields["referenceTaskIds"] = list(references)
    order = {"message": fields, "configuration": {"returnImmediately": True}}
    return ask(server, "SendMessage", order)


def inline(part):
    """Return `part` with the content of its blob: the server cannot fetch that."""
    if not part.get("url", "").startswith("akshi-blob:"):
        return part
    rest = {key: value for key, value in part.items() if key != "url"}
    return rest | {"raw": base64.b64encode(akshi.files.read(part)).decode()}


def arrived(server, task, fault):
    """Return the task, without artifacts, that the server made of a message with a lost answer."""
    try:
        wanted = {"contextId": context_at_server(task), "historyLength": SEARCHED_MESSAGES}
        tasks = server.version == V1_0 and ask(server, "ListTasks", wanted).get("tasks")
    except akshi.Fault, akshi.GiveUp:
        tasks = []
    for found in tasks or ():
        ids = [message.get("messageId") for message in found.get("history") or ()]
        if task.id in ids or task.context_id == task.id:  # then no earlier task has the context
            return found
    raise akshi.GiveUp(f"{AS_UNKNOWN}{URL} may have got this task, or not: {fault.why}")


class ServerTask:
    """Follows the server's task, and passes on its progress, its text and its questions."""

    def __init__(self, server, task):
        self.server = server
        self.task = task
        self.progress = ""
        self.written = ""
        self.answered = None  # the status with the last question that got its reply
        self.shown = []  # the attachments at that question
        self.replies = 0
        self.is_cancellable = False

    def result(self, found, is_whole):
        """Return the result that ends the server's task `found`."""
        while True:
            found = self.at_rest(found, is_whole)
            if found["status"]["state"] != INPUT_REQUIRED:
                return {"task": found}
            self.pass_on(found)
            try:
                reply = self.task.ask(question_of(found, self.shown))
            except akshi.Fault as fault:
                raise NotCompleted(str(fault)) from fault
            self.shown = attachments_of(found)
            self.answered, self.progress, self.replies = found["status"], "", self.replies + 1
            about = {"taskId": found["id"], "contextId": found["contextId"]}
            result = sent(self.server, reply, f"{self.task.id}-{self.replies}", about)
            if "task" not in result:
                return result
            found, is_whole = result["task"], True

    def at_rest(self, found, is_whole):
        """Wait until the task has ended or asks, and return it."""
        quiet_ms = 0
        while not is_whole or self.goes_on(found["status"], quiet_ms):
            self.prepare_cancel(found)
            if self.pass_on(found):
                quiet_ms = 0
            pause_ms = max(PAUSE_MS, quiet_ms // 2, traffic.chars // CHARS_A_PAUSE_MS)
            akshi.task.wait(pause_ms := min(pause_ms, PAUSE_MS_MAX))
            quiet_ms += pause_ms
            try:
                wanted = {"id": found["id"], "historyLength": HISTORY_LENGTH}
                found, is_whole = ask(self.server, "GetTask", wanted), True
            except akshi.Fault as fault:
                if fault.code not in LATER or TOO_LONG in fault.why:
                    raise
                is_whole = False
            except Refused as refused:
                if not refused.may_pass:
                    raise
                is_whole = False
        if found["status"]["state"] == INPUT_REQUIRED:
            self.prepare_cancel(found)
        return found

    def goes_on(self, status, quiet_ms):
        """Return whether the server works. After a reply, it may still show its question."""
        if status["state"] != INPUT_REQUIRED or self.answered is None:
            self.answered = None
            return status["state"] in RUNNING
        is_same = status.get("timestamp") == self.answered.get("timestamp")
        is_same &= status.get("message") in (None, self.answered.get("message"))
        return is_same and bool(status.get("timestamp") or quiet_ms < SAME_QUESTION_MS)

    def pass_on(self, found):
        """Show the sender what is new, and return True if something is."""
        is_working = found["status"]["state"] in RUNNING
        progress, text = progress_of(found) if is_working else "", written_in(found)
        is_news = False
        if progress and progress != self.progress:
            self.progress, is_news = progress, True
            with suppress(akshi.Fault):  # it may hold a secret
                akshi.task.progress(progress[:PROGRESS_CHARS_MAX])
        if len(text) > len(self.written) and text.startswith(self.written):
            with suppress(akshi.Fault):
                self.task.write(text[len(self.written) :])
            self.written, is_news = text, True
        return is_news

    def prepare_cancel(self, found):
        """Leave the node the request that cancels the server's task."""
        if not self.is_cancellable:
            self.is_cancellable = True
            url, verb, headers, body = request(self.server, "CancelTask", {"id": found["id"]})
            left = {"url": traffic.moved.get(url, url), "method": verb, "headers": headers}
            with suppress(akshi.Fault):
                akshi.http.fetch(ON_CANCEL, method="PUT", body=json.dumps(left | {"body": body}))


def ask(server, method, params):
    """Return the result of one operation."""
    found = read(fetch(*request(server, method, params)))
    result = server.result(method, found) if server.binding == RPC else found
    if HIDE_THOUGHTS:
        drop_thoughts(result)
    return result


def request(server, method, params):
    """Return the URL, the verb, the headers and the body for one operation."""
    headers = {VERSION_HEADER: server.version, "content-type": "application/json"}
    if server.binding == RPC:
        return server.url, "POST", headers, json.dumps(server.request(method, params))
    verb, _, path = METHODS[method][0].partition(" ")
    url = f"{server.url.rstrip('/')}/{path.format(id=quote(params.get('id', ''), safe=''))}"
    if verb == "POST":
        return url, verb, headers, json.dumps(params)
    left = {key: value for key, value in params.items() if f"{{{key}}}" not in path}
    return f"{url}?{urlencode(left)}" if left else url, verb, headers, None


def fetch(url, verb, headers, body=None):
    """Return the answer to a request; follow redirects that stay at its host."""
    asked, url = url, traffic.moved.get(url, url)
    for _ in range(REDIRECTS_MAX):
        reply = akshi.http.fetch(url, method=verb, headers=headers, body=body)
        traffic.chars += len(reply.body)
        if reply.status not in REDIRECTS[verb] or "location" not in reply.headers:
            break
        here, there = urlsplit(url), urlsplit(urljoin(url, reply.headers["location"]))
        if there.hostname != here.hostname:
            raise akshi.GiveUp(f"{url} redirects to another host, {there.hostname}")
        # Behind a proxy, a server knows neither its scheme nor its port.
        url = traffic.moved[asked] = there._replace(scheme=here.scheme, netloc=here.netloc).geturl()
    return reply


def object_in(reply):
    """Return the JSON object of an answer, or None."""
    try:
        found = reply.json()
    except ValueError:
        return None
    return found if isinstance(found, dict) else None


def read(reply):
    """Return the JSON object of an answer, unless it is an error."""
    found = object_in(reply)
    error = (found or {}).get("error")
    if found is not None and error is None and reply.status == 200:
        return found
    is_from_server = isinstance(error, dict) and reply.status not in PROXY_ERRORS
    if not is_from_server and not 300 <= reply.status < 500:
        # A proxy also answers like this if it has passed the request on, and got no response.
        raise akshi.Fault("unknown", f"{URL} answers with status {reply.status} and no result")
    words = error.get("message", "") if isinstance(error, dict) else "no JSON object"
    raise Refused(f"{URL} refuses (status {reply.status}): {words}", reply.status)
