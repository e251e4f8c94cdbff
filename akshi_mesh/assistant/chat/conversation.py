"""Run a terminal chat. Each input is a new task, a reply to a question, or a slash command."""

import os
import secrets
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.api.errors import ControlError
from akshi_mesh.assistant.chat.clipboard import copy_from_answer
from akshi_mesh.assistant.chat.confirmations import ConfirmationPrinter
from akshi_mesh.assistant.chat.posts import PostPrinter
from akshi_mesh.assistant.chat.turn import ChatTurn
from akshi_mesh.cli import answers, output
from akshi_mesh.cli.arguments import given_file
from akshi_mesh.cli.conversations import (
    expiry_of,
    hint_delegated,
    node_names,
    options_for,
    shown_name,
    title_of,
)
from akshi_mesh.cli.lines import lines_of
from akshi_mesh.cli.preview import print_post
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.shortened import note_shortened
from akshi_mesh.client import parts_of
from akshi_mesh.errors import CommandFailed, OperatorError, Unreachable, UsageError
from akshi_mesh.features.chat import operations
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import ConversationInfo, TaskInfo, TaskState, Turn
from akshi_mesh.presentation import diagnostics, human
from akshi_mesh.presentation.diff import is_patch, read_diff
from akshi_mesh.presentation.git_turns import is_git_request, shown_turns
from akshi_mesh.presentation.questions import reply_command
from identity.auto_ids import auto_id
from identity.blobs import kind_of

if TYPE_CHECKING:
    from akshi_mesh.assistant.chat.keyboard import Keyboard

COMMANDS: Final = {
    **operations.COMMANDS,
    "list": ("", "list your conversations with this agent, including those on your other devices"),
    "resume": ("NUMBER", "resume a conversation by number or name"),
    "file": ("PATH", "attach a file to the next message; omit the path to clear attachments"),
    "save": ("[DIR]", "save the most recently received files"),
    "copy": ("[NUMBER]", "copy the last answer, or one of its code blocks, to the clipboard"),
    "quit": ("", "exit (same as Ctrl-D)"),
}
KEYS: Final = (
    ("Alt-Enter", "insert a new line (or type \\ and Enter)"),
    ("Up, Ctrl-R", "find an earlier message"),
    ("Ctrl-C", "cancel the answer"),
    ("//", "start a message with /"),
)
EXIT_WORDS: Final = ("exit", "quit")  # only at a terminal, and not as a reply to a question
LISTED_MAX: Final = 20  # conversations per listing
REMEMBERED_MAX: Final = 5  # conversations loaded into the input history
REPEATED_MAX: Final = 10  # messages shown when resuming a conversation
DIFF_LINES_MAX: Final = 200  # patch lines shown


class TerminalChat:
    """A terminal chat with the agent at `target`.

    Without a `keyboard`, input is not interactive, so the first error ends the chat.
    """

    def __init__(
        self, session: Session, target: str, keyboard: Keyboard | None, *, save: Path | None
    ) -> None:
        self._session = session
        self._target = target
        self._keyboard = keyboard
        self._save = save
        self._posts = PostPrinter(session, target)
        self._confirmations = ConfirmationPrinter(
            session, target, is_interactive=keyboard is not None
        )
        self._name = ""  # the conversation's name, generated with the first message
        self._patch: dict[str, Any] = {}  # the patch that was shown last
        self._files: list[Path] = []  # attachments for the next message
        self._turn: ChatTurn | None = None  # the unfinished turn, if any
        self._with_files: TaskInfo | None = None

    def attach(self, path: Path) -> None:
        """Send this file with the next message. Raises UsageError if it cannot be read."""
        given_file(path, bytes_max=0)
        self._files.append(path)

    def run(self, name: str | None) -> None:
        """Chat until the input ends, in the conversation `name` or in a new one."""
        earlier = self._session.call(tasks.conversations, self._target, limit=REMEMBERED_MAX)
        if self._keyboard is None:
            self._run_piped(name)
            return
        for conversation in reversed(earlier):
            own = (turn for turn in self._turns(conversation["context_id"]) if _is_own(turn))
            typed = (turn["text"] for turn in own if not is_git_request(turn))
            self._keyboard.remember(filter(None, typed))
        output.note(f"chat with {self._target}; /help shows more, Ctrl-D exits")
        with suppress(EOFError):
            if name is not None:
                self._handling_errors(partial(self._open, name))
            while True:
                self._handling_errors(partial(self._read_input, self._keyboard))
        if self._turn is not None:
            output.note(f"task {self._turn.task['id'][:8]} keeps running")
        if self._name:
            named = shlex.join((self._target, *options_for(self._session, self._name)))
            output.hint(f"to continue: akshi-node chat {named}")

    def _run_piped(self, name: str | None) -> None:
        try:
            with suppress(EOFError):
                if name is not None:
                    self._open(name)
                for line in lines_of(sys.stdin.buffer):
                    self._take(line)
        except KeyboardInterrupt:
            self._cancel()
            raise
        if self._turn is not None:
            task_id = self._turn.task["id"]
            question = self._turn.task["question"]
            hint = reply_command(task_id, question["id"]) if question else ""
            raise Unreachable(f"task {task_id} is waiting for your reply", hint=hint)

    def _handling_errors(self, act: Callable[[], None]) -> None:
        """Call `act`, printing any error instead of ending the chat. Ctrl-C cancels the task."""
        try:
            act()
        except KeyboardInterrupt:
            self._handling_errors(self._cancel)
        except OperatorError as failure:
            diagnostics.error(str(failure))
            if failure.hint:
                output.hint(failure.hint)

    def _read_input(self, keyboard: Keyboard) -> None:
        is_asked = self._turn is not None and self._turn.task["question"]
        text = keyboard.message("reply> " if is_asked else "you> ", poll=self._poll_posts)
        self._posts.mark_seen()
        if text is None or (text.strip() in EXIT_WORDS and not is_asked):
            raise EOFError
        if text.strip() or self._files:
            self._take(text)

    def _poll_posts(self) -> Callable[[], None] | None:
        posts = () if self._session.as_json else self._posts.fetch()
        return partial(self._posts.show, posts, self._name) if posts else None

    def _take(self, text: str) -> None:
        command = operations.parse_command(text)
        # Unlike a phone, a terminal does not capitalize, and a pasted text can start with a path.
        if command is None or not _is_exact(text.strip(), command):
            self._send(text.removeprefix("/") if text.startswith("//") else text)
            return
        argument = command.argument
        match command.name:
            case "stop" if self._turn is not None:
                self._cancel()
            case "stop":
                output.note("nothing is running")
            case "new":
                self._name = ""
                self._turn = None
                output.note("started a new conversation")
            case "list":
                self._list()
            case "resume":
                self._resume(argument)
            case "file":
                self._attach_or_clear(argument)
            case "save" if self._with_files is not None:
                answers.save_files(self._session, self._with_files, _path(argument or "."))
            case "save":
                raise UsageError("no files have been received yet from the agent")
            case "copy":
                turns = self._turns(self._name) if self._name else []
                texts = [turn["text"] for turn in turns if not _is_own(turn)]
                copy_from_answer(texts[-1] if texts else "", argument)
            case "help":
                output.print_table([*operations.help_rows(COMMANDS), *KEYS])
            case "quit" | "exit":
                raise EOFError
            case name if name in operations.NODE_COMMANDS:
                # A new conversation has no name yet, and "" would stand for all conversations.
                context_id = self._name or secrets.token_hex(6)
                reply = self._session.call(
                    operations.command, self._target, name, argument, context_id=context_id
                )
                self._session.answer(reply, text=reply.text.split("\n"))
                if reply.hint:
                    output.hint(reply.hint)
            case unknown:
                raise UsageError(
                    f"unknown command /{unknown}: see /help, or type //{unknown} to send it as text"
                )

    # --- messages ---------------------------------------------------------------------------------

    def _send(self, text: str) -> None:
        """Send `text` and the attached files to the agent, and show its response.

        If the agent has asked a question, this is the reply. Otherwise it starts a new task.
        """
        session = self._session
        turn = self._turn
        parts = [session.node().upload(text)]
        parts += answers.file_parts(session, self._files)
        if turn is None or not (question := turn.task["question"]):
            turn = self._begin(parts)
        elif session.call(tasks.get, turn.task["id"])["question"] == question:
            session.call(tasks.reply, turn.task["id"], parts=parts, question_id=question["id"])
        else:
            output.note("nothing was sent: the question is no longer open")
            self._follow(turn)
            return
        self._files.clear()
        self._follow(turn)

    def _begin(self, parts: list[dict[str, Any]]) -> ChatTurn:
        self._name = name = self._name or secrets.token_hex(6)
        session = self._session
        message_id = auto_id(secrets.token_bytes(16))

        def send() -> ChatTurn:
            task = session.call(
                tasks.send,
                self._target,
                parts=parts,
                context_id=name,
                message_id=message_id,
                is_lasting=True,
                is_attended=self._confirmations.is_attended,
            )
            self._turn = ChatTurn(session, self._keyboard, task, self._confirmations)
            return self._turn

        try:
            return send()
        # Sending is idempotent, so resend to get the task that has to be cancelled.
        except KeyboardInterrupt:
            send()
            raise

    def _follow(self, turn: ChatTurn) -> None:
        turn.follow()
        task = turn.task
        self._confirmations.show(task["id"])
        if task["final"]:
            self._turn = None
            if task["state"] != TaskState.COMPLETED:
                raise answers.failure_of(task)
        if names := _file_names(parts_of(task)):
            self._with_files = task
            if sys.stdout.isatty() and not self._session.as_json:
                self._show_patch(task)
            if self._save is not None:
                answers.save_files(self._session, task, self._save)
            else:
                output.note(f"received {', '.join(names)}: type /save, or /save DIR")
            hint_delegated(self._session, list(filter(is_patch, parts_of(task))))

    def _show_patch(self, task: TaskInfo) -> None:
        """Show the patch in a task's result, unless it is the same as the last one shown."""
        part = next(filter(is_patch, parts_of(task)), self._patch)
        if part == self._patch:
            return
        self._patch = part
        data = b""
        with suppress(ControlError, CommandFailed, ValueError):  # /save reports the error
            data = self._session.node().download(task["id"], part)
        diff = read_diff(data, lines_max=DIFF_LINES_MAX)
        output.print_quoted("\n".join(("", *(line.text for line in diff.lines))))
        for warning in diff.warnings:
            output.note(warning)

    def _cancel(self) -> None:
        turn = self._turn
        self._turn = None
        if turn is not None:
            self._session.call(tasks.cancel, turn.task["id"])
            print(file=sys.stderr)  # end the line after the terminal's ^C
            output.note("cancelled")
            self._confirmations.show(turn.task["id"])

    def _attach_or_clear(self, argument: str) -> None:
        if argument:
            self.attach(_path(argument))
        else:
            self._files.clear()
        names = ", ".join(path.name for path in self._files)
        output.note(f"the next message has {names or 'no file'}")

    # --- earlier conversations --------------------------------------------------------------------

    def _listed(self) -> list[ConversationInfo]:
        listing = tasks.conversations
        return self._session.call(listing, self._target, limit=LISTED_MAX, of_devices=True)

    def _list(self) -> None:
        found = self._listed()
        names = node_names(self._session)
        numbers = {info["context_id"]: str(number) for number, info in enumerate(found, start=1)}
        self._session.rows(
            found,
            lambda info: (
                numbers[info["context_id"]],
                shown_name(info, names),
                human.when(info["updated_ms"]),
                title_of(info),
                expiry_of(info),
            ),
            empty="no conversations",
        )
        if len(found) == LISTED_MAX:
            rest = "akshi-node task conversations --all"
            note_shortened(len(found), "conversation", rest, is_certain=False)

    def _resume(self, argument: str) -> None:
        found = self._listed()
        by_number = {str(number): info["context_id"] for number, info in enumerate(found, start=1)}
        name = by_number.get(argument, argument)
        others = [info["context_id"] for info in found if info.get("name") == name]
        if len(others) == 1 and not self._turns(name):  # a local conversation takes precedence
            (name,) = others
        if not self._turns(name):
            raise UsageError("type /resume followed by a number or name from /list")
        self._open(name)

    def _open(self, name: str) -> None:
        """Resume a conversation, and follow its last task if that is unfinished."""
        turns = shown_turns(self._turns(name))
        self._name = name
        self._turn = None
        last = next((turn for turn in reversed(turns) if turn["kind"] != "post"), None)
        if last and last["state"] and not TaskState(last["state"]).is_final:
            task = self._session.call(tasks.get, last["task_id"])
            self._turn = ChatTurn(self._session, self._keyboard, task, self._confirmations)
        if self._keyboard is not None and not self._session.as_json:
            has_posts = any(turn["kind"] == "post" for turn in turns)
            unread = self._posts.open(name) if has_posts else 0
            _print_history(turns[-max(REPEATED_MAX, unread) :])
        if last is None or self._turn is None:
            return
        if last["kind"] != "task":
            self._turn.skip_written()
        if not self._turn.task["question"]:
            self._follow(self._turn)

    def _turns(self, name: str) -> list[Turn]:
        return self._session.call(tasks.turns, self._target, name)


def _is_exact(text: str, command: operations.TypedCommand) -> bool:
    """Return whether `text` is one line, which starts with exactly the command's word."""
    word = f"/undo_{command.task}" if command.task else f"/{command.name}"
    return text.split(maxsplit=1)[0] == word and "\n" not in text


def _is_own(turn: Turn) -> bool:
    return turn["kind"] in {"task", "reply"}


def _print_history(turns: Sequence[Turn]) -> None:
    for turn, end in zip(turns, answers.describe_failed_turns(turns), strict=True):
        text = " ".join(
            (turn["text"], *(f"[{name}]" for name in _file_names(turn["message"]["parts"])))
        )
        if _is_own(turn):
            first, *more = text.split("\n")
            for line in (f"you> {first}", *(f"     {line}" for line in more)):
                output.print_wrapped(line)
        else:
            if turn["kind"] == "post":
                output.note(f"sent at {human.when(turn['at_ms'])}:")
            print_post(text, turn.get("reason", ""))
        if end:
            output.note(end)


def _file_names(parts: Sequence[dict[str, object]]) -> list[str]:
    files = (part for part in parts if kind_of(part) == "raw")
    return [str(part.get("filename") or "a file")[:60] for part in files]


def _path(typed: str) -> Path:
    """Parse a typed path, removing the quoting that terminals add to drag-and-dropped files."""
    with suppress(ValueError, OSError):
        if not Path(typed).exists() and len(words := shlex.split(typed)) == 1:
            typed = words[0]
    # pathlib's version raises for an unknown "~user"
    return Path(os.path.expanduser(typed))  # noqa: PTH111
