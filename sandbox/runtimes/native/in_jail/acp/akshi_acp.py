"""Pass one conversation's tasks to an agent that speaks the Agent Client Protocol, version 1.

    akshi_acp.py NAME SOURCE DISK_BYTES PROGRAM [ARGUMENT ...]

    a task ──▶ session/prompt                   text ──▶ task.write
    a cancel ──▶ session/cancel                 a tool call ──▶ task.progress, task.step
    the workspace ──▶ changes.patch             session/request_permission ──▶ task.ask
    a fetch or a push ──▶ `akshi_branch.py`

This runs in the jail with the agent's permissions, so the node never has to parse ACP itself. It
must work on Python 3.8. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import json
import os
import queue
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from akshi_agent import RefusedByNode, Task, serve
from akshi_branch import TURNS, answer_request, record_turn, take_news
from akshi_git import KEY, GitFailed
from akshi_mcp import servers_to_connect, session_entries, settings_texts, with_long_timeouts
from akshi_parts import Json, answer_parts, bundle_in, git_parts, prompt_blocks
from akshi_patch import NoPatch, make_patch
from akshi_refusals import RefusalWatch
from akshi_settings import ModelSettings
from akshi_steps import StepReporter

VERSION = 1
SILENT_S_MAX = 180.0  # startup timeout; agents take 2 to 10 s on an idle machine
POLL_S = 0.05  # checks for cancellation; the node kills this process half a second later
TITLE_CHARS_MAX = 2_000
HISTORY_CHARS_MAX = 100_000  # the most recent history that is passed to a replacement session
_TOKENS_PER_CHAR = 4  # context tokens per character of history; the system prompt needs the rest
KEPT = "its files are kept, and the next message of the conversation goes on"
_NODE_ERROR_PREFIX = "akshi: "  # the prefix of errors that come from the node
_NO_METHOD = -32_601
_NEEDS_LOGIN = -32_000
# The ACP permission options that each reply selects, in order of preference.
_YES = ("allow_once",)
_NO = ("reject_once",)
_CHOICES = {"yes": _YES, "y": _YES, "always": ("allow_always", *_YES), "no": _NO, "n": _NO}
_NEW_CLONE = "The earlier files of this conversation are gone: this is a new clone."
_NEW_SESSION = (
    "The model has refused the agent's session, so the agent tries a new one:"
    " with the same files and the latest messages, but without its earlier steps."
)
_NO_IMAGES = (
    "The model does not accept images, so the agent gets only the file. If it does accept them, "
    "set `images = true` in its route."
)
# Without `notices`, Codex includes its warnings in the answer. Without `terminal_output`, Claude
# reports no exit codes.
_CLIENT_CAPABILITIES: Json = {"session": {"notices": {}}, "_meta": {"terminal_output": True}}
_RESUMED = (
    "Your work on the next message was interrupted, and the commands that were running were killed."
    " The files are as you left them. Check what is done, and finish the rest."
)


class AgentFailed(Exception):
    """The agent exited, timed out or responded with an error."""


def main(name: str, source: str, disk_bytes: str, *argv: str) -> None:
    """Serve the conversation's tasks until the node stops this process."""
    for role in ("AUTHOR", "COMMITTER"):
        if os.environ.get(f"GIT_{role}_NAME", "agent") == "agent":
            os.environ[f"GIT_{role}_NAME"] = name
    # No other process runs in this jail yet, so any lock was left by a git that was killed.
    for locked in ("index", TURNS):
        with suppress(OSError):
            Path(f".git/{locked}.lock").unlink()
    serve(_Session(argv, Path(source), int(disk_bytes)).answer, overlap=False)


class _Session:
    """A conversation's ACP session, which survives restarts of the agent process."""

    def __init__(self, argv: tuple[str, ...], source: Path, disk_bytes: int) -> None:
        self._argv = argv
        # Recorded turns count against the workspace's disk limit, so each gets a small share.
        self._turn_bytes_max = disk_bytes // 64
        self._source = source
        self._project = Path.cwd()
        self._home = Path.home()
        self._own = self._home / ".akshi"
        self._unfinished = self._own / "unfinished"  # failed tasks, which the node's history omits
        # Contains the latest task's id, until the next fetch.
        self._unfetched = self._project / ".git" / "akshi-unfetched"
        self._agent: _AgentProcess | None = None
        self._takes: Json = {}  # the content types that the agent accepts
        self._settings = ModelSettings(source / "home", self._home)

    def answer(self, task: Task) -> list[Json]:
        """Handle `task`, and return the agent's text, plus a patch if any file has changed."""
        if KEY in task.metadata:  # sent by `task checkout` or `task push`
            with suppress(OSError):
                self._unfetched.unlink()
            done = answer_request(self._project, task.metadata[KEY], bundle_in(task))
            return list(git_parts(*done))
        task.progress("reads the message")  # so `task send --save` waits for the patch
        self._record_leftovers(task)
        try:
            return self._run_turn(task)
        finally:
            if not task.is_cancelled:  # the node kills a client that is slow to cancel
                self._record(task.text)

    def _record_leftovers(self, task: Task) -> None:
        """Commit any changes that an interrupted task left in the working tree, before `task` runs.

        The user may have fetched those changes already, so later commits must descend from them.
        Nothing is committed if `task` is a retry of the interrupted task and the user has not
        fetched since it began, because that would only add half-finished work to the history.
        """
        with suppress(OSError):
            if self._unfetched.read_bytes() == task.id.encode():
                return
        self._record(None)
        with suppress(OSError):
            self._unfetched.write_bytes(task.id.encode())

    def _record(self, message: str | None) -> None:
        try:
            record_turn(self._project, message, self._turn_bytes_max)
        except (GitFailed, OSError) as failure:  # a fetch still gets the files, as a snapshot
            _log(f"could not record the turn as a commit: {failure}")

    def _run_turn(self, task: Task) -> list[Json]:
        turn = _Turn(task)
        before = ""
        if self._settings.has_changed() and self._agent is not None:
            self._agent.end()  # it reads its settings only when it starts
        had_session = (self._own / "session").is_file()
        if self._agent is None or not self._agent.is_usable():
            self._agent, before = self._start(turn)
        prompt = prompt_blocks(task, self._own / "attachments", self._accepted_content(turn))
        notes = (_RESUMED if self._has_begun(task) else "", take_news(self._project))
        prompt[:0] = _text_blocks(*notes)
        try:
            ended = self._agent.prompt([*_text_blocks(before), *prompt], turn)
            if had_session and self._settings.context_tokens and turn.is_refused_at_once:
                ended = self._in_new_session(self._agent, prompt, turn)
        except AgentFailed as failure:
            raise AgentFailed(f"{failure}; {KEPT}") from None
        if task.is_cancelled:
            raise AgentFailed("cancelled")
        if turn.refusal.why:
            with suppress(OSError), self._unfinished.open("a", encoding="utf-8") as file:
                file.write(f"\n\nuser (not finished): {_transcript_text(task.parts)}")
            raise AgentFailed(f"{turn.refusal.why}; {KEPT}")
        with suppress(OSError):
            self._unfinished.unlink()
        if ended != "end_turn":
            turn.note(f"The agent has stopped early: {ended}.")
        try:
            patch, remark = make_patch(self._project)
        except NoPatch as failure:
            patch = b""
            remark = f"There is no changes.patch: {failure}; {KEPT}."
        turn.note(remark)
        parts: list[Json] = answer_parts(turn.text or "The agent has said nothing.", patch)
        return parts

    def _in_new_session(self, old: _AgentProcess, prompt: list[Json], turn: _Turn) -> object:
        """Retry a prompt that the model rejected, in a new ACP session. Return the stop reason.

        If the model rejects it again before the agent has acted, the old session is restored for
        the next task.
        """
        stored = self._own / "session"
        old.end()
        stored.unlink(missing_ok=True)
        turn.note(_NEW_SESSION)
        try:
            chars_max = min(HISTORY_CHARS_MAX, self._settings.context_tokens // _TOKENS_PER_CHAR)
            self._agent, before = self._start(turn, chars_max)
            return self._agent.prompt([*_text_blocks(before), *prompt], turn)
        finally:
            if turn.refusal.why and not turn.has_acted:
                (self._agent or old).end()
                stored.write_text(old.session, "utf-8")

    def _accepted_content(self, turn: _Turn) -> Json:
        """Return the content types that both the coding agent and its model accept.

        If the model cannot read an image in the task, add a note about that to the answer.
        """
        if self._settings.takes_images:
            return self._takes
        if any(part.get("mediaType", "").startswith("image/") for part in turn.task.parts):
            turn.note(_NO_IMAGES)
        return {**self._takes, "image": False}

    def _has_begun(self, task: Task) -> bool:
        """Record that `task` has started, and return whether it had already started before."""
        with suppress(OSError), (self._own / "task").open("a+b") as file:
            file.seek(0)
            if file.read() == task.id.encode():
                return True
            file.truncate(0)
            file.write(task.id.encode())
            file.flush()
            os.fsync(file.fileno())
        return False

    def _start(self, turn: _Turn, chars_max: int = HISTORY_CHARS_MAX) -> tuple[_AgentProcess, str]:
        """Start the coding agent's process, and return it with text to prepend to its prompt.

        The text is a transcript of the conversation, or empty if the agent resumed its session.
        """
        is_new = not self._own.exists()
        if is_new:
            if (self._source / "home").is_dir():
                _copy(self._source / "home", self._home)
            self._own.mkdir(exist_ok=True)
        self._settings.write()
        settings = settings_texts(self._argv, self._source / "home", self._home, self._project)
        servers = servers_to_connect(settings)
        agent = _AgentProcess(*with_long_timeouts(self._argv, servers))
        try:
            remembers = self._open(agent, servers)
        except AgentFailed:
            agent.end()
            raise
        history = [] if remembers else turn.task.history
        if is_new and any(message.role == "agent" for message in history):
            turn.note(_NEW_CLONE)
        transcript = "\n\n".join(
            f"{message.role}: {_transcript_text(message.parts)}" for message in history
        )
        if not remembers and self._unfinished.is_file():
            transcript = (transcript + self._unfinished.read_text("utf-8", "replace")).lstrip()
        end = f"\n\n{_NEW_CLONE}" if is_new else ""
        return agent, transcript and f"The conversation so far:\n\n{transcript[-chars_max:]}{end}"

    def _open(self, agent: _AgentProcess, servers: dict[str, str]) -> bool:
        """Resume the stored session and return True, or start a new one and return False."""
        # We offer no file or terminal access, because the agent has its own in the same jail.
        hello = agent.call(
            "initialize", {"protocolVersion": VERSION, "clientCapabilities": _CLIENT_CAPABILITIES}
        )
        if (version := hello.get("protocolVersion")) != VERSION:
            raise AgentFailed(
                f"the agent speaks version {version} of ACP, but the node needs version {VERSION}"
            )
        capabilities = _table(hello, "agentCapabilities")
        self._takes = _table(capabilities, "promptCapabilities")
        # Qwen Code silently drops links to files outside the project.
        self._takes["links"] = _text(_table(hello, "agentInfo"), "name") != "qwen-code"
        has_http = bool(_table(capabilities, "mcpCapabilities").get("http"))
        entries = session_entries(servers, has_http=has_http)
        where = {"cwd": str(self._project), "mcpServers": entries}
        stored = self._own / "session"
        methods = {
            "session/resume": _table(capabilities, "sessionCapabilities").get("resume") is not None,
            "session/load": capabilities.get("loadSession"),
        }
        for method in filter(methods.get, methods) if stored.is_file() else ():
            agent.session = stored.read_text("utf-8", "replace")
            try:
                agent.call(method, {"sessionId": agent.session, **where})
            except AgentFailed as failure:
                if not agent.is_usable():  # this session would crash the agent on every start
                    stored.unlink()
                    raise
                _log(f"{method}: {failure}")
            else:
                return True
        agent.session = str(agent.call("session/new", where).get("sessionId"))
        stored.write_text(agent.session, "utf-8")
        if _table(capabilities, "sessionCapabilities").get("title") is not None:
            # Without a title, the agent makes a paid model call to generate one.
            with suppress(AgentFailed):
                agent.call("session/set_title", {"sessionId": agent.session, "title": "Akshi"})
        return False


class _AgentProcess:
    """The agent's process, spoken to in newline-delimited JSON-RPC over stdin and stdout."""

    def __init__(self, argv: tuple[str, ...], environment: dict[str, str]) -> None:
        pipe = subprocess.PIPE
        try:
            self._process = subprocess.Popen(
                argv, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True
            )
        except OSError as failure:
            raise AgentFailed(f"could not start the agent: {failure}") from None
        self.session = ""
        self._inbox: queue.SimpleQueue[Json] = queue.SimpleQueue()
        self._number = 0
        self._last_line = ""
        self._readers = [
            threading.Thread(target=read, daemon=True) for read in (self._read, self._read_log)
        ]
        for reader in self._readers:
            reader.start()

    def is_usable(self) -> bool:
        """Return whether the agent is still running, after rejecting any requests it has queued."""
        while not self._inbox.empty():
            self._handle(self._inbox.get(), None)
        if self._process.poll() is not None:
            self.end()
        return self._process.returncode is None

    def end(self) -> None:
        """Kill the agent, and the commands that it has started."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def prompt(self, blocks: list[Json], turn: _Turn) -> object:
        """Send a prompt, and return ACP's stop reason, or None if the model request failed."""
        params = {"sessionId": self.session, "prompt": blocks}
        try:
            result = self.call("session/prompt", params, turn)
        except AgentFailed:
            turn.refusal.refresh()
            if turn.refusal.why:
                return None
            raise
        turn.refusal.refresh()
        return result.get("stopReason")

    def call(self, method: str, params: Json, turn: _Turn | None = None) -> Json:
        """Send a JSON-RPC request to the coding agent, and return its result.

        Session updates that arrive in the meantime are passed to `turn`. If `turn` is None, they
        are dropped, because the agent is then only replaying the session's history.
        """
        self._number += 1
        self._send(id=self._number, method=method, params=params)
        while True:
            message = self._next(method, turn)
            if "method" in message or message.get("id") != self._number:
                self._handle(message, turn)
            elif message.get("error") is not None:
                raise AgentFailed(_why_failed(_table(message, "error")))
            else:
                return _table(message, "result")

    def _next(self, method: str, turn: _Turn | None) -> Json:
        deadline_s = time.monotonic() + SILENT_S_MAX
        while True:
            if turn is not None:
                self._forward_cancel(turn)
                if self._inbox.empty():
                    turn.flush()
                    turn.refusal.poll()
            with suppress(queue.Empty):
                return self._inbox.get(timeout=POLL_S)
            if (code := self._process.poll()) is not None:
                self.end()
                for reader in self._readers:
                    reader.join(1.0)  # a process that has detached may keep the pipes open
                if self._inbox.empty():
                    how = f"by signal {-code}" if code < 0 else f"with exit code {code}"
                    raise AgentFailed(f"the agent ended {how}{self._last_line}")
            elif turn is None and time.monotonic() > deadline_s:
                self.end()
                why = f"no answer to {method} in {SILENT_S_MAX:g} s{self._last_line}"
                raise AgentFailed(f"{why}; does its command speak ACP?")

    def _forward_cancel(self, turn: _Turn) -> None:
        if turn.task.is_cancelled and not turn.is_cancel_sent:
            turn.is_cancel_sent = True
            self._send(method="session/cancel", params={"sessionId": self.session})

    def _handle(self, message: Json, turn: _Turn | None) -> None:
        """Handle a request or notification from the agent."""
        method = message.get("method")
        params = _table(message, "params")
        if method == "session/request_permission":
            option = turn and turn.ask(params)
            if turn is not None:
                self._forward_cancel(turn)
            chosen = {"outcome": "selected", "optionId": option}
            outcome = {"outcome": "cancelled"} if option is None else chosen
            self._send(id=message.get("id"), result={"outcome": outcome})
        elif method and "id" in message:
            self._send(id=message["id"], error={"code": _NO_METHOD, "message": "Method not found"})
        elif (update := _table(params, "update")).get("sessionUpdate") == "notice":
            _log(f"{_text(update, 'title')} {_text(update, 'description')}".strip())
        elif method == "session/update" and turn and params.get("sessionId") == self.session:
            turn.show(update)

    def _send(self, **message: object) -> None:
        assert self._process.stdin is not None, "it is a pipe"
        with suppress(BrokenPipeError):  # `_next` detects that the agent has exited
            self._process.stdin.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")
            self._process.stdin.flush()

    def _read(self) -> None:
        for line in self._process.stdout or ():
            try:
                message = json.loads(line)
            except (ValueError, RecursionError):
                message = None
            if isinstance(message, dict):
                self._inbox.put(message)
            else:  # some agents also log to stdout
                self._log(line)

    def _read_log(self) -> None:
        for line in self._process.stderr or ():
            self._log(line)

    def _log(self, line: bytes) -> None:
        if text := line.decode(errors="replace").strip():
            self._last_line = f": {text[:500]}"
            _log(text)


class _Turn:
    """Relays the agent's text, tool calls and permission requests to the sender of `task`.

    Attributes:
        text: the agent's output so far.
        is_cancel_sent: whether session/cancel has been sent.
        has_acted: whether the agent has called a tool, other than to compact its context.
        refusal: tracks whether the agent's last model request failed.
    """

    def __init__(self, task: Task) -> None:
        self.task = task
        self.text = ""
        self.is_cancel_sent = self.has_acted = False
        self.refusal = RefusalWatch(task)
        self._written = 0  # characters of `text` that have been streamed
        self._has_paused = False  # the next text begins a paragraph
        self._titles: dict[str, str] = {}  # by tool call id
        self._steps = StepReporter(task)

    @property
    def is_refused_at_once(self) -> bool:
        """Whether the model rejected the prompt before any tool ran, so that a retry is safe."""
        return self.refusal.is_invalid and not self.has_acted and not self.task.is_cancelled

    def show(self, update: Json) -> None:
        kind = update.get("sessionUpdate")
        if kind == "agent_message_chunk":
            content = _table(update, "content")
            self._append(_text(content, "text") or _text(content, "uri"))
        elif kind in ("tool_call", "tool_call_update"):
            self._has_paused = True
            self.has_acted |= kind == "tool_call" and update.get("kind") != "think"
            known = self._titles.get(_text(update, "toolCallId"))
            self.flush(ends_line=True)
            self._steps.take(update)
            if (title := self._title_of(update)) and title != known:
                with suppress(RefusedByNode):
                    self.task.progress(title)

    def note(self, text: str) -> None:
        """Add `text`, a notice that the coding agent did not write, to the agent's answer."""
        self._has_paused = True
        self._append(text)
        self._has_paused = True

    def flush(self, *, ends_line: bool = False) -> None:
        """Send the task's sender the text that has accumulated since the last flush.

        The node holds back the last word of an unfinished line, to check it for secrets. Set
        `ends_line` to append a newline if there is none, so that the word is delivered immediately.
        """
        text = self.text
        if ends_line and text and not text.endswith("\n"):
            text += "\n"
        if chunk := text[self._written :]:
            self._written = len(text)
            with suppress(RefusedByNode):  # the final answer still contains the text
                self.task.write(chunk)

    def ask(self, request: Json) -> str | None:
        """Ask the sender for permission. Return the chosen option's id, or None to cancel."""
        self.flush()
        call = _table(request, "toolCall")
        options = request.get("options")
        title = self._title_of(call) or "a tool"
        offered = {
            _text(option, "kind"): _text(option, "optionId")
            for option in reversed(options if isinstance(options, list) else [])
            if isinstance(option, dict)
        }
        about = {"permission": {"title": title, "kind": _text(call, "kind")[:40] or "other"}}
        question = f"Allow {title}? (yes, always, no)"
        while True:
            try:
                reply = self.task.ask([{"text": question, "metadata": about}])
            except RefusedByNode:
                return None
            if kinds := _CHOICES.get(reply.text.strip().rstrip(".!").lower()):
                # Restore the progress text, which the question replaced.
                with suppress(RefusedByNode):
                    self.task.progress(title)
                return next((offered[kind] for kind in kinds if kind in offered), None)
            question = f"Please answer with one word. Allow {title}? (yes, always, no)"

    def _append(self, text: str) -> None:
        if text and self._has_paused and self.text:
            self.text += "\n" * (2 - self.text[-2:].count("\n") if self.text[-1] == "\n" else 2)
        self._has_paused &= not text
        self.text += text

    def _title_of(self, call: Json) -> str:
        """Return a tool call's display title, including the command that it runs.

        If this update has no title, return the one from an earlier update of the same call.
        """
        name = _text(call, "toolCallId")
        title = _text(call, "title")
        command = _text(_table(call, "rawInput"), "command")
        if title:
            title = title if command in title else f"{title}: {command}"
            if len(title) > TITLE_CHARS_MAX:
                title = f"{title[:TITLE_CHARS_MAX]}…"
            self._titles[name] = title
        return self._titles.get(name, "")


def _table(message: Json, key: str) -> Json:
    found = message.get(key)
    return found if isinstance(found, dict) else {}


def _text(message: Json, key: str) -> str:
    found = message.get(key)
    return found.encode(errors="replace").decode() if isinstance(found, str) else ""


def _text_blocks(*texts: str) -> list[Json]:
    return [{"type": "text", "text": text} for text in texts if text]


def _transcript_text(parts: list[Json]) -> str:
    return "\n".join(_text(part, "text") or f"({part.get('filename', 'a part')})" for part in parts)


def _why_failed(error: Json) -> str:
    if refusal := _text(error, "message").partition(_NODE_ERROR_PREFIX)[2]:
        return refusal[:1_000]  # such as an exhausted budget, which agents call an internal error
    data: Any = error.get("data")
    why = f"{_text(error, 'message')} {json.dumps(data) if data else ''}".strip()[:1_000]
    if error.get("code") == _NEEDS_LOGIN and "auth" in why.lower():
        return f"{why}; logins do not work in the jail: point the agent at http://akshi.internal/v1"
    return why or "the agent returned an error without a message"


def _copy(source: Path, target: Path) -> None:
    """Copy a directory tree, making the copies writable even if the originals are not."""
    target.mkdir(exist_ok=True)
    for path in source.iterdir():
        copy = target / path.name
        if path.is_symlink():
            with suppress(FileExistsError):
                copy.symlink_to(os.readlink(path))
        elif path.is_dir():
            _copy(path, copy)
        else:
            shutil.copyfile(path, copy)
            copy.chmod(path.stat().st_mode & 0o755 | 0o600)


def _log(text: str) -> None:
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
