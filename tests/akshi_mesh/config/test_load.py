"""Loading runtime.toml: ownership and permission checks, encodings and relative paths."""

import contextlib
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.config.load import DiskFiles, load_config, placed, read_config
from akshi_mesh.config.model import Config
from akshi_mesh.config.toml_text import ConfigError, decode_text
from akshi_mesh.errors import UsageError
from tests.inaccessible import inaccessible

pytestmark = pytest.mark.slow("processes")

AGENT = '[[agents]]\nname = "a"\nwasm_path = "agents/a.wasm"\n'


def write(directory: Path, text: str) -> Path:
    (directory / "agents").mkdir()
    (directory / "agents" / "a.wasm").write_bytes(b"")
    path = directory / "runtime.toml"
    path.write_text(text)
    return path


def test_paths_are_relative_to_the_file(tmp_path: Path) -> None:
    config = load_config(write(tmp_path, AGENT), home=tmp_path / "home")
    assert config.agents[0].wasm_path == str(tmp_path / "agents" / "a.wasm")
    assert config.source == str(tmp_path / "runtime.toml")


def test_load_config_ignores_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A file there could grant capabilities to agents from an untrusted repository."""
    write(tmp_path, AGENT)
    monkeypatch.chdir(tmp_path)
    assert load_config(None, home=tmp_path / "home").agents == ()
    assert load_config(None, home=tmp_path / "home").source is None
    assert len(load_config(None, home=tmp_path).agents) == 1


def test_inaccessible_home_does_not_get_the_defaults(tmp_path: Path) -> None:
    with inaccessible(tmp_path), pytest.raises(UsageError, match="permission denied"):
        load_config(None, home=tmp_path)


@pytest.mark.parametrize(
    ("mode", "remedy"), [(0o646, "o-w"), (0o664, "g-w"), (0o620, "g-w"), (0o666, "go-w")]
)
@pytest.mark.parametrize("place", ["", "runtime.toml"])
def test_load_config_refuses_a_file_that_others_may_write(
    tmp_path: Path, mode: int, remedy: str, place: str
) -> None:
    """This includes a directory in which they could replace the file. The hint works as printed."""
    path = write(tmp_path, AGENT)
    (tmp_path / place).chmod(mode | (0 if place else 0o700))
    with pytest.raises(UsageError, match="writable by other users") as refused:
        load_config(path, home=tmp_path)
    assert refused.value.hint == f"chmod {remedy} {tmp_path / place}"
    subprocess.run(refused.value.hint, shell=True, check=True)
    assert load_config(path, home=tmp_path).agents


@pytest.mark.parametrize("key", ["filesystem.allowed", "read", "write"])
@pytest.mark.parametrize("path", ["work/out", "link/out", "work/out/deep", "other/../work/out"])
def test_load_config_refuses_a_path_that_an_mcp_server_could_replace(
    tmp_path: Path, key: str, path: str
) -> None:
    """`work/out` could be a symlink to any path by the time that the node reads it again."""
    (tmp_path / "home" / "deep").mkdir(parents=True)
    (tmp_path / "other").mkdir()
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "out").symlink_to(tmp_path / "home")
    (tmp_path / "link").symlink_to("work")

    def allowing(place: str) -> str:
        agent = f'{AGENT}filesystem.allowed = ["{place}"]\n' if "." in key else AGENT
        reading = (
            ""
            if "." in key
            else f'[[agents.mcp_servers]]\nname = "b"\nargv = ["/b"]\n{key} = ["{place}"]\n'
        )
        return (
            f'{agent}[[agents.mcp_servers]]\nname = "a"\nargv = ["/a"]\nwrite = ["work"]\n{reading}'
        )

    with pytest.raises(ConfigError, match="could replace"):
        load_config(write(tmp_path, allowing(path)), home=tmp_path)
    (tmp_path / "runtime.toml").write_text(allowing("work"))
    assert load_config(tmp_path / "runtime.toml", home=tmp_path).agents


def test_load_config_checks_the_folder_of_a_links_target(tmp_path: Path) -> None:
    (tmp_path / "open").mkdir()
    (tmp_path / "open" / "runtime.toml").write_text("[mesh]\n")
    (tmp_path / "link.toml").symlink_to("open/runtime.toml")
    assert load_config(tmp_path / "link.toml", home=tmp_path)
    (tmp_path / "open").chmod(0o777)
    with pytest.raises(UsageError, match="writable by other users"):
        load_config(tmp_path / "link.toml", home=tmp_path)
    # Sticky like /tmp, so users cannot replace each other's files.
    (tmp_path / "open").chmod(0o1777)
    assert load_config(tmp_path / "link.toml", home=tmp_path)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
@pytest.mark.parametrize("place", ["", "runtime.toml"])
def test_load_config_refuses_a_file_of_another_user(tmp_path: Path, place: str) -> None:
    path = write(tmp_path, AGENT)
    os.chown(tmp_path / place, 65_534, -1)
    with pytest.raises(UsageError, match="belongs to user 65534") as refused:
        load_config(path, home=tmp_path)
    assert refused.value.hint == f"chown 0 {tmp_path / place}"


@pytest.mark.parametrize(
    "save",
    [
        lambda text: b"\xef\xbb\xbf" + text.encode(),
        lambda text: text.replace("\n", "\r\n").encode(),
        lambda text: text.replace("\n", "\r").encode(),
        lambda text: text.encode() + b"\x1a",
        lambda text: text.encode() + b"\r\n\x1a\r\n",
        lambda text: text.replace(" = ", "\t=\t").encode(),
        lambda text: text.rstrip().encode(),
    ],
    ids=["mark", "crlf", "cr", "end-of-file", "crlf-end-of-file", "tabs", "no-last-line-end"],
)
def test_load_config_accepts_bom_and_crlf(tmp_path: Path, save: Callable[[str], bytes]) -> None:
    path = write(tmp_path, "")
    path.write_bytes(save(AGENT))
    assert load_config(path, home=tmp_path).agents[0].name == "a"


@pytest.mark.parametrize(
    ("data", "told"),
    [
        (AGENT.encode("utf-16"), "line 1: saved as utf-16: save it as utf-8"),
        (AGENT.encode("utf-16-le"), "line 1: not a text file, or saved as utf-16"),
        (AGENT.encode("utf-32"), "line 1: saved as utf-32"),
        (b"# fine\n# \xff\n", "line 2: column 3: byte 0xff is not utf-8: save it as utf-8"),
        ('[mesh]\nnetwork = "hôtel"'.encode("latin-1"), "line 2: column 13: byte 0xf4"),
        ("[[agents]]\nname = “a”".encode(), "line 2: not toml: column 8: “"),
        ('[[agents]]\nname = "a”\n'.encode(), "line 2: not toml: column 10: ”"),
        ("[mesh]\nlisten = 'off’\n".encode(), "line 2: not toml: column 14: ’"),
        ("[mesh]\nlisten\u00a0= 'off'".encode(), "line 2: not toml: column 7: no-break space"),
    ],
)
def test_load_config_names_line_and_column_of_bad_characters(
    tmp_path: Path, data: bytes, told: str
) -> None:
    path = tmp_path / "x.toml"
    path.write_bytes(data)
    with pytest.raises(ConfigError) as refused:
        load_config(path, home=tmp_path)
    assert str(refused.value).startswith(f"x.toml {told}")


@given(st.binary())
def test_arbitrary_bytes_give_config_or_config_error(data: bytes) -> None:
    with contextlib.suppress(ConfigError):
        read_config(decode_text(data, file="f"), file="f", files=DiskFiles(Path("/")))


def test_load_config_reports_a_missing_file(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="no such file"):
        load_config(tmp_path / "none.toml", home=tmp_path)
    with pytest.raises(UsageError, match="is a directory"):
        load_config(tmp_path, home=tmp_path)


def test_default_config_listens_on_loopback_and_has_no_agents(tmp_path: Path) -> None:
    config = load_config(None, home=tmp_path)
    assert str(config.mesh.listen) == "127.0.0.1:4820"
    assert isinstance(config, Config)
    assert config.agents == ()


def test_placed_resolves_path_except_its_last_component(tmp_path: Path) -> None:
    (tmp_path / "data" / "v3").mkdir(parents=True)
    (tmp_path / "shelf").symlink_to("data/v3")
    (tmp_path / "up").symlink_to("data")
    assert placed("shelf", base=tmp_path) == str(tmp_path / "shelf")
    assert placed("up/v3", base=tmp_path) == str(tmp_path / "data" / "v3")
    assert placed("data/../shelf", base=tmp_path) == str(tmp_path / "shelf")
    assert placed("data/..", base=tmp_path) == str(tmp_path)
    assert placed("/srv/x", base=tmp_path) == "/srv/x"
    assert placed("~/x", base=tmp_path) == str(Path("~/x").expanduser())
