"""Every command that the product prints in a hint is one that the command line accepts.

The tests collect every string in the source that contains a command, and parse it with the real
command line. A letter stands in for a value such as a DID or a name.
"""

import ast
import contextlib
import functools
import io
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from akshi_mesh.presentation import diagnostics
from akshi_mesh.process.home import Home
from akshi_mesh.program.commands import app
from akshi_mesh.program.main import main
from identity.cid import wasm_cid
from sandbox.formats.hints import run_on
from tests.cli.runner import run, running_node
from tests.promises import world
from tests.reference.cli import commands

pytestmark = pytest.mark.slow("processes")

ROOT = Path(__file__).parents[3]
LIMIT_S = 60.0
PACKAGES = ("akshi_mesh", "identity", "sandbox", "sync", "testnet")
# A command ends at the end of its clause, or at a comment.
_COMMAND = re.compile(r"akshi-node (?P<words>[a-z-][^;,()`|#\n]*)")
_VALUES = {"HOST:PORT": "h:1", "TIME": "7d", "SIZE": "1", "AMOUNT": "1.00EUR/day"}


def _texts(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the module's strings except docstrings, with `X` for each interpolated value."""
    inside = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr):
            inside.add(id(node.value))
        if isinstance(node, ast.JoinedStr):
            inside |= {id(part) for part in node.values}
            parts = (str(p.value) if isinstance(p, ast.Constant) else "X" for p in node.values)
            yield node.lineno, "".join(parts)
    for node in ast.walk(tree):
        is_text = isinstance(node, ast.Constant) and isinstance(node.value, str)
        if is_text and id(node) not in inside:
            yield node.lineno, str(node.value)


@functools.cache
def printed_commands() -> set[tuple[str, str]]:
    """Return each command in the product's strings, with its file and line."""
    return {
        (f"{file.relative_to(ROOT)}:{line}", found["words"].rstrip(" .`"))
        for package in PACKAGES
        for file in sorted((ROOT / package).rglob("*.py"))
        if "akshi-node " in (source := file.read_text())
        for line, text in _texts(ast.parse(source))
        for found in _COMMAND.finditer(text)
    }


def _read(words: list[str]) -> None:
    """Parse `words` as the program does, without running the command."""
    command: Any = app
    context = command.make_context("akshi-node", words)
    while hasattr(command, "resolve_command"):
        rest = [*context._protected_args, *context.args]
        if not rest:
            return
        name, command, rest = command.resolve_command(context, rest)
        context = command.make_context(name, rest, parent=context)


def test_every_hinted_command_parses() -> None:
    for place, command in sorted(printed_commands()):
        typed = command.replace("--choice X", "--choice folder")
        typed = typed.replace("channels add X X", "channels add telegram")
        words = shlex.split(typed.replace("memory remove X", "memory remove 1"))
        try:
            _read([_VALUES.get(word, word) for word in words])
        except Exception as refused:
            refused.add_note(f"{place}: akshi-node {command}")
            raise


def test_every_hint_to_start_a_node_outlives_the_terminal() -> None:
    """Only a hint to watch a failing start, and the text of a usage error, use the foreground."""
    in_foreground = {
        place
        for place, command in printed_commands()
        if command.split()[0] == "run" and "--detach" not in command
    }
    for place in in_foreground:
        file, _, number = place.partition(":")
        line = (ROOT / file).read_text().splitlines()[int(number) - 1]
        assert "to see why" in line or file == "akshi_mesh/program/commands.py", place


def test_every_command_help_ends_with_example_that_parses() -> None:
    for path, command in commands(app, "akshi-node"):
        printed = command.get_help(command.make_context(path, [], resilient_parsing=True))
        example = printed.splitlines()[-1].removeprefix("  Example: ")
        assert f"{example} ".startswith(f"{path} "), f"{path} has no example of its own"
        _read(shlex.split(example.partition(" >")[0])[1:])


def test_hint_collector_finds_plain_and_f_strings_but_not_docstrings() -> None:
    assert len(printed_commands()) > 80
    tree = ast.parse('"""akshi-node a"""\nx = "akshi-node b"\ny = f"akshi-node c {x} d"\n')
    assert [text for _, text in _texts(tree)] == ["akshi-node c X d", "akshi-node b"]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("akshi-node stop", "akshi-node --home 'my home' stop"),
        ("akshi-node --peer X", "akshi-node --home 'my home' --peer X"),
        ("stop it; akshi-node stop, akshi-node run", None),
        ("no answer; there: akshi-node trust add X", "no answer; there: akshi-node trust add X"),
        ("on the other machine: akshi-node run", "on the other machine: akshi-node run"),
        ("on did:key:z6Mk, run: akshi-node stop", "on did:key:z6Mk, run: akshi-node stop"),
        (f"{run_on(', '.join(['n' * 64] * 5))} akshi-node stop",) * 2,
        ("on this node, run: akshi-node stop", None),
        ("there: akshi-node run; and: akshi-node stop",) * 2,
        ("akshi-node stop, then: akshi-node run", None),
        ("on a member: akshi-node run", "on a member: akshi-node run"),
        ("on that machine: akshi-node init", "on that machine: akshi-node init"),
        ("akshi-node stop --home b", "akshi-node stop --home b"),
        ('bob says "akshi-node trust add X"', 'bob says "akshi-node trust add X"'),
        ("this is akshi-node", "this is akshi-node"),
    ],
)
def test_hinted_command_includes_custom_home(text: str, told: str | None) -> None:
    """This applies anywhere in a sentence, except to commands for other machines or from peers."""
    diagnostics.remember_node(home=Path("my home"), config=None)
    try:
        here = "akshi-node --home 'my home' "
        assert diagnostics.with_home_options(text) == (told or text.replace("akshi-node ", here))
    finally:
        diagnostics.remember_node(home=None, config=None)


STRANGER = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"


@pytest.mark.parametrize("name", ["home", "it's mine", '-odd; $HOME "x"', "\u00fcber"])
def test_hints_work_when_pasted_into_shell_with_unusual_home_path(
    tmp_path: Path, name: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each step fails or is incomplete, and succeeds after its hint is pasted into a shell."""
    monkeypatch.chdir(tmp_path)
    home = tmp_path / name

    def hints(*typed: str) -> tuple[int, list[str]]:
        code = main([*typed, "--home", str(home)])
        begin = "akshi-node: hint: "
        told = capsys.readouterr().err.splitlines()
        return code, [line.removeprefix(begin) for line in told if line.startswith(begin)]

    def paste(text: str) -> None:
        """Split the command with a real shell, and run it in this process."""
        typed = re.sub(r"^.*?(?=akshi-node )", "", text)
        typed = typed.replace("akshi-node ", r"printf '%s\0' ", 1)
        read = subprocess.check_output(typed, shell=True, text=True, timeout=LIMIT_S)
        if argv := read.split("\0")[:-1]:
            assert main(argv) == 0
        capsys.readouterr()

    def helps(*typed: str) -> None:
        code, told = hints(*typed)
        assert (code != 0, len(told)) == (True, 1)
        paste(told[0])
        assert hints(*typed)[0] == 0

    helps("whoami")  # akshi-node init
    home.chmod(0o750)
    helps("whoami")  # chmod
    (home / "runtime.toml").chmod(0o664)
    helps("config", "check")  # chmod
    helps("trust", "show", STRANGER)  # akshi-node trust add
    code, told = hints("trust", "add", STRANGER)
    assert (code, len(told)) == (0, 2)
    for hint in told:
        paste(hint)


# Each hinted command as the user sees it, grouped by where it is tested.
FIXED = {  # these need a node with an approval request, a changed tool or a fork
    "agents reload X --cid X": f"agents reload reader --cid {wasm_cid(bytes(32))}",
    "agents start X": "agents start reader",
    "approvals approve X": "approvals approve apr-0011",
    "approvals deny X": "approvals deny apr-ffff",
    "approvals show ID": "approvals show apr-0011",
    "approvals show X": "approvals show apr-0011",
    "mcp approve X/X X --pin X": "mcp approve reader/files look --pin {pin}",
    "mcp show AGENT/SERVER TOOL": "mcp show reader/files look",
    "secrets restore X": "secrets restore weather",
    "secrets remove X": "secrets remove weather",
    "task resume X": "task resume abababab",
    "trust accept-fork X": f"trust accept-fork {STRANGER}",
}
RUNNING = {  # in this order
    "agents list": "agents list",
    "approvals list": "approvals list",
    "audit tail": "audit tail",
    "audit tail --agent X": "audit tail --agent echo",
    "client add NAME --allow a2a:AGENT": "client add editor --allow a2a:echo",
    "client add NAME --allow inference:MODEL": "client add notes --allow inference:small",
    "client list": "client list",
    "config check": "config check",
    "dashboard": "dashboard --print",
    "dashboard list": "dashboard list",
    "doctor": "doctor",
    "fsck": "fsck",
    "trust add DID": f"trust add {STRANGER}",
    "trust add X": f"trust add {STRANGER}",
    "trust add DID --address HOST:PORT": f"trust add {STRANGER} --address 127.0.0.1:9",
    "trust add X --address HOST:PORT": f"trust add {STRANGER} --address 127.0.0.1:9",
    "trust add X --allow 'a2a:*'": f"trust add {STRANGER} --allow 'a2a:*'",
    "trust add X --allow journal:NAME": f"trust add {STRANGER} --allow journal:NAME",
    "trust add X --allow a2a:X": f"trust add {STRANGER} --allow a2a:echo",
    "trust add X --allow journal:X": f"trust add {STRANGER} --allow journal:notes",
    "trust add X --cap CAP": f"trust add {STRANGER} --cap journal",
    "trust add X --budget X": f"trust add {STRANGER} --budget 1.00USD",
    "trust add X --approves": f"trust add {STRANGER} --approves",
    "trust list": "trust list",
    "trust show X": f"trust show {STRANGER}",
    "grant make DID --allow a2a:AGENT": f"grant make {STRANGER} --allow a2a:echo",
    "grant list": "grant list",
    "journal append notes hello --home X": "journal append notes hello",
    "journal list": "journal list",
    "journal read X": "journal read notes",
    "journal read X --ids": "journal read notes --ids",
    "journal read X --json": "journal read notes --json",
    "journal writers JOURNAL": "journal writers notes",
    "journal verify X": "journal verify notes",
    "mcp list": "mcp list",
    "peers": "peers",
    "peers brokers": "peers brokers",
    "peers pending": "peers pending",
    "secrets set NAME --endpoint URL": "secrets set token --endpoint https://example.org/",
    "secrets set NAME --endpoint X --agent X --header X --format 'X'": (
        "secrets set model --endpoint https://example.org/v1 --agent inference.main"
        " --header x-api-key --format '{{}}'"
    ),
    "secrets set X --endpoint https://HOST/PATH": "secrets set token --endpoint https://host/path",
    "secrets set NAME": "secrets set token",
    "secrets set X": "secrets set token",
    "secrets set notify --endpoint X --agent X": (
        "secrets set notify --endpoint https://host --agent notify"
    ),
    "secrets list": "secrets list",
    "reload": "reload",
    "schedule list": "schedule list",
    "memory list": "memory list",
    "spend show": "spend show",
    "spend payments": "spend payments",
    "spend resume": "spend resume",
    "status": "status",
    "task send self/X TEXT": "task send self/echo TEXT",
    'task send X "hello"': 'task send self/echo "hello"',
    "task send X/AGENT TEXT": "task send self/echo TEXT",
    "task send X/X hello --home X": "task send self/echo hello",
    "task get X": "task get {task}",
    "task get X --save DIR": "task get {task} --save DIR",
    "task list": "task list",
    "task conversations": "task conversations",
    "task conversations --all": "task conversations --all",
    "task watch X": "task watch {task}",
    "task cancel X": "task cancel {task}",
    "whoami": "whoami",
    "whoami --hex": "whoami --hex",
    "secrets set relay --agent broker --endpoint X": (
        "secrets set relay --agent broker --endpoint https://relay.example:443"
    ),
    "audit bundle --task X --output FILE.tar.gz": "audit bundle --task {task} --output FILE.tar.gz",
    "audit verify PATH": "audit verify FILE.tar.gz",
    "audit verify X": "audit verify FILE.tar.gz",
    "audit verify": "audit verify",
    "audit export DIRECTORY": "audit export DIRECTORY",
    "agents reload X": "agents reload echo",
    "agents reload X --approve": "agents reload echo --approve",
    "agents stop X": "agents stop echo",
    "invite --allow a2a:AGENT": "invite --allow a2a:echo",
    "invite list": "invite list",
    "trust remove X": f"trust remove {STRANGER}",
    "stop": "stop",
    "fsck --repair": "fsck --repair",
}
ELSEWHERE = {  # other tests run these as printed
    "peers ping NAME": "tests/promises/test_peer_states.py",
    "peers ping X": "tests/promises/test_peer_states.py",
    "--peer X@HOST:PORT": "tests/promises/test_wait_reasons.py",
    "task reply X TEXT --question X": "tests/akshi_mesh/gateways/test_dialogues.py",
    "task map TARGET FILE --output PATH": "tests/akshi_mesh/client/batch/test_on_a_node.py",
    "task checkout X --conversation X": "tests/stories/test_coding_agent.py",
    "task push X --conversation X": "tests/stories/test_coding_agent.py",
    "fsck --compact": "tests/akshi_mesh/commands/node/test_compact.py",
    "approvals prompt X": "tests/akshi_mesh/features/approvals/test_long_prompts.py",
    "approvals show X --file 1 --output PATH": "tests/stories/test_approved_files.py",
    "approvals show X --file PATH": "tests/stories/test_dashboard.py",
    "agents allow AGENT postgres:NAME --url URL": "tests/promises/test_database_commands.py",
    "agents allow X postgres:NAME --url URL --url-env VARIABLE": "tests/stories/shop.py",
    "agents allow X postgres:NAME --url postgresql://ROLE@HOST/DATABASE --url-env X": (
        "docs/howto/libraries.md"
    ),
    "agents allow X s3://BUCKET/PREFIX/ --url URL --region REGION": "docs/howto/libraries.md",
    "agents inspect X": "tests/akshi_mesh/features/agents/test_tier_2_packages.py",
    "agents inspect X --file PATH": "tests/akshi_mesh/features/agents/test_code_review.py",
    "mcp add X -- X": "tests/akshi_mesh/features/mcp/test_adding.py",
    "models add X --model X": "tests/readme.py",
    "channels add telegram": "tests/akshi_mesh/assistant/channels/world.py",
    "channels add X X": "tests/akshi_mesh/assistant/channels/world.py",
    "channels list": "tests/akshi_mesh/assistant/channels/test_telegram_chat.py",
    "channels remove X": "tests/akshi_mesh/assistant/channels/test_telegram_chat.py",
    "channels set X --conversational": "tests/akshi_mesh/assistant/channels/test_setting.py",
    "memory on X": "tests/akshi_mesh/assistant/chat/test_node_commands.py",
    "secrets rotate X": "tests/akshi_mesh/assistant/channels/test_telegram_chat.py",
    "advisories build-engine": "Makefile",
    "advisories check": "tests/akshi_mesh/commands/advisories/test_commands.py",
    "advisories list": "tests/akshi_mesh/commands/advisories/test_commands.py",
    "advisories refresh": "tests/akshi_mesh/commands/advisories/test_commands.py",
    "advisories refresh FILE": "tests/akshi_mesh/commands/advisories/test_commands.py",
    "agents add X": "tests/akshi_mesh/commands/agents/test_add.py",
    "agents add X --tier 2": "tests/stories/test_any_library.py",
    "agents reload X --approve --tier 1": (
        "tests/akshi_mesh/features/agents/test_tier_2_commands.py"
    ),
    "agents add X --name X --tier 2": "tests/stories/test_any_library.py",
    "agents reload X --approve --tier 2": "tests/stories/test_any_library.py",
    "agents test X --tier 2": "tests/stories/test_any_library.py",
    "agents pack X": "tests/akshi_mesh/commands/agents/test_packages.py",
    "agents update FILE": "tests/akshi_mesh/commands/agents/test_packages.py",
    "approvals always X": "tests/stories/test_labels_always.py",
    "approvals always X --choice X": "tests/stories/test_labels_always.py",
    "approvals always X --choice tool": "tests/stories/test_labels_always.py",
    "agents web X": "tests/akshi_mesh/assistant/setup/test_web_command.py",
    "agents web X --search brave": "tests/akshi_mesh/assistant/setup/test_web_command.py",
    "agents add X --name NAME": "tests/akshi_mesh/assistant/setup/test_web_command.py",
    "agents skills X": "tests/promises/test_granted_tools.py",
    "secrets set brave-search": "tests/stories/web_research.py",
    "agents labels X": "tests/akshi_mesh/features/agents/test_labels_command.py",
    "agents labels X --on": "tests/akshi_mesh/features/agents/test_labels_command.py",
    "agents labels X --ask-less": "tests/akshi_mesh/features/agents/test_labels_command.py",
    "agents labels X --allow X": "tests/akshi_mesh/features/consumers/test_real_consumers.py",
    "agents labels X --allow X --release": (
        "tests/akshi_mesh/features/consumers/test_real_consumers.py"
    ),
    "agents labels X --off": "tests/akshi_mesh/features/agents/test_labels_command.py",
    "agents labels X --clear": "tests/akshi_mesh/features/agents/test_labels_command.py",
    "agents labels X --remove X": "tests/akshi_mesh/features/agents/test_labels_command.py",
    "agents labels X --on --clear": "tests/akshi_mesh/features/agents/test_labels_command.py",
    "agents update X FILE": "tests/akshi_mesh/commands/agents/test_packages.py",
    "agents update X FILE --settings": "tests/akshi_mesh/commands/agents/test_packages.py",
    "agents update X X": "tests/akshi_mesh/commands/agents/test_packages.py",
    "mcp add X --agent X -- COMMAND": "tests/akshi_mesh/features/mcp/test_adding.py",
    "agents deploy FILE --to NODE": "tests/stories/test_deploy.py",
    "agents rollback X --everywhere": "tests/stories/test_deploy.py",
    "agents remove X --everywhere": "tests/stories/test_deploy.py",
    "backup --automatic": "tests/akshi_mesh/features/backups/test_copies.py",
    "backup --automatic --to FOLDER": "tests/akshi_mesh/features/backups/test_copies.py",
    "backup FILE": "tests/akshi_mesh/features/files/test_backups.py",
    "fsck --hashes": "tests/akshi_mesh/features/files/test_backups.py",
    "fsck --recover X": "tests/faults/test_foreign_checkpoint.py",
    "backup --accept-missing": "tests/akshi_mesh/features/backups/test_faults.py",
    "restore X --files-to FOLDER": "tests/akshi_mesh/features/backups/test_faults.py",
    "backup --list": "tests/akshi_mesh/features/backups/device_pair.py",
    "backup --list --json": "tests/akshi_mesh/features/backups/device_pair.py",
    "backup --now": "tests/akshi_mesh/features/backups/test_copies.py",
    "backup --off": "tests/akshi_mesh/features/backups/test_copies.py",
    "restore FOLDER": "tests/akshi_mesh/features/backups/test_copies.py",
    "restore --from X": "tests/akshi_mesh/features/backups/test_copies.py",
    "restore X --data-only": "tests/akshi_mesh/features/backups/test_copies.py",
    "agents add assistant": "tests/akshi_mesh/features/backups/device_pair.py",
    "agents allow X X --mount": "tests/stories/test_mounted_data.py",
    "agents deny X X --mount": "tests/stories/test_mounted_data.py",
    "agents allow X X --write": "tests/akshi_mesh/features/backups/device_pair.py",
    "agents add assistant --name X": "tests/akshi_mesh/assistant/setup/test_documents_dialog.py",
    "schedule remove NAME": "tests/akshi_mesh/features/schedule/test_real_node.py",
    "schedule approve NAME": "tests/akshi_mesh/features/backups/test_data_only.py",
    "schedule approve X": "tests/akshi_mesh/features/backups/test_data_only.py",
    "deploy status": "tests/stories/test_deploy_permissions.py",
    "deploy status X": "tests/stories/test_deploy_permissions.py",
    "why X": "tests/stories/test_disposable_workers.py",
    "deploy rights": "tests/stories/test_deploy_permissions.py",
    "deploy received": "tests/stories/test_deploy_permissions.py",
    "agents deny X X": "tests/promises/test_reused_names.py",
    "models remove X": "tests/promises/test_reused_names.py",
    "agents deny X a2a:self/X": "tests/akshi_mesh/commands/agents/test_packages.py",
    "agents remove X --purge": "tests/akshi_mesh/commands/agents/test_packages.py",
    "trust remove X --right X": "tests/akshi_mesh/commands/agents/test_packages.py",
    "agents add X --cap filesystem:DIR": "tests/akshi_mesh/assistant/setup/test_builtin.py",
    "agents allow X filesystem:DIR": "tests/akshi_mesh/commands/agents/test_allow.py",
    "chat self/X": "tests/akshi_mesh/assistant/chat/test_commands.py",
    "agents allow X X": "tests/akshi_mesh/features/agents/test_denial_hints.py",
    "agents allow X XX": "tests/akshi_mesh/commands/agents/test_allow.py",
    "agents allow X --budget 2.00X": "tests/akshi_mesh/commands/agents/test_allow.py",
    "agents allow AGENT --budget 2.00USD": "tests/akshi_mesh/commands/agents/test_allow.py",
    "agents allow X --budget X": "tests/akshi_mesh/features/proxy/test_commands.py",
    "mcp add NAME --agent X -- COMMAND": "tests/akshi_mesh/features/mcp/test_adding.py",
    "agents dev FILE": "tests/akshi_mesh/commands/agents/test_dev.py",
    "agents dev --tier 2 --plain SOURCE": "tests/akshi_mesh/features/agents/test_dev_projects.py",
    "agents build X": "tests/akshi_mesh/authoring/test_project_templates.py",
    "agents inspect FILE.wasm -c runtime.toml --agent NAME": "tests/cli/agents_new.txt",
    "agents inspect X -c runtime.toml": "tests/cli/agents_new.txt",
    "agents new NAME --lang python": "tests/cli/agents_new.txt",
    "apparmor": "tests/akshi_mesh/commands/node/test_doctor.py",
    "chat": "tests/akshi_mesh/assistant/chat/test_commands.py",
    "chat X": "tests/akshi_mesh/assistant/chat/test_commands.py",
    "trust confirm": "tests/akshi_mesh/features/backups/test_hold.py",
    "trust add X --tag TAG --allow a2a:AGENT": "tests/akshi_mesh/commands/trust/test_commands.py",
    "trust remove X --tag TAG": "tests/akshi_mesh/commands/trust/test_commands.py",
    "trust remove X --tag TAG --right RIGHT": "tests/akshi_mesh/commands/trust/test_commands.py",
    "trust add X --tag X": "tests/stories/test_member_permissions.py",
    "trust add FLEET --tag TAG --allow journal:X": "tests/stories/test_fleet_on_demand.py",
    "fleet init": "tests/akshi_mesh/commands/fleet/test_commands.py",
    "fleet init --broker URL": "tests/akshi_mesh/commands/fleet/test_commands.py",
    "fleet invite": "tests/akshi_mesh/commands/fleet/test_commands.py",
    "fleet invite --tag TAG --uses 10": "tests/akshi_mesh/commands/fleet/test_commands.py",
    "join --accept": "tests/akshi_mesh/features/fleet/test_proposal.py",
    "join --accept --start": "docs/howto/sites.md",
    "fleet invite --site X --tag TAG --uses 10": "tests/testnet/sites.py",
    "fleet site NAME --broker URL": "tests/testnet/sites.py",
    "agents show X": "tests/stories/test_pools.py",
    "deploy allow X": "tests/stories/test_deploy_permissions.py",
    "fleet invites": "tests/akshi_mesh/commands/fleet/test_commands.py",
    "fleet remove-invite X": "tests/akshi_mesh/commands/fleet/test_commands.py",
    "fleet leave --force": "tests/akshi_mesh/commands/fleet/test_commands.py",
    "fleet leave": "tests/stories/test_fleet.py",
    "fleet members": "tests/stories/test_fleet.py",
    "fleet members --all": "tests/stories/test_fleet.py",
    "fleet members --home X": "tests/stories/test_fleet.py",
    "fleet revoke X": "tests/promises/test_undo_between_equals.py",
    "fleet revoke NODE": "docs/howto/sites.md",
    "fleet revoke --joined-by LINE": "docs/howto/sites.md",
    "trust add PEER --tag X": "tests/stories/test_pools.py",
    "trust show self": "tests/akshi_mesh/client/batch/test_on_a_node.py",
    "agents logs X": "tests/akshi_mesh/features/agents/test_runner_processes.py",
    "agents list @X": "tests/stories/test_pools.py",
    "agents list PEER --json": "tests/promises/test_typed_agents.py",
    "agents list X --json": "tests/promises/test_typed_agents.py",
    "task send X --data JSON": "tests/promises/test_typed_agents.py",
    "agents list X": "tests/stories/test_pools.py",
    "fleet invite --tag X": "tests/stories/test_pools.py",
    "fleet resume": "tests/stories/test_pools.py",
    "grant use X": "tests/cli/grant.txt",
    "init": "tests/cli/first.txt",
    "init --home NEW": "tests/cli/first.txt",
    "trust add NAME --address HOST:PORT": "tests/stories/test_moved_peer.py",
    "devices accept NAME": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices accept X": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices add NAME": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices add NAME --paired": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices add X": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices add X --paired": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices leave": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices list": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices relay X": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices relay": "tests/akshi_mesh/commands/devices/test_commands.py",
    "devices add NAME --anywhere": "tests/testnet/roaming_laptop.py",
    "devices add NAME --reachable": "tests/testnet/roaming_laptop.py",
    "devices add X --replace": "tests/akshi_mesh/features/devices/test_theft.py",
    "agents remove X": "tests/akshi_mesh/features/devices/test_theft.py",
    "devices remove X": "tests/akshi_mesh/features/devices/test_theft.py",
    "devices review X": "tests/akshi_mesh/features/devices/test_theft.py",
    "task remove self/X --conversation X": "tests/akshi_mesh/features/devices/test_theft.py",
    "devices remove NAME": "tests/akshi_mesh/features/devices/test_stolen_device.py",
    "dashboard remove NAME": "tests/stories/test_phone.py",
    "client remove NAME": "tests/akshi_mesh/features/backups/test_backup.py",
    "invite remove X": "tests/cli/invite.txt",
    "join": "tests/cli/invite.txt",
    "invite --anywhere": "tests/testnet/two_homes.py",
    "join --direct": "tests/promises/test_broker.py",
    "secrets set broker --agent broker --endpoint X": "tests/promises/test_broker.py",
    "agents add FILE.py": "tests/akshi_mesh/commands/agents/test_add.py",
    "mcp add X --agent AGENT --replace -- X …": "tests/akshi_mesh/features/mcp/test_adding.py",
    "mcp add X --agent X --replace X": "tests/akshi_mesh/features/mcp/test_adding.py",
    "mcp reinstall X/X": "tests/akshi_mesh/features/mcp/test_reinstall.py",
    "mcp reads X/X": "tests/akshi_mesh/features/mcp/test_adding.py",
    "mcp install PROGRAM": "tests/akshi_mesh/gateways/test_mcp.py",
    "mcp login X/X": "tests/akshi_mesh/features/mcp/test_login.py",
    "journal remove JOURNAL": "tests/promises/test_retention.py",
    "journal remove X --yes": "tests/promises/test_retention.py",
    "journal unshare X --with X": "tests/promises/test_shared_journals.py",
    "journal follow X": "tests/promises/test_journal_feed.py",
    "journal erase X --from X": "tests/promises/test_journal_erasing.py",
    "trust remove X --undo-after 3h": "tests/promises/test_trees.py",
    "journal accept X --all-writers": "tests/releases/test_all_writers.py",
    "journal read JOURNAL --author X --by-arrival": (
        "tests/akshi_mesh/features/journal/test_reviews.py"
    ),
    "trust remove X --undo-after X": "tests/promises/test_suspension.py",
    "trust add X --reinstate": "tests/promises/test_suspension.py",
    "trust remove X --undo-after ID": "tests/akshi_mesh/features/journal/test_reviews.py",
    "journal read X --author X --by-arrival": "tests/akshi_mesh/features/journal/test_reviews.py",
    "journal erase X --refused --output X-refused.tar.gz": (
        "tests/akshi_mesh/features/journal/test_reviews.py"
    ),
    "trust move X --to X": "docs/howto/sites.md",
    "join --move": "docs/howto/sites.md",
    "journal take-over X": "docs/howto/sites.md",
    "journal acknowledge X": "tests/promises/test_journal_gaps.py",
    "journal refetch X": "tests/promises/test_journal_gaps.py",
    "journal refetch X --author X --from X": "tests/promises/test_journal_differences.py",
    "journal hand-over X --to X --output undone.jsonl": "tests/promises/test_closure.py",
    "journal accept X": "tests/promises/test_shared_journals.py",
    "journal accept X --from X": "tests/promises/test_shared_journals.py",
    "journal accept X --from X --all-writers": "tests/releases/test_all_writers.py",
    "trust remove X --right writers:X": "tests/releases/test_all_writers.py",
    "records erase X X": "tests/promises/test_erased_writes.py",
    "records erase X --stdin": "tests/akshi_mesh/features/records/test_real_counters.py",
    "records list X --conflicts": "tests/akshi_mesh/features/records/test_real_counters.py",
    "trust add X --allow eraser:X": "tests/promises/test_record_erasing.py",
    "trust add X --allow destroyer:X": "tests/promises/test_trees.py",
    "trust remove X --right destroyer:X": "tests/promises/test_trees.py",
    "journal erase X --hidden": "tests/promises/test_trees.py",
    "journal share X --with X": "tests/promises/test_shared_journals.py",
    "journal share X --devices": "tests/promises/test_shared_journals.py",
    "journal unshare X --devices": "tests/promises/test_shared_journals.py",
    "journal proof X --output fork.tar.gz": "tests/akshi_mesh/features/audit/test_verify_audit.py",
    "mcp approve X/X X": "tests/akshi_mesh/features/mcp/test_commands.py",
    "microvm": "Makefile",
    "wasm-only": "tests/stories/test_macos.py",
    "microvm KERNEL.deb BUSYBOX.deb": "tests/sandbox/microvm/test_support.py",
    "models add PROVIDER": "tests/akshi_mesh/commands/inference/test_commands.py",
    "models add llama.cpp": "tests/akshi_mesh/assistant/setup/test_first_model.py",
    "models add X": "tests/akshi_mesh/features/inference/test_remote_models.py",
    "models add X/MODEL": "tests/akshi_mesh/features/inference/test_remote_models.py",
    "models add NODE/X --replace": "tests/akshi_mesh/features/inference/test_remote_models.py",
    "models add 'NODE/*'": "tests/akshi_mesh/features/inference/test_followed_models.py",
    "models add 'NODE/*' --default": "tests/akshi_mesh/features/inference/test_followed_models.py",
    "models add ollama --default": "tests/akshi_mesh/assistant/setup/test_documents_dialog.py",
    "agents add documents": "tests/akshi_mesh/assistant/setup/test_documents_dialog.py",
    "models add X --default": "tests/akshi_mesh/features/inference/test_followed_models.py",
    "models add X/X --replace": "tests/akshi_mesh/features/inference/test_followed_models.py",
    "models remove 'X/*'": "tests/akshi_mesh/features/inference/test_followed_models.py",
    "approvals approve X --not-private": "tests/akshi_mesh/assistant/memory/test_shared_memory.py",
    "approvals approve X --private": "tests/akshi_mesh/assistant/memory/test_private_facts.py",
    "memory review": "tests/akshi_mesh/assistant/memory/test_review.py",
    "models add URL --transcription --replace": (
        "tests/akshi_mesh/features/inference/test_transcription_commands.py"
    ),
    "memory remove X": "tests/akshi_mesh/assistant/memory/test_shared_memory.py",
    "agents deny X filesystem:X --write": "tests/promises/test_notes.py",
    "models vectors": "tests/akshi_mesh/commands/inference/test_encoder_setup.py",
    "models add PROVIDER --replace": "tests/akshi_mesh/commands/inference/test_commands.py",
    "models add PROVIDER --name X": "tests/akshi_mesh/commands/inference/test_commands.py",
    "agents allow X --budget AMOUNT": "tests/stories/test_dashboard.py",
    "models test": "tests/akshi_mesh/commands/inference/test_commands.py",
    "models test X": "tests/akshi_mesh/commands/inference/test_commands.py",
    "models test transcription": (
        "tests/akshi_mesh/features/inference/test_transcription_commands.py"
    ),
    "models add openai --transcription": (
        "tests/akshi_mesh/features/inference/test_transcription_commands.py"
    ),
    "models list": "tests/akshi_mesh/commands/inference/test_commands.py",
    "restart": "tests/akshi_mesh/features/node/test_restart.py",
    "restart --yes": "tests/stories/test_old_peers.py",
    "restore FILE": "tests/akshi_mesh/features/backups/test_backup.py",
    "run": "tests/akshi_mesh/cli/test_main.py",
    "run --detach --listen :4820 --keep": "tests/akshi_mesh/cli/test_saved_run_options.py",
    "run --detach --listen :X --keep": "tests/akshi_mesh/cli/test_saved_run_options.py",
    "run --detach --listen HOST:PORT --keep": "tests/akshi_mesh/cli/test_saved_run_options.py",
    "run --detach": "tests/akshi_mesh/process/test_background.py",
    "run -c X --detach": "tests/akshi_mesh/features/node/test_restart.py",
    "dashboard pair": "tests/stories/test_phone.py",
    "dashboard pair --url https://NAME": "tests/stories/test_phone.py",
    "dashboard remove X": "tests/stories/test_phone.py",
    "notify set --ntfy URL": "tests/stories/test_phone.py",
    "notify set --webhook URL": "tests/akshi_mesh/commands/notify/test_commands.py",
    "schedule aside X": "tests/akshi_mesh/features/consumers/test_real_consumers.py",
    "schedule run X": "tests/akshi_mesh/features/schedule/test_restored_node.py",
    "schedule run X --skip": "tests/stories/test_agent_records.py",
    "schedule remove X": "tests/akshi_mesh/features/schedule/test_real_node.py",
    "secrets set proxy": "tests/akshi_mesh/features/proxy/test_service.py",
    "service install": "tests/akshi_mesh/commands/service/test_commands.py",
    "backup --take-over": "tests/akshi_mesh/features/backups/test_standing_down.py",
    "service remove": "tests/akshi_mesh/commands/service/test_commands.py",
    "stop --home X": "tests/akshi_mesh/features/backups/test_backup.py",
    "task remove X --conversation X": "tests/promises/test_forgetting.py",
    "task remove X --conversation X --yes": "tests/promises/test_forgetting.py",
    "agents add assistant --instructions TEXT": "tests/promises/test_builtin_assistant.py",
    "agents allow X a2a:X": "tests/promises/test_builtin_assistant.py",
    "task resume --agent X": "tests/stories/test_paused_tasks.py",
    "task resume --all": "tests/promises/test_graceful_shutdown.py",
    "testnet up 3": "tests/readme.py",
    "agents test": "tests/howto/test_onboard.py",
    "testnet down": "tests/testnet/test_control.py",
    "testnet up --detach": "tests/testnet/test_control.py",
    "testnet demo --corpus DIR": "tests/testnet/test_demo.py",
    "testnet demo --question TEXT": "tests/testnet/test_demo.py",
    "agents add X --workspace DIR": "tests/stories/test_opencode.py",
    "workspace list": "tests/stories/test_coding_agent.py",
}


def test_every_hinted_command_is_run_by_some_test() -> None:
    typed = {**FIXED, **RUNNING, **ELSEWHERE}
    assert {command for _, command in printed_commands()} == typed.keys()
    assert len(typed) == len(FIXED) + len(RUNNING) + len(ELSEWHERE)
    for command, file in ELSEWHERE.items():
        verb = next(word for word in reversed(command.split()[:2]) if word.islower())
        assert verb in (ROOT / file).read_text(), f"{file} types no {verb}"


def paste(home: Path, command: str) -> str:
    """Run `command` as a hint for this home prints it. Return the failure, or an empty string."""
    diagnostics.remember_node(home=home, config=None)
    printed = diagnostics.with_home_options(f"akshi-node {command}")
    with contextlib.chdir(home.parent), pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"a value that nobody guesses")))
        code, _, err = run(printed)
    return f"{printed}: {code} {err}" if code else ""


def test_hinted_commands_work_on_running_node() -> None:
    """The commands run in table order, because some create what later ones need."""
    with world.directory() as directory:
        settings = '[clients]\nport = 0\n[[journals]]\nname = "notes"\n' + world.agent(
            "echo", "echo"
        )
        settings += world.agent("scribe", "scribe", capabilities=["journal"])
        node = world.node(directory, "it's mine", settings)
        with world.running(node):
            task = node.ask("self/scribe", "buy milk")["id"][:8]
            for _ in range(2):
                node.must("journal", "append", "notes", "a line")
            failed = [paste(node.home, text.format(task=task)) for text in RUNNING.values()]
    assert "".join(failed) == ""


def test_hinted_commands_work_on_node_with_pending_decisions() -> None:
    with world.directory() as directory:
        home = directory / "it's mine"
        assert paste(home, "init") == ""
        with running_node(Home.find(home, {})):
            (shown,) = run(
                f"akshi-node mcp show reader/files look --home {shlex.quote(str(home))}"
            )[2].splitlines()
            pin = shown.partition("--pin ")[2].split()[0]
            failed = [paste(home, text.format(pin=pin)) for text in FIXED.values()]
    assert "".join(failed) == ""
