"""A laptop's assistant uses a real model on a server's loopback interface. Both are behind NAT.

`test_remote_model.py` runs this in closed network namespaces. It prints one line of JSON.
"""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path

from testnet.processes import NodeProcess
from tests.howto import small_model
from tests.howto.page import Page
from tests.promises import world
from tests.testnet import homes, real_relay

ASSISTANT = Page.read(world.ROOT / "docs/howto/models.md").files["clerk.py"]


def start_model(stack):
    options = ["--host", "127.0.0.1", "--port", "8080", "--jinja", "--threads", "1"]
    options += ["--top-k", "1", "--n-predict", "100"]  # the same short answer each time
    command = homes.inside("server", small_model.server(), "-m", str(small_model.FILE), *options)
    process = stack.enter_context(
        subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    )
    stack.callback(process.kill)
    sockets = Path(f"/proc/{process.pid}/net/tcp")
    world.wait_until(lambda: f"0100007F:{8080:04X}" in sockets.read_text(), "model server")


def start_nodes(stack):
    directory = stack.enter_context(world.directory())
    relay = real_relay.RealRelay(directory / "relay")
    stack.callback(relay.stop)
    relay.start('access = "everyone"')
    (directory / "clerk.py").write_text(ASSISTANT)
    clerk = world.agent("clerk", directory / "clerk.py", capabilities=["inference", "journal"])
    server = world.node(directory, "server", process=NodeProcess)
    laptop = world.node(directory, "laptop", clerk, process=NodeProcess)
    for number, node in enumerate((server, laptop), start=1):
        homes.Household(node.name, number, upnp=False)
        node.process.command = homes.inside(node.name, *relay.trusting(node.process.command))
    stack.enter_context(world.running(server, laptop))
    return server, laptop


def main():
    homes.seal()
    with homes.internet(mock_relay=False), ExitStack() as stack:
        server, laptop = start_nodes(stack)
        start_model(stack)
        server.must("models", "add", "llama.cpp", "--name", "small", "--no-key", "--no-test")
        invitation = server.must(
            "invite", "--relay", real_relay.URL, "--yes", "--allow", "inference:small"
        )
        joined = laptop.join(invitation.out, "--name", "server", "--anywhere")
        assert joined.code == 0, joined
        laptop.wait_linked(server)
        laptop.must("models", "add", "server/small")
        pieces = list(laptop.process.client.stream("self/clerk", "Save this note: buy milk."))
        notes = laptop.must("journal", "read", "clerk").out
        print(json.dumps({"pieces": pieces, "notes": notes, "peers": laptop.must("peers").out}))


if __name__ == "__main__":
    main()
