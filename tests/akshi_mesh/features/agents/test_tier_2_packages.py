"""An agent with libraries is packed, added, updated and rolled back."""

import gc
import os
import shutil
import signal
import socket
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from akshi_mesh.api.errors import ControlError
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.packages.format import read_package
from akshi_mesh.process.uploads import Uploads
from akshi_mesh.program.main import main
from identity.keys import Did
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.deploy.packing import AUTHOR, BROKEN, WORKS, package, tier_2_package
from tests.environments import agent_needing, publish, use_wheels
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

HELPER = "WORD = 'native'"


@pytest.fixture(scope="module")
def wheels():
    with world.directory() as folder, pytest.MonkeyPatch.context() as patch:
        yield use_wheels(patch, folder / "wheels")


@pytest.fixture(scope="module")
def bob(wheels):
    node = world.node(wheels.parent, "bob")
    with world.running(node):
        yield node


def limits_of(node, name):
    spec = ConfigEdit(node.process.config).check().agent(name)
    return spec.memory_mb, spec.scratch_mb


def answer(node, name):
    return node.must("task", "send", f"self/{name}", "hi").out.strip()


def section(node, name):
    agents = tomllib.loads(node.process.config.read_text()).get("agents", [])
    return next((agent for agent in agents if agent["name"] == name), None)


def test_packed_agent_runs_elsewhere_only_with_consent(bob, wheels):
    ann = world.node(wheels.parent, "ann")
    publish(wheels, "helper", code=HELPER)
    folder = wheels.parent / "model"
    source = WORKS.replace("' VERSION'", "str(len(open('weights.txt').read()) >> 20)")
    agent_needing(folder, "helper==1.0").write_text(source)
    (folder / "weights.txt").write_bytes(bytes(17 << 20))
    (folder / "private.csv").write_text("private")
    ann.must("agents", "add", str(folder), "--tier", "2", "--no-trial")
    file = wheels.parent / "model.akshi"
    packed = ann.must("agents", "pack", "model", "--out", str(file), "--include", "*.txt")
    assert "private.csv" in packed.err
    assert "not packed" not in packed.err
    assert [*read_package(file.read_bytes()).files] == [
        "agent.py",
        "agent.tier2.lock",
        "weights.txt",
    ]

    refused = bob.type("agents", "add", str(file))
    assert refused.code == 2
    assert all(words in refused.err for words in ("helper 1.0", "kernel bug", "--tier 2"))
    assert "fetching" not in refused.err
    assert section(bob, "model") is None
    bob.must("agents", "add", str(file), "--tier", "2")
    assert limits_of(bob, "model") == limits_of(ann, "model")
    bob.must("agents", "reload", "model", "--approve")  # must not resolve the lock again
    assert answer(bob, "model") == "native17"
    bob.must("agents", "pack", "model", "--out", str(file))  # it has a lock, but no requirements


@pytest.mark.job("night")
@pytest.mark.parametrize(("edited", "libraries"), [("extra", ["extra 2"]), ("", [])])
def test_pack_refuses_a_lock_that_predates_the_requirements(bob, wheels, edited, libraries):
    name = f"stale{edited}"
    publish(wheels, "extra", "2")
    folder = wheels.parent / name
    agent_needing(folder, "extra>1")
    bob.must("agents", "add", str(folder), "--tier", "2", "--no-trial")
    (folder / "requirements.txt").write_text(edited)
    file = folder.with_suffix(".akshi")
    pack = ("agents", "pack", name, "--out", str(file))
    assert f"agents reload {name} --approve" in bob.type(*pack).err
    assert not file.exists()
    bob.must("agents", "reload", name, "--approve")
    bob.must(*pack)
    assert read_package(file.read_bytes()).libraries == libraries


def native(wheels, name, version, *wants, **options):
    """Return a tier 2 package that needs version `version` of a library."""
    wheel = publish(wheels, "helper", version, code=HELPER)
    return tier_2_package(wheels.parent, name, version, *wants, wheels=[wheel], **options)


def upload(node, file):
    return Uploads(node.process.home).put(Path(file).read_bytes())


def test_failed_update_leaves_the_old_version_running(bob, wheels, monkeypatch):
    first = native(wheels, "steady", "2")
    with terminal("y"):
        assert main(["agents", "add", first, "--home", str(bob.home)]) == 0
    before = section(bob, "steady")

    broken = tier_2_package(wheels.parent, "steady", "3", source=BROKEN)
    assert "nothing_like_it" in bob.type("agents", "update", broken).err
    with pytest.raises(ControlError, match="runs in tier 2"):  # each deployment needs consent
        bob.process.client.call(operations.update, upload(bob, broken), deployer=bob.did)

    swapped = native(wheels, "steady", "4")
    publish(wheels, "helper", "4", code="WORD = 'swapped'")
    assert "hash that is not in the lock" in bob.type("agents", "update", swapped).err

    usage = shutil.disk_usage(wheels)
    readings = iter([usage] * 2)  # space runs out once pip is running
    monkeypatch.setattr(shutil, "disk_usage", lambda _: next(readings, usage._replace(free=1)))
    assert "No space left" in bob.type("agents", "update", native(wheels, "steady", "5")).err

    assert section(bob, "steady") == before
    assert answer(bob, "steady") == "native 2"


def test_pth_file_runs_only_in_the_jail(bob, wheels, tmp_path):
    mark = tmp_path / "ran"
    code = f"import os, sys; sys.hooked = 'hooked'; os.makedirs({str(mark)!r})"
    wheel = publish(wheels, "hook", files={"hook.pth": code})
    source = "import sys\ndef answer(task): return sys.hooked"
    file = tier_2_package(tmp_path, "hooked", "1", source=source, wheels=[wheel])
    bob.must("agents", "add", file, "--tier", "2")
    assert answer(bob, "hooked") == "hooked"
    assert not mark.exists()


def test_scratch_mb_changes_without_approval_and_stays_out_of_packages(bob, tmp_path):
    source = "import shutil\ndef answer(task): return str(shutil.disk_usage('/tmp').total >> 20)"
    (main := agent_needing(tmp_path)).write_text(source)
    bob.must("agents", "add", str(main), "--name", "roomy", "--tier", "2", "--no-trial")
    assert answer(bob, "roomy") == "256"
    with bob.process.config.open("a") as config:
        config.write("\n[agents.limits]\nscratch_mb = 300\n")
    bob.must("reload")
    assert answer(bob, "roomy") == "300"
    file = tmp_path / "roomy.akshi"
    packed = bob.must("agents", "pack", "roomy", "--out", str(file))
    assert "300 MiB of scratch space here, but only 256 MiB when deployed" in packed.err
    assert read_package(file.read_bytes()).manifest.limits is None


def test_rollback_restores_the_tier_of_local_source(bob, tmp_path):
    bob.must("agents", "add", str(agent_needing(tmp_path)), "--name", "own", "--tier", "2")
    signer = str(Did(AUTHOR.public_key))
    update = ("agents", "update", package(tmp_path, "own", "1"), "--signer", signer, "--no-trial")
    assert "--tier 1" in bob.type(*update).err
    bob.must(*update, "--tier", "1")
    assert limits_of(bob, "own") == (256, 64)
    assert "now runs in tier 2" in bob.must("agents", "rollback", "own").err
    assert limits_of(bob, "own") == (2_048, 256)
    assert answer(bob, "own") == "hi"


def test_update_and_rollback_name_the_mount_that_the_trial_lacks(wheels):
    node = world.node(wheels.parent, "clinic")
    data = wheels.parent / "patients"
    data.mkdir()
    (data / "a.csv").touch()
    source = "import os\nassert not os.path.exists('/patients/a.csv')\ndef answer(task): VERSION"
    first, second = (tier_2_package(wheels.parent, "stats", n, source=source) for n in "12")
    node.must("agents", "add", first, "--tier", "2", "--no-trial")
    node.must("agents", "allow", "stats", f"filesystem:{data}", "--mount")
    assert str(data) in node.must("agents", "update", second, "--dry-run").out
    assert f"gets the mount of {data}" in node.must("agents", "update", second).err
    assert f"gets the mount of {data}" in node.must("agents", "rollback", "stats").err


def test_mount_says_how_to_read_the_installed_code(wheels, tmp_path):
    node = world.node(wheels.parent, "reader")
    source = "def answer(task): return 'a\u202eb'"
    file = tier_2_package(wheels.parent, "unread", "1", source=source)
    node.must("agents", "add", file, "--tier", "2", "--no-trial")
    for options in ((), ("--file", "agent.py")):
        assert r"return 'a\u202eb'" in node.must("agents", "inspect", "unread", *options).out
    mounted = node.must("agents", "allow", "unread", f"filesystem:{tmp_path}", "--mount")
    assert "akshi-node agents inspect unread" in mounted.err

    next(node.process.home.packages_path.rglob("agent.py")).write_text("# not what runs")
    assert "changed since" in node.type("agents", "inspect", "unread").err


def test_final_import_of_a_deployed_agent_delays_no_denial(bob, tmp_path):
    source = "import time\ntime.sleep(999)\ndef answer(task): ..."
    file = upload(bob, tier_2_package(tmp_path, "slow", "1", "journal", source=source))
    terms = {"deployer": bob.did, "tier": 2, "allow": ["journal"], "trial": False}
    bob.process.client.call(operations.add, file, **terms)
    bob.must("agents", "deny", "slow", "journal")
    assert bob.process.client.call(operations.show, "slow")["state"] == "starting"


@pytest.mark.job("night")
def test_installation_delays_no_denial_and_survives_a_kill(wheels, monkeypatch):
    node = world.node(wheels.parent, "killed", process=world.NodeProcess)
    node.must("agents", "add", native(wheels, "busy", "6"), "--tier", "2", "--cap", "journal")
    second = native(wheels, "busy", "7")
    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(120)
        monkeypatch.setenv("PIP_FIND_LINKS", f"http://127.0.0.1:{silent.getsockname()[1]}/")
        monkeypatch.setenv("PIP_TIMEOUT", "600")
        monkeypatch.setenv("PIP_RETRIES", "0")
        with world.running(node):
            monkeypatch.undo()
            update = pool.submit(node.process.client.call, operations.update, upload(node, second))
            with silent.accept()[0]:
                node.must("agents", "deny", "busy", "journal")
                assert answer(node, "busy") == "native 6"
                assert not update.done()
                os.kill(node.pid, signal.SIGKILL)
                assert update.exception()
            node.start()
            assert answer(node, "busy") == "native 6"
            node.must("agents", "update", second)
            assert answer(node, "busy") == "native 7"


@pytest.mark.job("night")
def test_rollback_needs_no_index_after_the_cleanup(wheels):
    node = world.node(wheels.parent, "offline")
    node.must("agents", "add", native(wheels, "same", "8"), "--tier", "2")
    node.must("agents", "update", native(wheels, "same", "9"))
    node.must("agents", "update", native(wheels, "same", "10"))
    node.must("agents", "add", native(wheels, "moved", "11"), "--tier", "2")
    node.must("agents", "update", package(wheels.parent, "moved", "12"), "--tier", "1")
    for wheel in wheels.iterdir():
        wheel.unlink()
    for file in node.process.home.sources_path.iterdir():
        os.utime(file, (0, 0))
    gc.collect()  # the commands ran in this process, and must not keep their versions in use
    libraries = node.process.home.environments_path / "libraries"
    assert len([*libraries.iterdir()]) == 4
    with world.running(node):
        world.wait_until(lambda: len([*libraries.iterdir()]) == 3, "version 8 is deleted")
        for name, text in [("same", "native 9"), ("moved", "native 11"), ("moved", "version 12")]:
            node.must("agents", "rollback", name)
            assert answer(node, name) == text


@pytest.mark.job("night")
def test_restore_keeps_the_agent_and_its_rollback(wheels, tmp_path, monkeypatch):
    node = world.node(wheels.parent, "lost")
    node.must("agents", "add", native(wheels, "saved", "13"), "--tier", "2")
    node.must("agents", "update", native(wheels, "saved", "14"))
    file = str(tmp_path / "backup")
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("correct horse")
    passphrase.chmod(0o600)
    monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
    node.must("backup", file)
    shutil.rmtree(node.process.home.environments_path)
    shutil.rmtree(node.home)
    node.must("restore", file, "--keep-access")
    with world.running(node):
        assert answer(node, "saved") == "native 14"
        node.must("agents", "rollback", "saved")
        assert answer(node, "saved") == "native 13"
