"""`agents add --workspace` only adds agents that use the node's model, and explains refusals."""

import json
import shutil
import tomllib
from string import Template
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.commands.agents import coding as command
from akshi_mesh.features.agents import recipes
from akshi_mesh.process import npm
from akshi_mesh.process.indexes import Indexes
from akshi_mesh.process.toolchains import HostToolchain
from akshi_mesh.program.main import main
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native import workspace_jail
from sandbox.runtimes.obstacles import Obstacle
from tests import coding
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

AGENT = """#!/usr/bin/python3
import json, sys, urllib.request

if sys.argv[1] == "dies":
    sys.exit("no settings")
for line in sys.stdin:
    asked = json.loads(line)
    if asked["method"] == "session/prompt":
        try:
            urllib.request.urlopen(sys.argv[1], b"{}")
        except OSError:
            pass
    result = {"protocolVersion": 1, "sessionId": "s", "stopReason": "end_turn"}
    print(json.dumps({"id": asked["id"], "result": result}), flush=True)
"""


@pytest.fixture(scope="module")
def at():
    with world.directory() as parent:
        coding.repository(parent / "shop")
        (parent / "shop/below").mkdir()
        (parent / "program").mkdir()
        (parent / "program/agent").write_text(AGENT)
        (parent / "program/agent").chmod(0o755)
        (parent / "empty").mkdir()
        coding.git(parent / "empty", "init", "-q")
        yield parent


@pytest.fixture
def node(at, monkeypatch):
    """A stopped node."""
    monkeypatch.chdir(at)
    monkeypatch.setenv("XDG_DATA_HOME", str(at / "data"))
    rule = EndpointRule.parse("index https://index.example/simple")
    found = Indexes([rule], {"PIP_INDEX_URL": "https://index.example/simple"})
    monkeypatch.setattr(command, "find_indexes", lambda: found)
    with world.directory() as parent:
        yield world.node(parent, "ada")


def agents_of(node):
    return tomllib.loads(node.process.config.read_text()).get("agents", [])


def adding(start, *options):
    return "agents", "add", "program", "--workspace", "shop", "--command", start, *options


def test_add_custom_coding_agent_writes_accepted_package_indexes(node, at):
    done = node.must(*adding("./agent http://akshi.internal/v1/responses", "--indexes"))
    assert "exfiltration channel" in done.err
    (agent,) = agents_of(node)
    assert (agent["protocol"], agent["workspace"]) == ("acp", str(at / "shop"))
    assert agent["endpoints"]["allowed"] == ["index index.example/simple"]
    assert agent["environment"] == {"PIP_INDEX_URL": "https://index.example/simple"}
    assert "GET https://index.example" in agent["labels"]["allow"]


@pytest.mark.parametrize("flags", [("--indexes",), ()])
def test_toolchains_are_exposed_only_with_consent(node, at, flags):
    root = at / "empty"
    command.find_indexes().toolchains.append(HostToolchain(root / "bin/go", (root,)))
    assert f"and read {root}" in node.must(*adding("./agent dies", "--no-trial", *flags)).err
    (agent,) = agents_of(node)
    if flags:
        assert agent["read"] == [str(root)]
        assert agent["environment"]["PATH"].startswith(f"{at}/program:{root}/bin:")
    else:
        assert not agent.keys() & {"read", "environment"}


@pytest.mark.job("processes")
def test_noninteractive_add_grants_no_index_without_flag(node):
    assert "add it with --indexes" in node.must(*adding("./agent dies", "--no-trial")).err
    assert agents_of(node)[0]["capabilities"] == {"inference": True}
    assert "resume" not in agents_of(node)[0]


def test_resume_flag_is_written_to_config(node):
    node.must(*adding("./agent dies", "--no-trial", "--resume"))
    assert agents_of(node)[0]["resume"] is True


@pytest.mark.parametrize(("answer", "resumes"), [("", False), ("y", True)])
def test_terminal_turns_resume_on_only_with_a_yes(node, answer, resumes):
    command_line = adding("./agent dies", "--no-trial", "--no-indexes", "--home", str(node.home))
    with terminal(answer):
        assert main(list(command_line)) == 0
    assert agents_of(node)[0].get("resume", False) is resumes


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (adding("./agent dies"), "exit code 1: no settings"),
        (adding("./agent http://maker.example/chat"), "it tried to connect to maker.example"),
        (adding("./agent", "--copy-file", "calc.py"), "git does not ignore calc.py"),
        (adding("./agent", "--copy-file", "../program/agent"), "leads out of the repository"),
        (("agents", "add", "gone.toml", "--workspace", "shop"), "could not read the recipe"),
        (adding("./agent 'x"), "--command: no closing quotation"),
        (("agents", "add", "program", "--workspace", "shop"), "one of codex, opencode, qwen"),
        (("agents", "add", "opencode"), "agents add opencode --workspace DIR"),
        (("agents", "add", "assistant", "--resume"), "only applies with --workspace"),
        (("agents", "add", "assistant", "--indexes"), "only applies with --workspace"),
        (("agents", "add", "codex", "--workspace", "nowhere"), "no such directory"),
        (("agents", "add", "codex", "--workspace", "program"), "is not a git repository"),
        (("agents", "add", "codex", "--workspace", "shop/below"), "expected the root"),
        (("agents", "add", "codex", "--workspace", "empty"), "has no commit yet"),
        (("agents", "add", "codex", "--workspace", "shop", "--model", "x"), "has no model 'x'"),
        (("agents", "add", "opencode", "--workspace", "shop", "--name", "../x"), "name"),
    ],
)
def test_invalid_coding_agent_options_are_reported_and_write_nothing(node, at, words, why):
    done = node.type(*words)
    assert (done.code, why in done.err) == (2, True), done
    assert not agents_of(node)
    assert not list(at.glob("data/*/*"))


def test_add_reports_old_nodejs_and_unavailable_jail(node, monkeypatch):
    monkeypatch.setattr(npm, "node_of", lambda _: ("/usr/bin/node", 18))
    done = node.type("agents", "add", "qwen", "--workspace", "shop")
    assert "Qwen Code needs Node.js 22 or later, and /usr/bin/node is version 18" in done.err
    monkeypatch.setattr(workspace_jail, "probe", lambda: Obstacle("/proc is covered", "uncover it"))
    done = node.type("agents", "add", "qwen", "--workspace", "shop")
    assert "/proc is covered" in done.err
    assert "uncover it" in done.err


@pytest.mark.parametrize("name", recipes.names())
def test_recipe_pins_packages_and_configures_model(name, tmp_path, monkeypatch):
    wanted = []
    monkeypatch.setattr(npm, "install", lambda names, *_, **__: wanted.extend(names))
    (tmp_path / "home").mkdir()
    (tmp_path / "home/AGENTS.md").write_text("mine")
    recipes.CodingRecipe.named(name).install(tmp_path)
    assert all(package.rpartition("@")[2].replace(".", "").isdigit() for package in wanted)
    (template,) = (tmp_path / "home").glob(f".*/**/*{recipes.TEMPLATE_SUFFIX}")
    values = {"model": "large", "context_tokens": 32_768, "answer_tokens": 8_192}
    values |= {"prompt_tokens": 24_576, "images": "true", "modalities": '["text", "image"]'}
    values |= {"coarse_context_tokens": 32_768}
    read = json.loads if template.stem.endswith(".json") else tomllib.loads
    settings = str(read(Template(template.read_text()).substitute(values)))
    assert all(expected in settings for expected in ("large", recipes.MODELS_URL, "32768", "image"))
    assert (tmp_path / "home/AGENTS.md").read_text() == "mine"


def test_recipe_makes_bundled_ripgrep_executable(tmp_path, monkeypatch):
    recipe = recipes.CodingRecipe.named("qwen")
    program = tmp_path / npm.MODULES / recipe.package / "vendor/ripgrep/x64-linux/rg"

    def install(*_, **__):
        program.parent.mkdir(parents=True)
        program.touch(0o644)

    monkeypatch.setattr(npm, "install", install)
    recipe.install(tmp_path)
    assert program.stat().st_mode & 0o111 == 0o111


def test_add_reports_missing_required_program(node, at, monkeypatch):
    def install(_, folder, **__):
        shutil.copytree(at / "program", folder / npm.MODULES / "it")

    tools = {"git": "git", "no-such-program": "ripgrep"}
    recipe = recipes.CodingRecipe("It", "1", {"any": "it"}, "agent", tools=tools)
    monkeypatch.setattr(recipes.CodingRecipe, "named", lambda _: recipe)
    monkeypatch.setattr(npm, "install", install)
    monkeypatch.setenv("XDG_DATA_HOME", str(at / "other-data"))
    with world.running(node):
        done = node.must("agents", "add", "opencode", "--workspace", "shop", "--no-trial")
    assert done.out == "opencode needs ripgrep\n"
    assert "install ripgrep" in done.err.splitlines()[-1]
    assert agents_of(node)[0]["environment"] == {"OPENAI_MODEL": "default"}


@pytest.mark.parametrize("reply", [b"n\n", b"\n"])
def test_declining_a_recipe_file_at_a_terminal_installs_nothing(node, at, monkeypatch, reply):
    install = Mock()
    monkeypatch.setattr(npm, "install", install)
    monkeypatch.setattr(command, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    (at / "declined.toml").write_text(
        'title = "It"\nversion = "1.0.0"\npackages.any = "it"\nprogram = "agent"'
    )
    done = node.type("agents", "add", "declined.toml", "--workspace", "shop", stdin=reply)
    install.assert_not_called()
    assert "Install it?" in done.err
    assert done.code == 3
    assert agents_of(node) == []


def test_a_recipe_file_is_shown_and_installed_only_after_consent(node, at, monkeypatch):
    def install(_, folder, **__):
        shutil.copytree(at / "program", folder / npm.MODULES / "it")

    monkeypatch.setattr(npm, "install", install)
    monkeypatch.setenv("XDG_DATA_HOME", str(at / "recipe-data"))
    (at / "shop/.gitignore").write_text(".env")
    (at / "mine.toml").write_text(
        'title = "\\u001b[2J"\nversion = "1.0.0"\npackages.any = "it"\nprogram = "agent"'
    )
    words = ("agents", "add", "mine.toml", "--workspace", "shop", "--no-trial")
    refused = node.type(*words)
    assert refused.code == 3
    assert "it@1.0.0" in refused.err
    assert "clones will not have .env; " in refused.err
    assert "\x1b" not in refused.err
    assert not (at / "recipe-data").exists()

    assert "can read .env" in node.must(*words, "--accept-recipe", "--copy-file", "./.env").err
    (agent,) = agents_of(node)
    assert (agent["name"], agent["copy_files"]) == ("mine", [".env"])
