"""The chat pages: the list of agents and conversations, and a single conversation.

The conversation page is fully rendered on the server. While an agent works, the page's script reads
the `live` stream, which carries the text so far and closes when anything else changes.
"""

import hashlib
import json
import secrets
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

import trio
from starlette.responses import JSONResponse, Response

from akshi_mesh.api.errors import BadRequest, ControlError, NotFound
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.features.blob import operations as blob_operations
from akshi_mesh.features.chat import operations as chat_operations
from akshi_mesh.features.directory import operations as directory_operations
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import ConversationInfo, TaskInfo, TaskState, Turn
from akshi_mesh.gateways.dashboard.fault_codes import without_codes
from akshi_mesh.gateways.dashboard.messages import diff_in, file_in, number_in, path_of, shown_parts
from akshi_mesh.gateways.dashboard.pages.approvals import in_full, steps_of
from akshi_mesh.gateways.dashboard.pages.tasks import records_of
from akshi_mesh.gateways.dashboard.posts import unread_posts
from akshi_mesh.gateways.dashboard.refusals import Offer, is_explained, offers_of_task
from akshi_mesh.gateways.dashboard.tool_calls import TaskWork, confirmations_of, tools_of
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.gateways.dashboard.wording import reason
from akshi_mesh.http.server import Stream
from akshi_mesh.presentation.delegated import checkout_commands
from akshi_mesh.presentation.diff import Diff, is_patch
from akshi_mesh.presentation.git_turns import is_git_request, shown_turns
from identity.auto_ids import AUTO_MARK
from identity.blobs import BLOB_BYTES_MAX, PIECE_BYTES, blob_at, fits_inline, kind_of

PAGE: Final = 30  # conversations per page
APPROVALS_MAX: Final = 8  # approval requests displayed at a time
LIVE_S: Final = 20.0  # stream duration; the server cancels requests after 30 s
POLL_S: Final = 0.5  # how long to wait for text before checking for other changes
PAUSE_S: Final = 0.05  # minimum delay between stream updates
REST_FACTOR: Final = 4  # sleep for this multiple of the rendering time, to limit CPU use


def _target(view: View) -> str:
    return f"{view.path['node']}/{view.path['agent']}"


async def _conversations(view: View, target: str | None, **page: Any) -> list[dict[str, Any]]:
    found = await view.call(operations.conversations, target, limit=PAGE, of_devices=True, **page)
    return _rows(view, found)


def _rows(view: View, found: Sequence[ConversationInfo]) -> list[dict[str, Any]]:
    names = view.names | {view.node["did"]: "self"}
    rows = []
    for info in found:
        did, _, agent = info["target"].partition("/")
        node = names.get(did, did)
        path = path_of(f"{node}/{agent}", info["context_id"])
        device = names.get(info.get("device", ""), info.get("device", ""))
        rows.append({**info, "node": node, "agent": agent, "path": path, "device": device})
    return rows


async def chats(view: View) -> Response:
    if text := view.query.get("q", "").strip():
        found = _rows(view, await view.call(operations.search, text, limit=PAGE, of_devices=True))
    else:
        found = await _conversations(view, None, before=view.query.get("before", ""))
    return view.page(
        "chats.j2",
        listings=await view.call(directory_operations.agents),
        path_of=path_of,
        conversations=found,
        text=text,
        is_full=len(found) == PAGE,
    )


# --- one conversation -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class OpenTask:
    """An unfinished task, with its streamed text, progress message and pending approvals."""

    info: TaskInfo
    written: str
    progress: str
    approvals: Sequence[ApprovalInfo]

    @classmethod
    async def of(cls, view: View, task_id: str) -> OpenTask:
        info = await view.call(operations.wait, task_id, wait_s=0.0, shown=0)
        watched: Any = await view.call(operations.watch, task_id)
        async with aclosing(watched) as steps:
            progress = "" if info["question"] else (await anext(steps)).event["text"]
        await view.call(approvals_operations.attend, bytes.fromhex(info["id"]))
        asked = await view.call(approvals_operations.list_)
        ours = {span.id for span in await view.call(operations.spans, task_id)} if asked else set()
        about = (
            request
            for request in asked
            if approvals_operations.is_about(request, ours, wait_reason=info["wait_reason"])
            or approvals_operations.is_delegated_by(request, info)
        )
        waiting = [request for request in about if request["answer"] is None]
        return cls(info, info["piece"], progress, waiting[:APPROVALS_MAX])

    @property
    def mark(self) -> str:
        """A hash of the task's displayed state, excluding its streamed text."""
        info = self.info
        asked = [request["id"] for request in self.approvals]
        state = [info["final"], info["question"], info["why"], self.progress, asked]
        return hashlib.blake2b(json.dumps(state).encode(), digest_size=8).hexdigest()


async def conversation(view: View) -> Response:
    target = _target(view)
    name = view.query.get("c", "")
    turns = await view.call(operations.turns, target, name) if name else []
    if view.node.get("unread_posts") and any(turn["kind"] == "post" for turn in turns):
        await view.call(operations.mark_read, target, name)
        unread = await view.call(operations.unread)
        view = replace(view, node={**view.node, "unread_posts": len(unread)})
        view = replace(view, posts=await unread_posts(view))
    earlier = await _conversations(view, target)
    kept = _rows(view, [await view.call(operations.conversation, target, name)] if turns else [])
    turns = shown_turns(turns)
    unended = [turn["task_id"] for turn in turns if turn["state"] and not _state(turn).is_final]
    task = await OpenTask.of(view, unended[-1]) if unended else None
    diff_key, diff = await _last_diff(view, turns)
    offers = await _offers(view, turns[-1]) if turns and not task else []
    of_tasks = [turn for turn in turns if turn["kind"] != "post"]
    tools = await tools_of(view, of_tasks)
    turns, tools = _without_repeated_refusals(view, turns, tools, offers)
    confirmations = await confirmations_of(view, of_tasks)
    for task_id, listed in confirmations.items():  # a hidden tab does not ask for its page
        if number := chat_operations.last_to_report(listed):
            await view.call(chat_operations.mark_shown, target, task_id, number)
    reply_path, reply = view.session.command_reply
    page = partial(
        view.page,
        "chat.j2",
        agent=view.path["agent"],
        where="" if view.path["node"] == "self" else view.path["node"],
        path=path_of(target),
        back=path_of(target, name),
        name=name,
        conversations=earlier,
        kept=kept[0] if kept else None,
        tools=tools,
        confirmations=confirmations,
        undo_command=chat_operations.undo_command,
        reply=reply if reply_path == path_of(target, name) else "",
        task=task,
        asked=_last_asked(turns),
        diff_key=diff_key,
        diff=diff,
        checkouts=_checkouts(view, turns, diff_key),
        steps_to_approve=steps_of(
            [await in_full(view, info) for info in task.approvals] if task else []
        ),
        offers=offers,
        file_bytes_max=BLOB_BYTES_MAX,
    )
    return await trio.to_thread.run_sync(lambda: page(messages=_messages(turns, target, name)))


async def _offers(view: View, last: Turn) -> list[Offer]:
    """Suggest permissions that would allow the calls refused during the chat's last task."""
    if not last["state"]:
        return []
    info = await view.call(operations.get, last["task_id"])
    lines = await records_of(view, await view.call(operations.spans, info["id"]))
    return await offers_of_task(view, info, lines)


def _without_repeated_refusals(
    view: View, turns: Sequence[Turn], tools: dict[str, TaskWork], offers: Sequence[Offer]
) -> tuple[list[Turn], dict[str, TaskWork]]:
    """Return copies of a chat's messages and tool calls in which each refusal is reported once.

    The page can report a refused call in three places. In order of preference, they are a suggested
    permission (`offers`), the task's failure message (`turns`), and the list of tool calls
    (`tools`).
    """
    is_offered = partial(
        is_explained, offers=offers, sender=view.node["did"], agent=view.path["agent"]
    )
    last_turns = {turn["task_id"]: turn for turn in turns}
    shown_tools = {}
    for task_id, work in tools.items():
        turn = last_turns[task_id]
        failure = reason(turn["why"]) if turn["kind"] != "answer" else ""
        calls = []
        for call in work.calls:
            is_in_failure = without_codes(call.what) in failure
            is_repeated = is_in_failure or (turn is turns[-1] and is_offered(call.what))
            if not (call.kind == "bad" and call.what and is_repeated):
                calls.append(call)
        shown_tools[task_id] = replace(work, calls=calls)
    shown = list(turns)
    if shown and is_offered(shown[-1]["why"]):
        shown[-1] = {**shown[-1], "why": ""}
    return shown, shown_tools


async def _last_diff(view: View, turns: Sequence[Turn]) -> tuple[str, Diff | None]:
    """Return the ID of the last chat answer that contains a patch, and the parsed patch.

    Patches are cumulative, so earlier ones are not needed. Return ("", None) if there is none.
    """
    answers = (turn for turn in reversed(turns) if turn["kind"] == "answer")
    last = next(
        (answer for answer in answers if any(map(is_patch, answer["message"]["parts"]))), None
    )
    if last is None:
        return "", None
    return _key(last), await diff_in(view, last["task_id"], last["message"]["parts"])


def _checkouts(view: View, turns: Sequence[Turn], key: str) -> list[str]:
    """Return the commands that check out the other agents' patches in the message `key`."""
    names = view.names | {view.node["did"]: "self"}
    parts = (part for turn in turns if _key(turn) == key for part in turn["message"]["parts"])
    return checkout_commands(list(filter(is_patch, parts)), lambda did: names.get(did, did))


def _last_asked(turns: Sequence[Turn]) -> Turn | None:
    """Return the message that started the conversation's last task, so that it can be resent.

    Return None if there is none, or if it is a git fetch or push, whose text would be resent as a
    model prompt.
    """
    last = next((turn for turn in reversed(turns) if turn["kind"] == "task"), None)
    return None if last is None or is_git_request(last) else last


def _state(turn: Turn) -> TaskState:
    return TaskState(turn["state"])


def _messages(turns: Sequence[Turn], target: str, name: str) -> list[dict[str, Any]]:
    """Return the template variables for each message of the chat `name` with the agent `target`.

    If a task ended without a result, the `end` variable of its last message names the final state.
    """
    last = {turn["task_id"]: turn for turn in turns}
    messages = []
    for turn in turns:
        parts = turn["message"]["parts"]
        end = ""
        is_last = turn is last[turn["task_id"]] and turn["kind"] != "answer"
        if is_last and turn["state"] and _state(turn).is_final:
            end = _state(turn).label
        key = _key(turn)
        address = f"{path_of(target)}/file?{urlencode({'c': name, 'message': key})}"
        messages.append(
            {
                **turn,
                "key": key,
                "is_last": turn is last[turn["task_id"]],
                "is_own": turn["kind"] in {"task", "reply"},
                **shown_parts(parts, f"{address}&"),
                "end": end,
                "why": reason(turn["why"]) if end else "",
            }
        )
    return messages


def _key(turn: Turn) -> str:
    """Return a stable identifier for a chat message, hashed so that the agent cannot choose it."""
    named = json.dumps([turn["task_id"], turn["kind"], turn["at_ms"], turn["message"]["messageId"]])
    return hashlib.blake2b(named.encode(), digest_size=8).hexdigest()


async def live(view: View) -> Response:
    task = await view.call(operations.get, view.query.get("task", ""))
    lines = _written(view, task["id"], view.query.get("mark", ""))
    return Stream(lines, "application/x-ndjson", quiet=b" ")


async def _written(view: View, task_id: str, mark: str) -> AsyncGenerator[bytes]:
    """Yield a running task's output as JSON-encoded HTML each time it grows.

    `mark` is a hash of the task state that the page shows. The stream ends once it is outdated.
    """
    to_html: Callable[..., str] = view.templates.filters["markdown"]
    end_s = trio.current_time() + LIVE_S
    text = ""
    try:
        while trio.current_time() < end_s:
            info = await view.call(operations.wait, task_id, wait_s=POLL_S, shown=len(text))
            if info["final"] or info["question"]:
                return
            if not info["piece"]:
                if (await OpenTask.of(view, task_id)).mark != mark:
                    return
                continue
            text += info["piece"]
            began_s = trio.current_time()
            html = await trio.to_thread.run_sync(partial(to_html, text, is_final=False))
            took_s = trio.current_time() - began_s
            yield json.dumps(html).encode() + b"\n"
            await trio.sleep(max(PAUSE_S, REST_FACTOR * took_s))
    except ControlError:  # the page reports the error when it refreshes
        return


async def send(view: View) -> Response:
    """Run the chat form's command, or send its message as a new task or as a reply."""
    form = view.form
    target = _target(view)
    text = form.get("text", "").replace("\r\n", "\n")
    parts = [_uploaded(field) for field in form.getlist("part")]
    view.session.command_reply = ("", "")
    if not parts and (command := _command_in(form.get("command") or text)):
        return await _run_command(view, command)
    if text.startswith("//") and _command_in(text[1:]):
        text = text[1:]
    if text.strip() or not any(kind_of(part) == "text" for part in parts):
        if not text.strip() and not parts:
            raise BadRequest("write a message first")
        if not fits_inline(text):
            raise BadRequest("this message is too long; send it as a file")
        parts.insert(0, {"text": text})
    name = form.get("c") or secrets.token_hex(6)
    message_id = form["id"] + AUTO_MARK if form.get("id") else None
    if question := form.get("question"):
        await view.call(
            operations.reply,
            form.get("task", ""),
            parts=parts,
            message_id=message_id,
            question_id=question,
        )
    else:
        await view.call(
            operations.send,
            target,
            parts=parts,
            context_id=name,
            message_id=message_id,
            is_lasting=True,
            is_attended=True,
            interrupt=bool(form.get("interrupt")),
        )
    return view.go(path_of(target, name))


def _command_in(text: str) -> chat_operations.TypedCommand | None:
    command = chat_operations.parse_command(text)
    return command if command and command.name in chat_operations.COMMANDS else None


async def _run_command(view: View, command: chat_operations.TypedCommand) -> Response:
    """Run a command, and go to the page that shows its answer."""
    target = _target(view)
    name = view.form.get("c", "")
    match command.name:
        case "new" | "stop" | "help" if command.argument:
            raise BadRequest(f"/{command.name} takes no text; send that as a separate message")
        case "new":
            name = ""
            text = "Started a new conversation."
        case "stop" if view.form.get("task"):
            return await cancel(view)
        case "stop":
            text = "Nothing is running."
        case "help":
            rows = chat_operations.help_rows(chat_operations.COMMANDS)
            text = "\n".join([*map(": ".join, rows), "//new: send /new to the agent"])
        case _:
            # A limited browser may take back what its chat has changed, but not change settings.
            is_trusted = command.name == "undo" or not view.session.is_limited
            reply = await view.call(
                chat_operations.command,
                target,
                command.name,
                command.argument,
                is_trusted=is_trusted,
                context_id=name or secrets.token_hex(6),  # "" would stand for all conversations
            )
            text = f"{reply.text}\n{reply.hint}".rstrip()
    view.session.command_reply = (path_of(target, name), text)
    return view.go(path_of(target, name))


async def again(view: View) -> Response:
    """Resend the conversation's last task, including its files."""
    target = _target(view)
    name = view.form.get("c", "")
    asked = _last_asked(shown_turns(await view.call(operations.turns, target, name)))
    if asked is None:
        raise NotFound("this conversation has no message to send again")
    if asked["task_id"] == view.form.get("task"):  # otherwise this is a double click
        parts = asked["message"]["parts"]
        await view.call(
            operations.send, target, parts=parts, context_id=name, is_lasting=True, is_attended=True
        )
    return view.go(path_of(target, name))


async def edit(view: View) -> Response:
    """Show the forms that rename and delete a conversation."""
    target = _target(view)
    name = view.query.get("c", "")
    return view.page(
        "chat_edit.j2",
        title=(await view.call(operations.conversation, target, name))["title"],
        where="" if view.path["node"] == "self" else view.path["node"],
        path=path_of(target),
        back=path_of(target, name),
        name=name,
    )


async def rename(view: View) -> Response:
    target = _target(view)
    name = view.query.get("c", "")
    await view.call(operations.rename, target, name, view.typed("title"))
    return view.go(path_of(target, name))


async def forget(view: View) -> Response:
    done = await view.call(operations.forget, _target(view), view.query.get("c", ""))
    flash = "Deleted the conversation." if not done.why else f"Deleted on this node; {done.why}."
    return view.go("/chat", flash=f"{flash} Any reminders and schedules for it remain.")


async def mark_read(view: View) -> Response:
    name = view.form.get("c", "")
    await view.call(operations.mark_read, _target(view), name, post_id=view.typed("post"))
    return view.go(view.back("/"))


async def cancel(view: View) -> Response:
    await view.call(operations.cancel, view.form.get("task", ""))
    return view.go(path_of(_target(view), view.form.get("c", "")))


# --- files ----------------------------------------------------------------------------------------


async def upload(view: View) -> Response:
    """Store one chunk of a file. The response to the final chunk is the blob's URL."""
    key, size, offset = (number_in(view, name) for name in ("upload", "size", "offset"))
    url = ""
    async with aclosing(view.body()) as chunks:
        async for chunk in chunks:
            for at in range(0, len(chunk), PIECE_BYTES):
                piece = chunk[at : at + PIECE_BYTES]
                url = await view.call(blob_operations.put, key, piece, size=size, offset=offset)
                offset += len(piece)
    return JSONResponse(url)


def _uploaded(field: str) -> dict[str, Any]:
    """Return the message part for an uploaded file. An empty file needs no upload."""
    try:
        url, name, media = map(str, json.loads(field))
    except (ValueError, TypeError, RecursionError) as malformed:
        raise BadRequest("the form's attachment fields are malformed") from malformed
    blob = blob_at(url)
    if url and blob is None:
        raise BadRequest("this file was not uploaded; attach it again")
    if blob is not None and not name:
        return {"url": str(replace(blob, kind="text"))}
    about = {"filename": name, "mediaType": media or "application/octet-stream"}
    return {"url": url, **about} if url else {"raw": "", **about}


async def download(view: View) -> Response:
    """Serve a message's file as a download, so that browsers never render it."""
    turns = await view.call(operations.turns, _target(view), view.query.get("c", ""))
    turn = next((item for item in turns if _key(item) == view.query.get("message")), None)
    if turn is None:
        raise NotFound("this conversation has no such file")
    return await file_in(view, turn["task_id"], turn["message"]["parts"])


ROUTES = (
    Get("/chat", chats),
    Post("/chat/upload", upload),
    Get("/chat/{node}/{agent}", conversation),
    Post("/chat/{node}/{agent}", send, is_slow=True),
    Post("/chat/{node}/{agent}/cancel", cancel),
    Post("/chat/{node}/{agent}/read", mark_read),
    Post("/chat/{node}/{agent}/again", again),
    Get("/chat/{node}/{agent}/edit", edit),
    Post("/chat/{node}/{agent}/rename", rename, again=edit),
    Post("/chat/{node}/{agent}/forget", forget, is_slow=True),
    Get("/chat/{node}/{agent}/live", live),
    Get("/chat/{node}/{agent}/file", download),
)
