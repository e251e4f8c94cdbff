"""Secret values come from a prompt or stdin. The commands work with or without a node."""

import io
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from akshi_mesh.cli import secret_input
from akshi_mesh.cli.secret_input import ask_value
from akshi_mesh.errors import UsageError
from akshi_mesh.process import passphrase
from akshi_mesh.program.main import main
from akshi_mesh.storage.hold import AccessKind, place_hold
from identity.files import create_node_key

pytestmark = pytest.mark.slow("processes")

VALUE = "planted-s3cret/value+42"


class Input(io.TextIOWrapper):
    """A stdin with these bytes, which can act as a terminal."""

    def __init__(self, data: bytes, *, is_terminal: bool = False) -> None:
        super().__init__(io.BytesIO(data))
        self._is_terminal = is_terminal

    def isatty(self) -> bool:
        return self._is_terminal


Type = Callable[[bytes], None]


@pytest.fixture
def stdin(monkeypatch: pytest.MonkeyPatch) -> Type:
    def give(data: bytes) -> None:
        monkeypatch.setattr("sys.stdin", Input(data))

    return give


@pytest.fixture
def typing(monkeypatch: pytest.MonkeyPatch) -> Callable[..., list[str]]:
    """Return a function that types lines at a mock terminal and returns the prompts."""

    def give(*lines: str) -> list[str]:
        asked: list[str] = []
        rest = list(lines)

        def answer(prompt: str, *, is_hidden: bool) -> list[str]:
            assert is_hidden
            asked.append(prompt)
            return [rest.pop(0)]

        monkeypatch.setattr("sys.stdin", Input(b"", is_terminal=True))
        monkeypatch.setattr(passphrase, "read_paste", answer)
        monkeypatch.setattr(secret_input, "read_paste", answer)
        return asked

    return give


@pytest.mark.parametrize("end", [b"", b"\n", b"\r\n"])
def test_ask_value_strips_trailing_newline_from_stdin(stdin: Type, end: bytes) -> None:
    stdin(VALUE.encode() + end)
    assert ask_value("token") == VALUE


def test_ask_value_rejects_invalid_utf8_without_echoing_it(stdin: Type) -> None:
    stdin(b"planted\xff\xfe")
    with pytest.raises(UsageError) as refused:
        ask_value("token")
    assert "planted" not in repr(refused.value)
    assert refused.value.__cause__ is None
    assert refused.value.__suppress_context__


def test_ask_value_prompts_twice_on_terminal(typing: Callable[..., list[str]]) -> None:
    asked = typing(VALUE, VALUE)
    assert ask_value("token") == VALUE
    assert asked == ["value of token: ", "once more: "]
    typing(VALUE, "another")
    with pytest.raises(UsageError, match="differ"):
        ask_value("token")


def test_terminal_that_cannot_hide_the_value_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", Input(b"", is_terminal=True))
    with pytest.raises(UsageError, match="cannot hide"):
        ask_value("token")


@pytest.fixture
def home(tmp_path: Path) -> Path:
    path = tmp_path / "home"
    path.mkdir(mode=0o700)
    create_node_key(path)
    (path / "run").mkdir(mode=0o700)
    return path


Typed = Callable[..., tuple[int, str, str]]


@pytest.fixture
def cli(home: Path, capsys: pytest.CaptureFixture[str], stdin: Type) -> Typed:
    def run(*argv: str, value: str = VALUE) -> tuple[int, str, str]:
        stdin(value.encode())
        code = main([*argv, "--home", str(home)])
        out, err = capsys.readouterr()
        assert VALUE not in out + err
        return code, out, err

    return run


PLACE = ("--endpoint", "https://api.example.com/v1")


def test_guessable_value_causes_warning(cli: Typed) -> None:
    warning = "token can be guessed"
    assert warning in cli("secrets", "set", "token", *PLACE, value="Summer2024!Summer2024!")[2]
    assert warning in cli("secrets", "list")[2]
    assert warning not in cli("secrets", "rotate", "token")[2]
    assert warning in cli("secrets", "rotate", "token", value="a" * 20)[2]


def test_set_rotate_revoke_and_remove_without_a_node(cli: Typed) -> None:
    assert cli("secrets", "list")[2].startswith("akshi-node: note: no secrets")
    code, out, err = cli("secrets", "set", "token", *PLACE, "--method", "GET", "--agent", "reader")
    assert (code, out) == (
        0,
        "stored: token for reader at https://api.example.com/v1, as Authorization\n",
    )
    assert "the vault's key is stored in a file" in err
    code, out, err = cli("secrets", "list")
    assert out.split() == [
        "token", "reader", "GET", "https://api.example.com/v1", "Authorization", "ready", "-",
        "0", "uses", "file",
    ]  # fmt: skip
    assert cli("secrets", "revoke", "token", "--agent", "reader")[1].endswith("(revoked)\n")
    assert "revoked for reader" in cli("secrets", "list")[1]
    assert cli("secrets", "restore", "token", "--agent", "reader")[0] == 0
    assert cli("secrets", "revoke", "token")[2] == ""
    assert cli("secrets", "revoke", "token", "--agent", "reader")[2] == ""
    still = cli("secrets", "restore", "token", "--agent", "reader")[2]
    assert "is still revoked" in still
    assert still.endswith("secrets restore token\n")
    assert cli("secrets", "restore", "token")[2] == ""
    assert cli("secrets", "rotate", "token", value="another-long-value")[0] == 0
    code, out, err = cli("secrets", "list", "--json")
    row = json.loads(out)
    assert (row["name"], row["state"], row["key"]) == ("token", "ready", "file")
    assert cli("secrets", "remove", "token")[1] == "removed: token\n"
    assert cli("secrets", "remove", "token")[0] == 2


def test_list_shows_a_hold_until_it_is_confirmed(cli: Typed, home: Path) -> None:
    def states() -> list[str]:
        lines = cli("secrets", "list", "--json")[1].splitlines()
        return [json.loads(line)["state"] for line in lines]

    cli("secrets", "set", "kept", "--endpoint", "a.example")
    cli("secrets", "set", "leaked", "--endpoint", "b.example")
    cli("secrets", "revoke", "leaked")
    place_hold(home / "node.hold", [AccessKind.MONEY], "its database was repaired")
    assert states() == ["ready", "revoked"]
    place_hold(home / "node.hold", [AccessKind.SECRETS], "it was restored")
    assert states() == ["on hold", "revoked"]
    assert cli("secrets", "list")[2].endswith(f"--home {home} trust confirm\n")
    assert cli("trust", "confirm")[0] == 0
    assert states() == ["ready", "revoked"]


def test_set_needs_no_endpoint_if_config_names_one(cli: Typed, home: Path) -> None:
    (home / "runtime.toml").write_text('[[secrets]]\nname = "token"\nendpoint = "a.example"\n')
    assert "has no value" in cli("secrets", "list")[2]
    assert cli("secrets", "set", "token")[1].startswith(
        "stored: token for every agent at https://a"
    )


@pytest.mark.parametrize(
    ("words", "part"),
    [
        (("set", "token"), "needs an endpoint"),
        (("set", "token", "--method", "GET"), "need an --endpoint"),
        (("set", "token", "--endpoint", "https://*.example"), "expected one host"),
        (("set", "token", *PLACE, "--key", "tpm"), "--key expects"),
        (("set", "token", *PLACE, "--key", "keyring"), "keyring"),
        (("rotate", "token"), "no secret 'token'"),
        (("revoke", "token"), "no secret 'token'"),
    ],
)
def test_invalid_arguments_are_explained(cli: Typed, words: tuple[str, ...], part: str) -> None:
    code, out, err = cli("secrets", *words)
    assert code in {2, 3}
    assert part in err
    assert out == ""


def test_every_change_is_in_the_audit_log_of_the_home(cli: Typed, home: Path) -> None:
    from akshi_mesh.features.audit.reader import AuditReader
    from sync.storage.database import Database

    cli("secrets", "set", "token", *PLACE)
    cli("secrets", "revoke", "token")
    database = Database.read_only(str(home / "node.db"))
    records = [record for _, record in AuditReader(database).tail(limit=10)]
    database.close()
    assert [(r.event, r.code, r.fact("subject")) for r in records] == [
        ("secret", "set", "token"),
        ("secret", "revoked", "token"),
    ]


@pytest.mark.parametrize("verb", ["set", "rotate"])
def test_value_as_an_argument_is_refused_and_not_printed(
    home: Path, capsys: pytest.CaptureFixture[str], verb: str
) -> None:
    code = main(["secrets", verb, "token", "s3cret-on-the-line", "--home", str(home)])
    told = capsys.readouterr()
    assert code == 2
    assert "s3cret" not in told.out + told.err
    assert "use a different one" in told.err


def test_journal_list_works_on_home_that_only_has_secrets(
    cli: Typed, home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cli("secrets", "set", "token", *PLACE)[0] == 0
    assert (home / "node.db").exists()
    assert main(["journal", "list", "--home", str(home)]) == 0
    assert "no journals" in capsys.readouterr().err
