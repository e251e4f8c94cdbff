"""A server and a laptop that hold each other's copies."""

from contextlib import contextmanager
from types import SimpleNamespace

from identity.recovery_code import format_recovery_code
from tests.akshi_mesh.features.devices.world import add_device
from tests.promises import world

OTHER_CODE = format_recovery_code(bytes(16))


@contextmanager
def group(directory, server_config="", laptop_config="", *options):
    server = world.node(directory, "server", server_config)
    laptop = world.node(directory, "laptop", laptop_config)
    with world.running(server, laptop):
        code = add_device(server, laptop, *options)
        server.wait_linked(laptop)
        yield SimpleNamespace(server=server, laptop=laptop, code=code, stdin=code.encode())


def turn_on(node, stdin, *options):
    done = node.type("backup", "--automatic", "--yes", *options, stdin=stdin)
    assert done.code == 0, done
    return done


def held(node):
    rows = node.must("backup", "--list", "--json").objects
    return [row for row in rows if row["holder"] == "self"]


def kill(node, witness):
    node.process.kill()
    world.wait_until(lambda: not witness.is_linked(node.did), "the end of the link")


def add_assistant(node, notes):
    notes.mkdir()
    node.must("agents", "add", "assistant", "--no-labels")
    node.must("memory", "on", "assistant")
    node.must("agents", "allow", "assistant", f"filesystem:{notes}", "--write")
