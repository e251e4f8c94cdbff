"""What `devices remove` does to open streams, to a device's coding work, and to older backups."""

import shutil
from contextlib import ExitStack

import openai
import pytest

from akshi_mesh.features.task import operations as tasks
from tests import coding
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import (
    add_device,
    devices_of,
    recovery_code,
    trusted_by,
    wait_trusting,
)
from tests.akshi_mesh.features.forward.world import (
    ECHO_SERVER,
    assert_echoes,
    connect,
    forwarding,
    run_in_jail,
)
from tests.akshi_mesh.features.inference.shared_models import (
    linked_nodes,
    payments,
    share,
    start_answer,
)
from tests.patient import PATIENT
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.model_clients import PAID, client_of

pytestmark = pytest.mark.slow


@needs_jail
def test_a_removal_closes_forwarded_ports_and_the_owner_keeps_the_work(monkeypatch):
    with world.directory() as directory:
        coding.repository(directory / "shop")
        coding.git(directory, "clone", "-q", "--no-local", "shop", "clone")
        server = world.node(directory, "server", coding.coder(directory))
        server.process.command = PATIENT
        laptop, new = (world.node(directory, name) for name in ("laptop", "new"))
        with world.running(server, laptop, new):
            code = add_device(server, laptop)
            run_in_jail(laptop.process, f"echo draft > work; {ECHO_SERVER}")
            with forwarding(laptop.process) as (port, _), connect(port) as client:
                client.sendall(b"x")
                assert client.recv(1) == b"x"
                assert remove(server, code, "laptop").code == 0
                with pytest.raises(ConnectionResetError):
                    client.recv(1)
            assert f"fix (of {laptop.did})" in server.must("task", "conversations", "--all").out

            monkeypatch.chdir(directory / "clone")
            named = ("--conversation", "fix", "--device")
            server.must("task", "checkout", "self/coder", *named, "laptop")
            assert coding.git(directory / "clone", "show", "coder/fix:work") == "draft"

            # The replacement takes over the name, so the lost device goes by its DID.
            assert new.join(server.must("devices", "add", "laptop").out, "--accept").code == 0
            new.must("task", "checkout", "server/coder", *named, laptop.did)
            typo = ("--conversation", "typo", "--device", laptop.did)
            assert "has no workspace" in new.type("task", "checkout", "server/coder", *typo).err
            context_id = new.process.client.call(tasks.context_of, laptop.did, "fix")
            run_in_jail(new.process, ECHO_SERVER, context_id)  # the removal stopped the old server
            with forwarding(new.process, conversation=context_id) as (port, _):
                assert_echoes(port)


def test_device_removal_interrupts_running_model_stream():
    with linked_nodes() as mesh, ExitStack() as mesh.stack:
        mesh.stack.callback(mesh.provider.may_finish.set)
        added = mesh.server.must("devices", "add", "laptop", "--paired", "--own-name", "server")
        mesh.laptop.must("devices", "accept", "server")
        share(mesh, *PAID)
        mesh.client = client_of(mesh, mesh.laptop)
        stream = start_answer(mesh)
        assert remove(mesh.server, recovery_code(added), "laptop").code == 0
        with pytest.raises(openai.APIError, match="interrupted"):
            list(stream)
        assert payments(mesh.server) == [("0.02USD", "aborted_unknown")]


def test_device_restored_from_backup_catches_up_with_removal(monkeypatch):
    for prompt in ("ask_new", "ask_backup"):
        monkeypatch.setattr(f"akshi_mesh.commands.backups.manual.{prompt}", lambda: "passphrase")
    with world.directory() as directory:
        server, laptop, desktop = (
            world.node(directory, name) for name in ("server", "laptop", "desktop")
        )
        with world.running(server, laptop, desktop):
            code = add_device(server, laptop)
            add_device(server, desktop)
            desktop.must("backup", str(directory / "backup"))
            assert remove(desktop, code, "laptop").code == 0
            wait_trusting(server, desktop)

            desktop.process.stop()
            shutil.rmtree(desktop.home)
            desktop.must("restore", str(directory / "backup"), "--keep-access")
            assert trusted_by(desktop).keys() == {"server", "laptop"}
            desktop.start()
            wait_trusting(desktop, server)
            assert devices_of(desktop).keys() == {"server", "desktop"}
            world.wait_until(lambda: devices_of(server)["desktop"].is_confirmed, "confirmation")
