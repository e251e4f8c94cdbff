"""Validation of agent and MCP server configurations. Errors name the invalid key."""

import pytest

from akshi_mesh.features.notify import service as notify
from akshi_mesh.features.telemetry import service as telemetry
from sandbox.agent_spec import AgentSpec, McpServerSpec, mount_name
from sandbox.errors import MalformedInput
from tests.sandbox.fakes import spec

PROGRAM = ("/usr/bin/server",)


def test_agent_has_no_rights_by_default() -> None:
    plain = AgentSpec("reader", "reader.wasm")
    assert plain.capabilities == frozenset()
    assert plain.peers_allowed == plain.filesystem_allowed == ()
    assert (plain.memory_mb, plain.workers, plain.queue, plain.wall_clock_s) == (16, 1, 256, 30.0)
    assert not plain.share_originators


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(
            ("name", name)
            for name in (
                "",
                ".a",
                "-a",
                "route.x",
                "Rail.y",
                "a/b",
                "a b",
                "ä",
                "a" * 65,
                "..",
                "a\n",
            )
        ),
        *(("memory_mb", value) for value in (0, 2049, -1)),
        *(("fuel", value) for value in (0, 2**63)),
        *(("wall_clock_s", value) for value in (0, float("nan"), float("inf"), 86_401)),
        *(("workers", value) for value in (0, 9)),
        *(("queue", value) for value in (-1, 4_097)),
        *(("max_restarts", value) for value in (-1, 1_001)),
        *(("restart_backoff_s", value) for value in (0, float("nan"), 3_601)),
        ("wasi", "full"),
        ("wasi", "empty"),
        ("peers_allowed", ("self/a",) * 257),
        ("filesystem_allowed", ("/a",) * 257),
        ("filesystem_allowed", ("shelf",)),
        ("filesystem_allowed", ("/a/../b",)),
        ("filesystem_allowed", ("/a\0",)),
        ("filesystem_allowed", ("/a/shelf", "/b/shelf")),
        ("filesystem_allowed", ("/proc/self",)),
        ("filesystem_allowed", ("/sys",)),
        ("filesystem_allowed", ("/dev/",)),
    ],
)
def test_invalid_value_error_names_its_key(key: str, value: object) -> None:
    with pytest.raises(MalformedInput) as malformed:
        spec(**{key: value})
    assert malformed.value.key.replace(".", "_") == key


@pytest.mark.parametrize("name", [notify.SECRETS_USER, telemetry.SECRETS_USER])
def test_agent_cannot_use_a_name_reserved_for_a_service(name: str) -> None:
    with pytest.raises(MalformedInput, match="reserved"):
        spec(name=name)


def test_mount_name_is_the_last_path_component() -> None:
    assert mount_name("/srv/data/shelf/") == "shelf"
    assert mount_name("/") == "root"
    assert spec(filesystem_allowed=("/a/one", "/b/two", "/")).filesystem_allowed


@pytest.mark.parametrize(
    ("key", "values"),
    [
        ("name", {"name": "../up", "argv": PROGRAM}),
        ("argv", {"argv": ()}),
        ("argv", {"argv": PROGRAM, "url": "https://example.org/mcp"}),
        ("argv", {"argv": ("bin/server",)}),
        ("argv", {"argv": ("/usr/../bin/server",)}),
        ("argv", {"argv": ("/bin/a\0b",)}),
        ("argv", {"argv": ("/bin/a",) * 65}),
        ("url", {"url": "ftp://example.org"}),
        ("url", {"url": "https://exa mple.org"}),
        ("url", {"url": "https://example.org/", "network": True}),
        ("tools", {"argv": PROGRAM, "tools": ("röd",)}),
        ("tools", {"argv": PROGRAM, "tools": ("*a*b*c*d*",)}),
        ("tools", {"argv": PROGRAM, "tools": ("a",) * 129}),
        ("env", {"argv": PROGRAM, "env": ("A=B",)}),
        ("env", {"argv": PROGRAM, "env": ("AKSHI_PASSPHRASE",)}),
        ("env", {"argv": PROGRAM, "env": ("LD_PRELOAD",)}),
        ("read", {"argv": PROGRAM, "read": ("data",)}),
        ("read", {"argv": PROGRAM, "read": ("/",)}),
        ("write", {"argv": PROGRAM, "write": ("/a/../b",)}),
        ("write", {"argv": PROGRAM, "write": ("/a",) * 65}),
        ("timeout_s", {"argv": PROGRAM, "timeout_s": float("nan")}),
        ("memory_mb", {"argv": PROGRAM, "memory_mb": 0}),
        ("processes", {"argv": PROGRAM, "processes": 0}),
    ],
)
def test_invalid_mcp_server_is_refused(key: str, values: dict[str, object]) -> None:
    with pytest.raises(MalformedInput) as refused:
        McpServerSpec(**{"name": "files", **values})  # type: ignore[arg-type]
    assert refused.value.key == key


def test_mcp_server_without_tools_allows_none() -> None:
    assert not McpServerSpec("files", argv=PROGRAM).allows("read_file")


def test_tool_pattern_allows_matching_names() -> None:
    spec = McpServerSpec("files", argv=PROGRAM, tools=("read_*", "stat"))
    assert spec.allows("read_file")
    assert spec.allows("stat")
    assert spec.lists_exactly("stat")
    assert not spec.lists_exactly("read_file")
    assert not spec.allows("Read_file")
    assert not spec.allows("unread_file")
    assert not spec.allows("stat2")


def test_wildcard_does_not_allow_non_ascii_tool_names() -> None:
    assert not McpServerSpec("files", argv=PROGRAM, tools=("*",)).allows("rеad_file")  # Cyrillic


def test_server_accepts_and_validates_env_and_path_lists() -> None:
    spec = McpServerSpec("x", argv=PROGRAM, env=("HOME", "LANG"), read=("/a", "/b"), write=("/c",))
    assert spec.env == ("HOME", "LANG")
    for wrong in ({"env": ("HOME", "LD_AUDIT")}, {"read": ("/a", "b")}):
        with pytest.raises(MalformedInput):
            McpServerSpec("x", argv=PROGRAM, **wrong)  # type: ignore[arg-type]


@pytest.mark.parametrize("variable", [("LD_PRELOAD", "/x.so"), ("A B", "x"), ("A", "\0")])
def test_mcp_server_refuses_an_invalid_literal_variable(variable):
    with pytest.raises(MalformedInput):
        McpServerSpec("tools", argv=("server",), env_values=(variable,))


@pytest.mark.parametrize("name", ["LD_PRELOAD", "A B"])
def test_mcp_server_refuses_an_invalid_name_for_a_secret_variable(name):
    with pytest.raises(MalformedInput):
        McpServerSpec("tools", argv=("server",), env_secrets=((name, "token"),))
