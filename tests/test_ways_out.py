"""Every path by which data can leave a node has a rule in the threat model.

A file is a way out if it uses the network, sends to a peer, or starts a program. For a new one,
decide what it may carry of a task's private data. Then name its row below, or add a row to "Ways
out" in docs/threat-model.md.
"""

import re
from fnmatch import fnmatch
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PACKAGES = ("identity", "sync", "sandbox", "akshi_mesh")
# Code that runs in a jail, whose only way out is the gate.
JAILED = (
    "sandbox/sdk/*",
    "sandbox/worker/*",
    "sandbox/reader/*",
    "sandbox/runtimes/python/guest/*",
    "sandbox/runtimes/native/in_jail/*",
    "akshi_mesh/features/inference/side/*",
)
LIBRARIES = (
    r"akshi_mesh\.http\.(?:client|dial|fetcher|server)|aiohttp|ftplib|http\.client|httpx2?"
    r"|huggingface_hub|iroh|nats|requests|smtplib|syslog|urllib\.request|webbrowser|zeroconf"
)
# Each pattern starts with a literal, which makes the search fast.
SIGNS = (
    rf"from (?:{LIBRARIES})(?:\.[\w.]+)? import ",
    rf"import (?:{LIBRARIES})(?:\.[\w.]+)?\s",
    r"from akshi_mesh\.http import .*\b(?:client|dial|fetcher|server)\b",
    r"socket\.(?:socket|create_connection|getaddrinfo)\((?!fileno|socket\.AF_UNIX)",
    r"trio\.(?:open_tcp_|open_ssl_|serve_tcp|run_process|lowlevel\.open_process)",
    r"subprocess\.(?:run|Popen|call|check_\w+)\(",
    r"os\.(?:exec|posix_spawn|system)",
    r"run_installer\(",
    r"follow_installer[(,]",
    r"router\.send\b",
    r"streams\.(?:open|serve)\(",
    r"node\.http\b",
)
# The files of each way, by the first cell of its row.
WAYS = {
    "web requests of agents": (
        "akshi_mesh/http/client.py akshi_mesh/http/dial.py akshi_mesh/http/fetcher.py"
        " akshi_mesh/http/archives.py akshi_mesh/http/cookies.py akshi_mesh/http/s3.py"
        " akshi_mesh/context/node_context.py akshi_mesh/node_services.py ~agents/running/host.py"
    ),
    "questions to a web agent": "",  # they leave as that agent's web requests
    "the network of a native agent": (
        "sandbox/jail/listeners.py sandbox/microvm/guest.py sandbox/microvm/relay.py"
    ),
    "databases of native agents": "sandbox/postgres/connection.py",
    "package indexes": "akshi_mesh/process/indexes.py akshi_mesh/process/installer_settings.py",
    "tools of MCP servers": "~mcp/endpoint.py ~mcp/http.py ~mcp/service.py",
    "payments": "~spend/service.py ~spend/webhook.py",
    "prompts and embeddings": (
        "~inference/connections.py ~inference/exchange.py ~inference/router.py"
        " ~inference/failures.py ~inference/lender.py ~inference/remote/* ~inference/service.py"
    ),
    "voice notes": "~inference/transcription/*",
    "tasks, replies and files for other nodes": "~blob/service.py",
    "agents with a `url`": "~agents/running/on_cancel.py ~directory/service.py",
    "shared journals": "~files/service.py ~files/transfer/*",  # the engine sends the entries
    "answers, questions and progress": (
        "akshi_mesh/gateways/a2a/large.py akshi_mesh/gateways/a2a/server.py"
        " akshi_mesh/gateways/clients.py akshi_mesh/gateways/listen.py"
        " akshi_mesh/gateways/mcp.py akshi_mesh/gateways/models.py ^mcp/assistant.py"
    ),
    "forwarded ports": "~forward/listener.py ~forward/routes.py ~forward/service.py",
    "push messages of A2A": "akshi_mesh/gateways/a2a/push.py",
    "approval requests": "~approvals/service.py",
    "posts, such as reminders": "~task/posts/exchange.py",
    "notifications": "~notify/service.py",
    "messengers": (
        "akshi_mesh/assistant/channels/outbox.py akshi_mesh/assistant/channels/telegram.py"
    ),
    "the API and the dashboard": (
        "akshi_mesh/api/* akshi_mesh/gateways/dashboard/* ^dashboard/commands.py"
    ),
    "audit records": "~audit/service.py",
    "answers to chat commands": "akshi_mesh/assistant/chat/service.py",
    "sealed copies": (
        "~backups/making.py ~backups/service.py ~backups/survey.py ~backups/transfer.py"
        " ~backups/file_transfer/sender.py"
    ),
    "reviews of removed devices": "~devices/review.py",
    "traces and the log": "~telemetry/service.py",
    "deployments": "",  # a link carries them
    "links, relays and brokers": (
        "akshi_mesh/http/broker.py akshi_mesh/transport/nats_* akshi_mesh/transport/tcp.py"
        " akshi_mesh/transport/interfaces.py akshi_mesh/transport/streams/multiplexer.py"
        " akshi_mesh/transport/iroh_side/main.py"
    ),
    "trust and discovery": (
        "~devices/service.py ~discovery/* ~fleet/registrar_client.py ~trust/effects.py"
    ),
    "checks and logins": (
        "~inference/listing.py ~inference/needs.py ~mcp/login/* ^mcp/login_callback.py"
        " ^mcp/oauth.py ~node/network_checks.py"
        " akshi_mesh/process/late_address.py ^backups/free_ports.py"
    ),
    "downloads": (
        "^advisories/fetch.py akshi_mesh/authoring/confined_pip.py ~agents/packages/download.py"
        " ^advisories/engine_build.py ^inference/encoder_setup.py akshi_mesh/process/installer.py"
        " akshi_mesh/authoring/environments/install.py akshi_mesh/authoring/environments/compile.py"
        " akshi_mesh/authoring/environments/downgrades.py"
        " akshi_mesh/authoring/environments/survey.py"
        " akshi_mesh/authoring/environments/uv_export.py"
    ),
    "programs in a jail": (
        "sandbox/jail/launcher.py sandbox/microvm/host.py sandbox/runtimes/native/program.py"
        " sandbox/runtimes/wasm/zygote.py"
    ),
    "programs outside a jail": (
        "akshi_mesh/authoring/build.py ^agents/dev_loop.py ^agents/coding.py"
        " akshi_mesh/authoring/plain.py ~agents/packages/git_ignored.py"
        " akshi_mesh/cli/background_node.py ~mcp/adding/git_author.py ~workspace/clone.py"
        " ^service/commands.py ^service/lingering.py ^task/repository.py ^backups/opening.py"
        " akshi_mesh/process/restart.py sandbox/kernel/processes.py sandbox/microvm/image.py"
        " sandbox/runtimes/python/build.py sandbox/wasi/build.py akshi_mesh/cli/node_process.py"
        " sync/storage/scrub.py"
    ),
}
FOLDERS = str.maketrans({"~": "akshi_mesh/features/", "^": "akshi_mesh/commands/"})
PATTERNS = " ".join(WAYS.values()).translate(FOLDERS).split()


def is_way_out(source):
    return any(re.search(sign, source) for sign in SIGNS)


def ways_out():
    paths = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    names = (str(path.relative_to(ROOT)) for path in paths if is_way_out(path.read_text()))
    return sorted(name for name in names if not any(fnmatch(name, pattern) for pattern in JAILED))


def test_every_file_with_egress_is_mapped_to_threat_model_row():
    found = ways_out()
    assert [name for name in found if not any(fnmatch(name, pattern) for pattern in PATTERNS)] == []


def test_egress_rows_match_threat_model_table():
    page = (ROOT / "docs/threat-model.md").read_text()
    section = page.partition("\n## Ways out\n")[2].partition("\n## ")[0]
    rows = [line.strip("| ").split(" | ") for line in section.split("\n") if line.startswith("| ")]
    assert {way for way, _receiver, _rule in rows if way != "way"} == set(WAYS)


@pytest.mark.parametrize(
    "line",
    [
        "    from akshi_mesh.http.client import post",
        "from akshi_mesh.http import challenge, client",
        "import smtplib",
        "socket.socket(socket.AF_INET)",
        "await trio.open_tcp_stream(host, 25)",
        "subprocess.run(argv)",
        "node.router.send(peer, 1, data)",
        "await node.links.streams.open(peer, service)",
    ],
)
def test_egress_detector_recognizes_new_network_code(line):
    assert is_way_out(f"import json\n{line}\n")
