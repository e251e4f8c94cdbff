"""Read multi-line messages and short answers from a terminal."""

import asyncio
import sys
import termios
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from prompt_toolkit import PromptSession
from prompt_toolkit.application import run_in_terminal
from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter
from prompt_toolkit.document import Document
from prompt_toolkit.filters import is_searching
from prompt_toolkit.history import InMemoryHistory
from prompt_toolkit.input.typeahead import clear_typeahead
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.output import create_output
from prompt_toolkit.output.vt100 import Vt100_Output
from prompt_toolkit.shortcuts import CompleteStyle

POLL_S: Final = 1.0  # how often to check for posts, or that a question is still open


class Keyboard:
    """Interactive input from the terminal. Tab completes `commands`."""

    def __init__(self, commands: Sequence[str]) -> None:
        self._output = create_output(always_prefer_tty=True)
        if isinstance(self._output, Vt100_Output):
            # Only menus need cursor position reports, and some terminals never send them.
            self._output.enable_cpr = False
        self._history = InMemoryHistory()
        self._messages = PromptSession[str](
            history=self._history,
            multiline=True,
            key_bindings=_enter_sends(),
            completer=_Completer(commands),
            complete_while_typing=False,
            complete_style=CompleteStyle.READLINE_LIKE,
            enable_suspend=True,
            output=self._output,
        )

    def remember(self, texts: Iterable[str]) -> None:
        """Add `texts`, oldest first, to the history for the arrow keys and Ctrl-R."""
        for text in texts:
            self._history.append_string(text)

    def message(self, label: str, *, poll: Callable[[], Callable[[], None] | None]) -> str | None:
        """Return the next message, or None after Ctrl-D. Raises KeyboardInterrupt for Ctrl-C.

        Meanwhile, `poll` is called regularly in a thread. It may return a function, which then
        prints above the prompt without disturbing what the user has typed.
        """

        async def print_news() -> None:
            while True:
                if show := await asyncio.to_thread(poll):
                    await run_in_terminal(show)
                await asyncio.sleep(POLL_S)

        def begin() -> None:
            self._messages.app.create_background_task(print_news())

        try:
            return self._messages.prompt([("bold", label)], pre_run=begin)
        except EOFError:
            return None

    def ask(self, question: str, *, is_open: Callable[[], bool] | None = None) -> str | None:
        """Prompt for one line. Return None on Ctrl-D, or "" once `is_open` returns False.

        Type-ahead is discarded, so that the user cannot approve something before seeing it.
        """
        prompt = PromptSession[str](output=self._output)
        termios.tcflush(sys.stdin, termios.TCIFLUSH)
        clear_typeahead(prompt.input)

        async def close_with_question() -> None:
            while is_open is None or await asyncio.to_thread(is_open):  # noqa: ASYNC110 - polls the node
                await asyncio.sleep(POLL_S)
            if not prompt.app.is_done:
                prompt.app.exit(result="")

        def begin() -> None:
            prompt.app.create_background_task(close_with_question())

        try:
            return prompt.prompt([("bold", question)], pre_run=begin).strip()
        except EOFError:
            return None


def _enter_sends() -> KeyBindings:
    """Return key bindings with which Enter sends a message and Alt-Enter inserts a newline.

    Newlines in pasted text do not send the message.
    """
    keys = KeyBindings()

    @keys.add("enter", filter=~is_searching)
    def send(event: KeyPressEvent) -> None:
        buffer = event.current_buffer
        if buffer.document.text_before_cursor.endswith("\\"):
            buffer.delete_before_cursor()
            buffer.insert_text("\n")
        else:
            buffer.validate_and_handle()

    @keys.add("escape", "enter")
    def new_line(event: KeyPressEvent) -> None:
        event.current_buffer.insert_text("\n")

    return keys


class _Completer(Completer):
    """Completes slash commands, and the path after /file and /save."""

    def __init__(self, commands: Sequence[str]) -> None:
        self._commands = commands

    def get_completions(
        self, document: Document, complete_event: CompleteEvent
    ) -> Iterator[Completion]:
        word, space, rest = document.text_before_cursor.partition(" ")
        if word in {"/file", "/save"} and space:
            paths = PathCompleter(expanduser=True)
            yield from paths.get_completions(Document(rest), complete_event)
        elif word and not space:
            yield from (
                Completion(name, -len(word)) for name in self._commands if name.startswith(word)
            )
