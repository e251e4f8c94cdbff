"""Text pasted at a prompt is read completely or rejected, and none of it reaches the shell."""

import os
import select
import termios
import tty
from functools import partial

import pytest

from akshi_mesh.cli import secret_input
from akshi_mesh.errors import UsageError
from akshi_mesh.process import passphrase, paste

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
def test_pasted_key_wrapped_over_two_lines_is_joined(pasted, end: str) -> None:
    assert pasted(f"{KEY[:72]}{end}{KEY[72:]}{end}", partial(secret_input.ask_value, "key")) == KEY


@pytest.mark.parametrize(
    "ask", [partial(secret_input.ask_value, "key"), passphrase.ask, passphrase.ask_new]
)
def test_multiline_paste_at_secret_prompt_is_rejected(pasted, ask) -> None:
    with pytest.raises(UsageError, match="the pasted text has 2 lines"):
        pasted(f"my key:\n{KEY}\n", ask)


def test_visible_prompt_reads_all_pasted_lines(pasted) -> None:
    assert pasted("one\ntwo\nthree\n", partial(paste.read_paste, "? ")) == ["one", "two", "three"]
