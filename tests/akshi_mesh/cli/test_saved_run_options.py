"""`run --init` and `run --keep` save the listen address and peers, and a service waits for its
address.
"""

import json
import shlex
import socket
import subprocess
import sys
import tomllib

import pytest

from akshi_mesh.cli import keep
from akshi_mesh.cli.session import Session
from akshi_mesh.features.node import network_checks
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from akshi_mesh.program.main import main
from testnet.processes import COMMAND
from tests.akshi_mesh.process.command_runner import LIMIT_S, typed
from tests.strategies import key_of

pytestmark = pytest.mark.slow("processes")


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


def mesh_of(home):
    return tomllib.loads((home / "runtime.toml").read_text()).get("mesh", {})


@pytest.fixture
def session(tmp_path, monkeypatch):
    monkeypatch.setattr(keep.os, "environ", dict(keep.os.environ))
    assert main(["init", "--home", str(tmp_path / "home")]) == 0
    return Session(Home(tmp_path / "home"), None, False, wiring=wiring)


def started(session, *, listen=None, peers=(), **flags):
    flags = {"keep": False, "init": False} | flags
    options = keep.StartOptions.of(session, listen=listen, peers=peers, **flags)
    options.keep(is_watched=True)
    return options


def test_run_init_saves_working_address_and_config_edits_override_it(tmp_path):
    home, first, second = tmp_path / "home", free_address(), free_address()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        busy = f"127.0.0.1:{taken.getsockname()[1]}"
        assert typed("run", "--init", "-d", "--listen", busy, home=home).returncode == 2
    assert mesh_of(home) == {}
    started = typed("run", "--init", "-d", "--listen", first, home=home)
    assert started.returncode == 0
    try:
        assert "saved for later starts" in started.stderr
        assert mesh_of(home) == {"listen": first}
        file = home / "runtime.toml"
        file.write_text(file.read_text().replace(first, second))
        assert json.loads(typed("restart", "--json", home=home).stdout)["listen"] == second
    finally:
        assert typed("stop", home=home).returncode == 0


def test_run_init_keeps_configured_address_and_prints_note(session, capsys):
    session.home.config_path.write_text('[mesh]\nlisten = "off"\n')
    options = started(session, listen="0.0.0.0:4820", init=True)
    assert str(options.config().mesh.listen) == "0.0.0.0:4820"
    assert mesh_of(session.home.path) == {"listen": "off"}
    assert "without --keep, --listen applies to this start only" in capsys.readouterr().err


def test_run_keep_saves_address_and_deduplicated_peers(session):
    ann, bob = str(key_of(1).did), str(key_of(2).did)
    session.home.config_path.write_text(f'[mesh]\nlisten = "off" # why\npeers = ["{ann}@a:1"]\n')
    started(session, listen="0.0.0.0:4820", peers=(f"{ann}@b:2", bob, ann), keep=True)
    assert mesh_of(session.home.path) == {"listen": "0.0.0.0:4820", "peers": [f"{ann}@b:2", bob]}
    assert "# why" in session.home.config_path.read_text()


def test_start_without_previous_config_file_prints_note(session, tmp_path, capsys):
    other = tmp_path / "other.toml"
    other.write_text("")
    with session.home.lock("node"):
        session.home.remember_config(str(other))
    keep.note_other_config(session)
    assert f"the last start used -c {other}" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("listen", "address", "is_bad"),
    [
        ("127.0.0.1:4820", None, True),
        (None, None, True),
        ("0.0.0.0:4820", None, False),
        (":4820", None, False),
        ("127.0.0.1:4820", "192.0.2.7:4820", False),  # a laptop that only dials out
    ],
)
def test_doctor_reports_listen_address_that_peers_cannot_reach(listen, address, is_bad):
    peer = {"did": "did:key:z", "state": "down", "why": "no link", "address": address}
    found = list(network_checks.address_findings({"listen": listen, "peers": [peer]}, None))
    remedy = "akshi-node stop, then: akshi-node run --detach --listen :4820 --keep"
    remedy += "; from another network: akshi-node invite --anywhere"
    assert [finding["remedy"] for finding in found] == [remedy] * is_bad


LATE = """
set -e
ip link set lo up
$NODE run && exit 9 || test $? = 2
$NODE run --listen off --detach 2>&1 | grep 'no address 10.9.8.7' || { $NODE stop; exit 8; }
$NODE stop
$NODE run --await-address --detach
trap '$NODE stop' EXIT
$NODE doctor | grep 'no address 10.9.8.7'
ip address add 10.9.8.7/32 dev lo
for port in 4820 4821; do
  until "$PYTHON" -c "import socket; socket.create_connection(('10.9.8.7', $port))"; do
    sleep 0.2
  done
done
"""


@pytest.mark.job("extended")
def test_service_waits_for_listen_address_but_interactive_run_fails_immediately(session):
    """This runs in a network namespace that has only the addresses that the test assigns."""
    home = session.home.path
    request = "req -x509 -newkey ed25519 -nodes -subj /CN=node -keyout key.pem -out cert.pem"
    subprocess.run(["openssl", *request.split()], cwd=home, check=True, capture_output=True)
    session.home.config_path.write_text(
        '[mesh]\nlisten = "10.9.8.7:4820"\n[dashboard]\nbind = "10.9.8.7"\nport = 4821\n'
        'tls_cert = "cert.pem"\ntls_key = "key.pem"\n'
    )
    script = LATE.replace("$NODE", "node").replace("$PYTHON", sys.executable)
    script = f'node() {{ {shlex.join(COMMAND)} "$@" --home {shlex.quote(str(home))}; }}{script}'
    alone = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]
    done = subprocess.run(
        [*alone, "sh", "-c", script], capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
    assert done.returncode == 0, done
    assert "cannot assign requested address" in done.stderr
    assert (home / "node.log").read_text().count("address.awaited") == 2
