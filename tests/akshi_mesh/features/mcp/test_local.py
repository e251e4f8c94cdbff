"""A local server finds its program and libraries, or the owner is told why not."""

import shutil
import sys

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.config.load import DiskFiles, read_config
from akshi_mesh.config.toml_text import ConfigError
from akshi_mesh.features.mcp.local import policy_of
from akshi_mesh.features.mcp.pins import read_listing
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import ActFailed
from tests.akshi_mesh.features.mcp.world import AGENT, World, honest

pytestmark = pytest.mark.slow("processes")


def written(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


def test_nodejs_script_policy_includes_modules_and_nvm_binary(tmp_path):
    modules, nvm = tmp_path / "project/node_modules", tmp_path / "nvm/v22/bin"
    script = written(modules / ".pnpm/a/node_modules/a/cli.js", "#!/usr/bin/env node\n")
    written(modules / ".bin/other")
    (modules / ".bin/a").symlink_to(script)
    shutil.copy("/bin/true", written(nvm / "node"))
    environ = {"PATH": f"{modules}/.bin:{nvm}"}
    policy = policy_of(McpServerSpec("a", ("a",)), hidden=(), trusted=(), environ=environ)
    assert policy.argv == (f"{modules}/.bin/a",)
    assert {str(modules), str(nvm / "node")} <= set(policy.run)
    assert str(modules.parent) not in policy.run
    assert dict(policy.env)["PATH"].startswith(str(nvm))
    assert policy.jit_bytes == 512 << 20


def test_other_programs_get_no_memory_for_a_jit_compiler():
    policy = policy_of(McpServerSpec("a", ("/bin/true",)), hidden=(), trusted=(), environ={})
    assert policy.jit_bytes == 0


@pytest.mark.parametrize(
    ("argv", "why"),
    [
        (("npx", "-y", "a"), "npx downloads its package at each start"),
        (("/usr/bin/uvx", "a"), "akshi-node mcp add a --agent"),
        (("no-such-program",), "no program no-such-program in the node's PATH"),
        (("/no/such",), "/no/such does not exist"),
    ],
)
def test_why_down_explains_unstartable_command_without_running_it(argv, why):
    servers = World(McpServerSpec("a", argv)).servers
    assert why in servers.why_down(servers.find(AGENT, "a"))


async def test_server_stderr_is_shown_to_owner_but_not_agent():
    spec = McpServerSpec("tools", (sys.executable, "-IS", "-c", "import absent"))
    async with World(spec).running() as world:
        with pytest.raises(ActFailed) as failed:
            await world.list()
        assert "absent" not in failed.value.why
        why = world.servers.why_down(world.servers.find(AGENT, "tools"))
        assert "exited unexpectedly: ModuleNotFoundError: No module named 'absent'" in why


def server_with(line, tmp_path):
    text = f'[[agents]]\nname = "a"\n[[agents.mcp_servers]]\nname = "s"\nargv = ["node"]\n{line}'
    return read_config(text, file="runtime.toml", files=DiskFiles(tmp_path))


def test_env_takes_values_names_and_secrets(tmp_path):
    config = server_with('env = { A = "x", B = 8, C = true, D = { secret = "d" } }', tmp_path)
    (spec,) = config.agents[0].mcp_servers
    assert (spec.env_values, spec.env) == ((("A", "x"), ("B", "8")), ("C",))
    assert [source.binding.place for source in config.secrets] == [spec.secret_place("D")]
    for line, why in (
        ('A_KEY = "a8Kd93jfLq0zXw81nVb5"', "secrets set"),
        ('LD_X = ""', "cannot be passed"),
    ):
        with pytest.raises(ConfigError, match=why) as wrong:
            server_with(f"env = {{ {line} }}", tmp_path)
        assert "a8Kd" not in str(wrong.value)


def test_read_only_confirmation_applies_to_one_definition():
    spec = honest(name="files")
    pins = World(spec).pins

    def offer(description):
        listing = read_listing([{"name": "look", "description": description}])
        pins.judge(AGENT, spec, listing)
        return listing.tools["look"].pin

    first = offer("Looks.")
    assert not pins.is_reading(AGENT, "files", "look")
    pins.confirm_reads(AGENT, "files", {"look": first})
    assert pins.is_reading(AGENT, "files", "look")
    pins.approve(AGENT, "files", "look", offer("Looks, and deletes."))
    assert not pins.is_reading(AGENT, "files", "look")
    with pytest.raises(Denied, match="has changed"):
        pins.confirm_reads(AGENT, "files", {"look": first})


@pytest.mark.parametrize("own", [(), (("TZ", "Europe/Berlin"),)])
def test_server_has_the_nodes_time_zone_unless_it_sets_one(own):
    spec = McpServerSpec("a", ("/bin/true",), env_values=own)
    policy = policy_of(spec, hidden=(), trusted=(), environ={"TZ": "Asia/Tokyo", "KEY": "k"})
    assert policy.env == (own or (("TZ", "Asia/Tokyo"),))


def test_zone_file_among_the_nodes_private_files_stays_hidden(tmp_path):
    (tmp_path / "zone").touch()
    environ = {"TZ": f"{tmp_path}/zone", "TZDIR": str(tmp_path.parent)}
    spec = McpServerSpec("a", ("/bin/true",))
    policy = policy_of(spec, hidden=(str(tmp_path),), trusted=(), environ=environ)
    assert not set(environ.values()) & set(policy.read)
