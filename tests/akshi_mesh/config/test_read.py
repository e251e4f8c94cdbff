"""runtime.toml is either parsed completely or rejected with the number of the invalid line."""

import tomllib
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from akshi_mesh.config.model import Config, JournalConfig, MeshConfig
from akshi_mesh.config.toml_text import CONFIG_CHARS_MAX, ConfigError
from akshi_mesh.transport.address import Address
from tests.akshi_mesh.config.reading import AGENT, DID, read, wrong


def test_read_config_accepts_the_owners_example() -> None:
    """The example in host-capabilities, "Declaring capabilities", verbatim."""
    config = read(
        """
[[agents]]
name = "researcher"
wasm_path = "researcher.wasm"

[agents.capabilities]
inference = true
journal = true
http_fetch = true
database = true
a2a = true
mcp = true
"""
    )
    (agent,) = config.agents
    assert agent.name == "researcher"
    assert agent.wasm_path == "/base/researcher.wasm"
    granted = {"inference", "journal", "http_fetch", "database", "a2a", "mcp"}
    assert agent.capabilities == granted
    assert agent.peers_allowed == ()


def test_feature_config_section_needs_only_a_dataclass(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    feature = SimpleNamespace(SECTIONS={"journal": JournalConfig})
    monkeypatch.setattr("akshi_mesh.config.load.each", lambda _: [feature])
    assert read('[journal]\nname = "notes"').section(JournalConfig).name == "notes"


def test_empty_configuration_grants_nothing() -> None:
    (agent,) = read(AGENT).agents
    assert agent.capabilities == frozenset()
    assert replace(read(""), notes=()) == Config()


def test_read_config_parses_every_section() -> None:
    config = read(
        f"""
[mesh]
listen = "0.0.0.0:4821"
network = "home"
peers = ["{DID}@10.0.0.2:4820"]
durability = "power"
[sandbox]
minimum = "process"
[telemetry]
log_level = "debug"
log_format = "json"
[[journals]]
name = "answers"
scope = "mesh"
{AGENT}
wasi = "none"
share_originators = true
max_restarts = 3
restart_backoff_secs = 1
[agents.capabilities]
a2a = true
filesystem = true
[agents.peers]
allowed = ["self/*", "bob/read*", "{DID}/x"]
[agents.filesystem]
allowed = ["/srv/shelf"]
[agents.limits]
memory_mb = 64
fuel = 1000
wall_clock_s = 2.5
workers = 2
queue = 8
"""
    )
    assert config.notes == ()
    assert config.mesh.listen == Address("0.0.0.0", 4821)
    assert [str(peer) for peer in config.mesh.peers] == [f"{DID}@10.0.0.2:4820"]
    assert (config.mesh.network, config.mesh.durability) == ("home", "power")
    assert config.sandbox.minimum == "process"
    assert (config.telemetry.log_level, config.telemetry.log_format) == ("debug", "json")
    assert [(journal.name, journal.scope) for journal in config.journals] == [("answers", "mesh")]
    (agent,) = config.agents
    assert agent.peers_allowed == ("self/*", "bob/read*", f"{DID}/x")
    assert agent.filesystem_allowed == ("/srv/shelf",)
    assert (agent.memory_mb, agent.fuel, agent.wall_clock_s) == (64, 1000, 2.5)
    assert (agent.workers, agent.queue, agent.max_restarts) == (2, 8, 3)
    assert (agent.restart_backoff_s, agent.wasi, agent.share_originators) == (1.0, "none", True)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            AGENT + "[agents.capabilities]\njournal = true\na2a = false\nhttp_fecth = true\n",
            "runtime.toml line 7: unknown key 'http_fecth' (did you mean 'http_fetch'?)",
        ),
        ("\nfoo = 1\n", "runtime.toml line 2: unknown key 'foo'"),
        (
            AGENT + '[agents.capabilities]\na2a = "yes"\n',
            "runtime.toml line 5: 'a2a' expects true or false, not text 'yes'",
        ),
        (
            '[mesh]\npeers = [\n  "nobody",\n]\n',
            "runtime.toml line 3: 'peers' expects did:key:…[@HOST:PORT]: "
            "address 'nobody': expected did:key:z…",
        ),
        (
            "[mesh]\npeers = [\n  1,\n]\n",
            "runtime.toml line 3: 'peers' expects text in quotes, not the whole number 1",
        ),
        (
            "[mesh]\nlisten_addr = '0.0.0.0:4820'\n",
            "runtime.toml line 2: 'listen_addr' is not a key here; write listen = \"HOST:PORT\"",
        ),
        (AGENT + AGENT, "runtime.toml line 5: agent 'reader' appears twice"),
        (
            AGENT + AGENT.replace("reader", "Reader", 1),
            "runtime.toml line 5: agent 'Reader' appears twice",
        ),
        ("[[agents]]\nwasm_path = 'a'\n", "runtime.toml line 1: [[agents]] needs 'name'"),
        ("[[agents]]\n", "runtime.toml line 1: [[agents]] needs 'name'"),
        (
            AGENT + "[agents.limits]\nmemory_mb = 2049\n",
            "runtime.toml line 5: limits.memory_mb: expected 1 to 2048, not 2049",
        ),
        (
            AGENT + "[agents.limits]\nwall_clock_s = nan\n",
            "runtime.toml line 5: limits.wall_clock_s: expected 0.001 to 86400.0, not nan",
        ),
        ("a = \n", "runtime.toml line 1: not toml: invalid value"),
        ("listen = off", 'runtime.toml line 1: not toml: invalid value: write text in quotes, '
         'as in "off"'),
        ("a = 1\nb = [", "runtime.toml line 2: not toml: unexpected end of file"),
        ("agents = 1", "runtime.toml line 1: 'agents' expects tables [[agents]], "
         "not the whole number 1"),
        ("mesh = 1", "runtime.toml line 1: 'mesh' expects a table [mesh], not the whole number 1"),
        ("a = " + "[" * 5000, "runtime.toml line 1: the file's values are nested too deeply"),
        ("[mesh]\nnetwork = ''", "runtime.toml line 2: 'network' expects 1 to 64 characters"),
    ],
)  # fmt: skip
def test_error_names_the_line(text: str, message: str) -> None:
    assert wrong(text) == [message]


def test_all_errors_are_reported_in_order() -> None:
    text = "[mesh]\nlisten = 'x'\n[telemetry]\nlog_level = 'loud'\n[sandbox]\nminimum = true\n"
    assert [line.split(":")[0] for line in wrong(text)] == [
        "runtime.toml line 2",
        "runtime.toml line 4",
        "runtime.toml line 6",
    ]


@pytest.mark.parametrize(
    ("text", "line", "part"),
    [
        (AGENT + "[agents.spend]\ndaily_budget_usd = 1.0", 4, "'spend' and 'inference' are off"),
        ("[telemetry]\notel_protocol = 'x'", 2, "'otel_protocol' is not in this release"),
        (AGENT + "[agents.capabilities]\nspend = true", 5, "cannot spend anything"),
        (AGENT + "[agents.capabilities]\na2a = true", 5, "so it can reach nothing"),
        (AGENT + "[agents.peers]\nallowed = ['self/x']", 4, "has no effect: 'a2a' is off"),
        (AGENT + "[agents.approval]\na2a = true", 5, "no approval is needed: 'a2a' is off"),
        (
            AGENT
            + "[agents.capabilities]\nfilesystem = true\n[agents.filesystem]\nallowed=['missing']",
            7,
            "no directory /base/missing",
        ),
    ],
)
def test_settings_without_effect_cause_a_note(text: str, line: int, part: str) -> None:
    notes = read(text).notes
    assert [note.line for note in notes if part in note.text] == [line]


def test_approval_table_that_lost_its_last_rule_causes_no_note() -> None:
    table = "[agents.approval]\nhttp_fetch = { when = 'high', allow = [] }"
    assert read(AGENT + table).notes == read(AGENT).notes


def test_command_line_wins_over_the_file() -> None:
    written = read(f'[mesh]\nlisten = "127.0.0.1:1"\npeers = ["{DID}", "{DID}"]')
    typed = written.with_command_line(listen="127.0.0.1:2", peers=(DID, f"{DID}@h:3"))
    assert typed.mesh.listen == Address("127.0.0.1", 2)
    assert [str(peer) for peer in typed.mesh.peers] == [DID, f"{DID}@h:3"]
    assert written.with_command_line(listen=None, peers=()).mesh.listen == written.mesh.listen
    assert written.with_command_line(listen="off", peers=()).mesh.listen is None
    assert MeshConfig().listen == Address("127.0.0.1", 4820)


def test_oversized_config_file_is_rejected() -> None:
    assert "longer than" in wrong("#" * (CONFIG_CHARS_MAX + 1))[0]


bare = st.text("abcdefghijklmnopqrstuvwxyz_", min_size=1, max_size=12)
KNOWN = (
    "agents name wasm_path capabilities a2a journal peers allowed limits memory_mb fuel mesh "
    "listen network sandbox minimum journals scope telemetry log_level approval filesystem "
    "wall_clock_s workers spend mcp_servers dashboard runtime"
)
VALUES = [
    *("true", "false", "1", "-3", "1.5", "nan", "inf", '"x"', '"a.wasm"', "'self/*'", '"mesh"'),
    *('"jail"', "1979-05-27", "07:32:00", '"""a\nb"""', '"\\u0000"', "[]", "{}", "9" * 30),
    *('["self/x"]', "[1, 2]", '{ name = "x" }', f'"{DID}"', '"127.0.0.1:1"'),
]
keys = st.one_of(bare, st.sampled_from(KNOWN.split()))
scalars = st.one_of(st.sampled_from(VALUES), bare.map(lambda text: f'"{text}"'))
dotted = st.lists(keys, min_size=1, max_size=3).map(".".join)
statements = st.one_of(
    st.builds("{} = {}".format, dotted, scalars),
    dotted.map("[{}]".format),
    dotted.map("[[{}]]".format),
    st.sampled_from(["[[agents]]", "[agents.capabilities]", "[mesh]", "# note", ""]),
)
texts = st.one_of(st.text(max_size=60), st.lists(statements, max_size=12).map("\n".join))


@given(texts)
@example("a = " + "9" * 5000)
@example("a.b = 1\n[a]\nb.c = 2")
@example('"" = 1')
def test_arbitrary_text_gives_config_or_error_with_line_number(text: str) -> None:
    """Any input yields a `Config`, or a one-line `ConfigError` with a position."""
    try:
        read(text)
    except ConfigError as caught:
        error = caught
    else:
        return
    assert error.line is not None
    assert 1 <= error.line <= text.count("\n") + 1
    assert "\n" not in str(error)


@given(texts)
def test_every_key_has_a_line_number(text: str) -> None:
    """The line scanner and tomllib find the same keys."""
    from akshi_mesh.config.toml_text import KeyPath, key_lines

    try:
        values = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return

    def paths(value: object, at: KeyPath) -> set[KeyPath]:
        found = {at}
        if isinstance(value, dict):
            for key, item in value.items():
                found |= paths(item, (*at, key))
        if isinstance(value, list):
            for number, item in enumerate(value):
                found |= paths(item, (*at, number))
        return found

    assert set(key_lines(text)) == paths(values, ()) - {()}


@pytest.mark.parametrize(
    ("value", "remedy"),
    [
        *((word, "in quotes") for word in ("off", "no", "/home/x", "~/x", "[off, 1]")),
        *((word, "in quotes") for word in ("127.0.0.1:80", "7d", "1.00EUR", "sk-secret")),
        *((rf'"C:\{name}"', "in single quotes") for name in ("users", "Users", "x", "data")),
        ("True", "in lower case"),
        ("FALSE # not", "in lower case"),
    ],
)
def test_invalid_toml_value_has_advice(value: str, remedy: str) -> None:
    with pytest.raises(ConfigError, match=remedy) as refused:
        read(f"[mesh]\nlisten = {value}\n")
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize("line", ["a = ", "a = # x", "a = 01", 'a = "x" "y"', "a = [1,,2]"])
def test_other_toml_errors_have_no_advice(line: str) -> None:
    with pytest.raises(ConfigError) as refused:
        read(line)
    assert "quotes" not in str(refused.value)
