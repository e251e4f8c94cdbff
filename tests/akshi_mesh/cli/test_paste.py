"""A paste at a prompt is read whole or refused, and nothing of it is left for the shell."""

import os
import select
import termios
import tty
from functools import partial

import pytest

from akshi_mesh.cli import passphrase, paste
from akshi_mesh.errors import UsageError

KEY = "sk-" + "a1B2c" * 21


@pytest.fixture
def pasted(monkeypatch: pytest.MonkeyPatch):
    """Calls `ask` on a real terminal, where `text` is pasted at each prompt."""
    keyboard, terminal = os.openpty()
    monkeypatch.delenv(passphrase.FILE_VARIABLE, raising=False)

    def run(text: str, ask):
        def show(_: int, prompt: str) -> None:
            if prompt != "\n":
                os.write(keyboard, text.encode())

        monkeypatch.setattr(paste, "_show", show)
        before = termios.tcgetattr(terminal)
        try:
            return ask()
        finally:
            assert termios.tcgetattr(terminal) == before
            tty.setcbreak(terminal, termios.TCSANOW)
            assert not select.select([terminal], [], [], 0)[0], "the shell would get this"

    with os.fdopen(terminal) as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        yield run
    os.close(keyboard)


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_wrapped_key_is_joined(pasted, end: str) -> None:
    assert pasted(f"{KEY[:72]}{end}{KEY[72:]}{end}", partial(passphrase.ask_value, "key")) == KEY


@pytest.mark.parametrize(
    "ask", [partial(passphrase.ask_value, "key"), passphrase.ask, passphrase.ask_new]
)
def test_other_lines_are_refused(pasted, ask) -> None:
    with pytest.raises(UsageError, match="the pasted text has 2 lines"):
        pasted(f"my key:\n{KEY}\n", ask)


def test_a_visible_prompt_gets_all_lines(pasted) -> None:
    assert pasted("one\ntwo\nthree\n", partial(paste.read_paste, "? ")) == ["one", "two", "three"]
