"""`.env` files are parsed as people save them, and only non-secret values are copied."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.authoring.dotenv import parse_dotenv
from akshi_mesh.commands.agents.env_files import environment_from
from akshi_mesh.errors import UsageError

TEXT = """\
export DRY_RUN=true # for now
# A comment

  NAME = "Zoë \\"Z\\" # 1"  # quoted
FOLDER='C:\\new'
COLOR=#fff
EMPTY= # nothing
PROMPT="one\\ntwo
THREE=3"
not an assignment
OPEN='never closed
LAST=a=b"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_parse_dotenv_handles_syntax_encodings_and_newlines(encoding, newline):
    parsed = parse_dotenv(TEXT.replace("\n", newline).encode(encoding))
    assert parsed.variables == {
        "DRY_RUN": "true",
        "NAME": 'Zoë "Z" # 1',
        "FOLDER": "C:\\new",
        "COLOR": "#fff",
        "EMPTY": "",
        "PROMPT": "one\ntwo\nTHREE=3",
        "LAST": "a=b",
    }
    assert parsed.invalid_lines == [10, 11]


@settings(max_examples=100, derandomize=True, deadline=None)
@given(st.binary() | st.text("A= \n\r#'\"\\").map(str.encode))
def test_parse_dotenv_accepts_arbitrary_bytes(data):
    parsed = parse_dotenv(data)
    assert len(parsed.variables) <= data.count(b"=")
    assert parsed.invalid_lines == sorted(set(parsed.invalid_lines))


@pytest.mark.parametrize(
    "line",
    [
        "DB_PASSWORD=abc",
        "SECRET_KEY_BASE=abc",
        "DATABASE_URL=postgres://me:pw@db/app",
        "CONNECTION=Server=db;Pwd=abc",
        "GITHUB=ghp_a8Kd93jfLq0zXw81nVb5",
        "OPENAI_BASE_URL=http://localhost:1/v1",
        "LD_PRELOAD=a.so",
        "DERIVED=x${MY_TOKEN}",
    ],
)
def test_secret_and_reserved_variables_are_named_but_not_copied(line, tmp_path, capsys):
    (tmp_path / ".env").write_text(f"MY_TOKEN=abc\nMAX_TOKENS=5\n{line}\n")
    assert environment_from(tmp_path, [".env"]) == {"MAX_TOKENS": "5"}
    name, _, value = line.partition("=")
    printed = capsys.readouterr().err
    assert f"{name} was not copied" in printed
    assert value not in printed


def test_later_files_take_precedence_and_references_are_expanded(tmp_path):
    (tmp_path / ".env").write_text("HOST=a\n")
    (tmp_path / ".env.local").write_text("HOST=b\nURL=http://${HOST}/\n")
    assert environment_from(tmp_path, [".env", ".env.local"]) == {"HOST": "b", "URL": "http://b/"}


def test_masked_files_are_named_and_nothing_is_copied_by_default(tmp_path, capsys):
    for name in (".env", ".npmrc"):
        (tmp_path / name).write_text("A=1\n")
    assert environment_from(tmp_path, []) == {}
    printed = " ".join(capsys.readouterr().err.split())
    assert ".env, .npmrc" in printed
    assert "--copy-env .env" in printed


@pytest.mark.parametrize(
    ("file", "why"), [(".env", "outside"), ("absent", "could not read"), ("many", "at most 32")]
)
def test_unusable_files_are_refused(file, why, tmp_path):
    folder = tmp_path / "agent"
    folder.mkdir()
    (tmp_path / "private").write_text("A=1\n")
    (folder / ".env").symlink_to(tmp_path / "private")
    (folder / "many").write_text("".join(f"V{number}=1\n" for number in range(33)))
    with pytest.raises(UsageError, match=why):
        environment_from(folder, [file])
