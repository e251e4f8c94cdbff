"""Parsing and validation of [[agents]] in runtime.toml."""

import pytest

from akshi_mesh.config.toml_text import Problem
from identity.trust import Capability
from sandbox.agent_spec import McpServerSpec
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.endpoint import METHODS, EndpointRule
from tests.akshi_mesh.config.reading import AGENT, DID, read, wrong

ALICE = "did:key:z6MkehRgf7yJbgaGfYsdoAsKdBPE3dj2CYhowQdcjqSJgvVd"
CAPS = "[agents.capabilities]\nhttp_fetch = true\njournal = true\n[agents.approval]\n"


def approval(text: str, *, before: str = "") -> dict[Capability, ApprovalRule]:
    (agent,) = read(before + AGENT + CAPS + text).agents
    return dict(agent.approval)


def test_approval_rule_may_be_a_boolean() -> None:
    assert approval("http_fetch = true") == {
        Capability.HTTP_FETCH: ApprovalRule("always"),
        Capability.JOURNAL: ApprovalRule("high"),
    }
    assert approval("http_fetch = false")[Capability.HTTP_FETCH] == ApprovalRule("never")


def test_section_approval_timeout_is_default_for_rules() -> None:
    written = approval(
        'timeout_secs = 60\nhttp_fetch = { when = "medium", timeout_s = 5, quorum = 2 }',
        before=f'[approval]\noperators = ["{ALICE}"]\n',
    )
    assert written == {
        Capability.HTTP_FETCH: ApprovalRule("medium", 5, 2),
        Capability.JOURNAL: ApprovalRule("high", 60),
    }


@pytest.mark.parametrize(
    ("text", "quorum"),
    [("", None), ("decision = true", 1), ("decision = false", 0), ("decision.quorum = 2", 2)],
)
def test_decision_setting_gives_the_quorum(text: str, quorum: int | None) -> None:
    (agent,) = read(f'[approval]\noperators = ["{ALICE}"]\n' + AGENT + CAPS + text).agents
    assert agent.decision_quorum == quorum


def test_approval_table_without_when_defaults_to_always() -> None:
    assert approval("http_fetch = { timeout_s = 9 }")[Capability.HTTP_FETCH].when == "always"


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ('http_fetch = "yes"', "'http_fetch' expects true or false"),
        ("http_fetch = { when = 'sometimes' }", "'when' expects"),
        ("http_fetch = { quorum = 2 }", "expects 1 to 1: this node is the only approver"),
        ("decision = { quorum = 2 }", "expects 1 to 1"),
        ("http_fetch = { quorum = 0 }", "expects 1 to 1"),
        ("http_fetch = { timeout_s = 0 }", "'timeout_s' expects 1 to 2592000"),
        ("http_fetch = { timeout_secs = 3 }", "write timeout_s here"),
        ("http_fetch = { who = 'me' }", "unknown key 'who'"),
        ("timeout_secs = 2592001", "'timeout_secs' expects"),
        ("http_fecth = true", "did you mean 'http_fetch'"),
    ],
)
def test_invalid_approval_rule_is_an_error(text: str, part: str) -> None:
    (problem,) = wrong(AGENT + CAPS + text)
    assert part in problem


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ("operators = ['did:web:alice']", "'operators' expects a name or did:key"),
        (f"operators = ['{DID}', '{DID}']", "appears twice"),
        ("spend = true", "write it under [agents.approval]"),
        ("operator = []", "did you mean 'operators'"),
    ],
)
def test_invalid_operators_are_errors(text: str, part: str) -> None:
    assert part in wrong("[approval]\n" + text)[0]


def test_approval_operators_are_parsed_as_dids() -> None:
    config = read(f'[approval]\noperators = ["{ALICE}"]')
    assert [str(did) for did in config.approval.operators] == [ALICE]
    assert read("").approval.operators == ()


GRANT = f"{AGENT}[agents.capabilities]\nhttp_fetch = true\n"


def places(allowed: str) -> list[str]:
    (agent,) = read(f"{GRANT}[agents.endpoints]\nallowed = {allowed}\n").agents
    return [str(rule) for rule in agent.endpoints]


def endpoint_problem(allowed: str) -> str:
    (line,) = wrong(f"{GRANT}[agents.endpoints]\nallowed = {allowed}\n")
    assert line.startswith("runtime.toml line 7: ")
    return line


def test_documented_endpoint_allowlist_is_accepted() -> None:
    """The example in host-capabilities, "Endpoint allowlists", verbatim."""
    assert places('["api.example.com", "cdn.example.com"]') == [
        "api.example.com",
        "cdn.example.com",
    ]


def test_endpoints_are_empty_by_default() -> None:
    (agent,) = read(GRANT).agents
    assert agent.endpoints == ()
    assert places("[]") == []


def test_endpoint_can_be_written_as_string() -> None:
    assert places('["private GET,POST http://db.local:8080/v1/"]') == [
        "private GET,POST http://db.local:8080/v1"
    ]


def test_endpoint_can_be_written_as_table() -> None:
    (agent,) = read(
        f"""{GRANT}[[agents.endpoints.allowed]]
host = "http://db.local"
port = 8080
path = "/v1/"
methods = ["post", "GET"]
private = true
redirects = true

[[agents.endpoints.allowed]]
host = "*.example.com"
"""
    ).agents
    assert agent.endpoints == (
        EndpointRule("db.local", "http", 8080, "/v1", ("GET", "POST"), True, True),
        EndpointRule("*.example.com", "https", 443, "/", METHODS, False, False),
    )


def test_endpoint_list_may_mix_strings_and_tables() -> None:
    assert places('["a.example", {host = "b.example:444/x"}]') == [
        "a.example",
        "b.example:444/x",
    ]


def test_endpoint_table_may_bind_secret() -> None:
    config = read(
        f"""{GRANT}[agents.endpoints]
allowed = [{{host = "api.example.com", path = "/v1", secret_env_var = "WEATHER_KEY"}}]
"""
    )
    (source,) = config.secrets
    assert (source.variable, source.binding.agent) == ("WEATHER_KEY", config.agents[0].name)
    assert source.binding.place == "https://api.example.com/v1"


@pytest.mark.parametrize(
    ("allowed", "why"),
    [
        ('"api.example.com"', "expects a list"),
        ("[1]", "expects text in quotes"),
        ('["http://127.1"]', "IP address"),
        ('["https://a@b.example"]', "user name"),
        ('["*"]', "host name"),
        ('["ftp://a.example"]', "http or https"),
        ("[{port = 80}]", "needs 'host'"),
        ('[{host = "a.example", port = 0}]', "expected a port"),
        ('[{host = "a.example", port = "80"}]', "whole number"),
        ('[{host = "a.example", path = "v1"}]', "%-encoding"),
        ('[{host = "a.example", path = "/../v1"}]', "segment"),
        ('[{host = "a.example/v1", path = "/v2"}]', "already specifies the path"),
        ('[{host = "private a.example"}]', "only a host name"),
        ('[{host = "a.example", methods = []}]', "leave it out"),
        ('[{host = "a.example", methods = ["TRACE"]}]', "expected methods"),
        ('[{host = "a.example", privat = true}]', "did you mean 'private'"),
        ('[{host = "a.example", domain = "b"}]', "write host"),
        ('[{host = "a.example", secret_env_var = ""}]', "environment variable"),
    ],
)
def test_invalid_endpoint_is_reported_with_its_line(allowed: str, why: str) -> None:
    assert why in endpoint_problem(allowed)


def test_number_of_endpoints_is_limited() -> None:
    many = ", ".join(f'"h{number}.example"' for number in range(257))
    assert "more than 256" in endpoint_problem(f"[{many}]")


MCP = AGENT + "capabilities.mcp = true\n"


def mcp_servers(text: str) -> tuple[tuple[McpServerSpec, ...], tuple[Problem, ...]]:
    config = read(MCP + text)
    return config.agents[0].mcp_servers, config.notes


def test_mcp_server_is_read_with_all_its_keys() -> None:
    servers, notes = mcp_servers("""
[[agents.mcp_servers]]
name = "files"
argv = ["venv/bin/python", "server.py"]
tools = ["read_*"]
env = ["LANG"]
read = ["server.py", "missing"]
write = ["data"]
network = true
timeout_secs = 5
memory_mb = 64
processes = 8
""")
    assert servers == (
        McpServerSpec(
            "files",
            argv=("/base/venv/bin/python", "server.py"),
            tools=("read_*",),
            env=("LANG",),
            read=("/base/server.py", "/base/missing"),
            write=("/base/data",),
            network=True,
            timeout_s=5.0,
            renews_timeout=False,
            memory_mb=64,
            processes=8,
        ),
    )
    assert [note.text for note in notes] == ["no file or directory /base/missing"]


def test_remote_mcp_server_without_tools_gets_note() -> None:
    servers, notes = mcp_servers(
        '[[agents.mcp_servers]]\nname = "far"\nurl = "https://example.org/mcp"\n'
    )
    assert servers == (McpServerSpec("far", url="https://example.org/mcp"),)
    assert "the agent can call none" in str(notes[0])


@pytest.mark.parametrize(
    ("lines", "line", "why"),
    [
        ('name = "a b"\nargv = ["/x"]', 2, "expected 1 to 64"),
        ('name = "x"', 1, "either an argv or a url"),
        ('name = "x"\nargv = ["npx -y a"]', 3, "expected the name or path of a program"),
        ('name = "x"\nargv = ["/x"]\nenv = ["AKSHI_HOME_DIR"]', 4, "cannot be passed"),
        ('name = "x"\nargv = ["/x"]\nread = [""]', 4, "empty"),
        ('name = "x"\nargv = ["/x"]\nreed = []', 4, "did you mean 'read'"),
        ('name = "x"\ncommand = "x"\nargv = ["/x"]', 3, "use argv"),
        ('name = "x"\nargv = ["/x"]\ntimeout_secs = 0', 4, "0.1 to 3600"),
    ],
)
def test_invalid_mcp_server_is_reported_with_its_line(lines: str, line: int, why: str) -> None:
    found = wrong(f"{MCP}[[agents.mcp_servers]]\n{lines}\n")
    place = f"runtime.toml line {line + MCP.count(chr(10))}: "
    assert any(problem.startswith(place) and why in problem for problem in found), found


def test_duplicate_mcp_server_is_an_error() -> None:
    server = '[[agents.mcp_servers]]\nname = "{}"\nargv = ["/x"]\ntools = ["a"]\n'
    assert "appears twice" in wrong(MCP + server.format("x") + server.format("X"))[0]


def test_number_of_mcp_servers_is_limited() -> None:
    server = '[[agents.mcp_servers]]\nname = "s{}"\nargv = ["/x"]\ntools = ["a"]\n'
    assert "more than 16" in wrong(MCP + "".join(server.format(n) for n in range(17)))[0]


def test_native_agent_has_source_directory_and_own_default_limits() -> None:
    text = '[[agents]]\nname = "clerk"\ntier = 2\ncommand = ["python", "agent.py"]\n'
    (agent,) = read(text).agents
    assert (agent.tier, agent.command, agent.wasm_path) == (2, ("python", "agent.py"), "")
    assert (agent.source, agent.memory_mb, agent.wall_clock_s) == ("/base/clerk", 512, 300.0)
    (agent,) = read(f'{text}source = "tools"\n[agents.limits]\nmemory_mb = 4096').agents
    assert (agent.source, agent.memory_mb) == ("/base/tools", 4096)


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ('command = ["python"]', "a native program requires tier = 2"),
        ("tier = 2", "tier 2 requires a command"),
        ("tier = true", "'tier' expects 1 or 2 or 3"),
        ('tier = "2"', "'tier' expects 1 or 2 or 3"),
        ('tier = 2\ncommand = [""]', "the name of the program is empty"),
        ('tier = 2\ncommand = ["python"]\nwasm_path = "x.wasm"', "mutually exclusive"),
        ("[agents.limits]\nmemory_mb = 4096", "expected 1 to 2048"),
    ],
)
def test_invalid_native_agent_settings_are_rejected(text: str, part: str) -> None:
    problems = wrong(f'[[agents]]\nname = "clerk"\n{text}')
    assert any(part in problem for problem in problems), problems


def test_explicit_limits_end_overlap_and_renewal():
    text = '[[agents]]\nname = "a"\nsource = "a.py"\n'
    (agent,) = read(text).agents
    assert (agent.keeps_slots, agent.renews_fuel, agent.renews_clock) == (False, True, True)
    (agent,) = read(text + "limits = {workers = 1, fuel = 9, wall_clock_s = 30}").agents
    assert (agent.keeps_slots, agent.renews_fuel, agent.renews_clock) == (True, False, False)


def test_default_limits_reset_on_progress_and_yield_to_explicit_limits():
    text = '[[agents]]\nname = "a"\nsource = "a.py"\ndefault_limits = {memory_mb = 256, fuel = 7}\n'
    (agent,) = read(text).agents
    assert (agent.memory_mb, agent.fuel, agent.renews_fuel) == (256, 7, True)
    (agent,) = read(text + "limits = {memory_mb = 2048, fuel = 9}").agents
    assert (agent.memory_mb, agent.fuel, agent.renews_fuel) == (2048, 9, False)
    assert "2048" in str(wrong(text.replace("256", "2049")))
    assert "workers" in str(wrong(text.replace("memory_mb", "workers")))


def test_timezone_and_switches_are_defaults_only_for_the_builtin_assistant():
    def settings(lines):
        (agent,) = read(f'[[agents]]\nname = "a"\n{lines}').agents
        return agent.timezone, agent.grant_tools, agent.long_jobs, agent.show_steps, agent.summarize

    off = ("", False, False, False, False)
    assert settings('builtin = "assistant"') == ("local", True, True, True, True)
    assert settings('builtin = "research"') == settings('source = "a.py"') == off
    switches = "grant_tools = false\nlong_jobs = false\nshow_steps = false\nsummarize = false"
    assert settings(f'builtin = "assistant"\ntimezone = ""\n{switches}') == off
