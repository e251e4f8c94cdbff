"""Devices on one LAN follow the guide in a terminal, with the default answers.

`test_lan_devices.py` runs this in closed network namespaces.
"""

import re
from itertools import permutations, takewhile

from akshi_mesh.features.devices import operations
from testnet.processes import NodeProcess
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.features.devices.world import devices_of, wait_trusting
from tests.promises import world
from tests.testnet import homes

LISTEN = "127.0.0.1:4820"  # the default
ECHO = world.agent("echo", "echo")
COMPLETED = "TASK_STATE_COMPLETED"


def make_lan(household):
    """Turn the link between a household's router and its machine into a bridge."""
    homes.ip(
        "addr flush dev lan",
        "link add br0 type bridge",
        "link set lan master br0",
        f"addr add {household.gateway}/24 dev br0",
        "link set br0 up",
        at=f"{household.name}-router",
    )


def plug(name, household, number):
    """Connect the machine `name` to a household's LAN, as host `number`."""
    port = f"link add {name} type veth peer name wan netns {name}"
    homes.ip(port, f"link set {name} master br0 up", at=f"{household.name}-router")
    address = f"{household.gateway.removesuffix('.1')}.{number}/24"
    route = f"route add default via {household.gateway}"
    homes.ip(f"addr add {address} dev wan", "link set wan up", "link set lo up", route, at=name)


def machine(directory, name, household, number):
    homes.ip(f"netns add {name}")
    plug(name, household, number)
    node = world.node(directory, name, ECHO, process=NodeProcess)
    node.process.command = homes.inside(name, *node.process.command)
    return node


def answer_questions(terminal, answer):
    """Answer each yes/no question until the command ends, and return the rows of the screen."""
    answered = 0
    while terminal.read():
        rows = terminal.rows
        if rows[-1].endswith(("[y/N]:", "[Y/n]:")) and len(rows) > answered:
            answered = len(rows)
            terminal.press(f"{answer(rows[-1])}\r")
    assert terminal.process.wait() == 0, "\n".join(terminal.rows)
    return terminal.rows


def add(sponsor, new, *options):
    """Run `devices add` and `join` in terminals, and return what the first one showed."""
    with Terminal("devices", "add", new.name, *options, "--home", str(sponsor.home)) as terminal:
        rows = answer_questions(terminal, lambda _question: "")
    start = next(number for number, row in enumerate(rows) if row.startswith("akshi:"))
    full = list(takewhile(lambda row: len(row) == terminal.screen.columns, rows[start:]))
    invitation = "".join(rows[start : start + len(full) + 1])
    invitation = "".join(takewhile(str.isascii, invitation))
    with Terminal("join", "--home", str(new.home)) as terminal:
        terminal.say(invitation, at="invitation from the other machine")
        answer_questions(terminal, lambda question: "y" if "your own device" in question else "")
    return "\n".join(rows)


def exchange_tasks(*nodes):
    for sender, receiver in permutations(nodes, 2):
        assert sender.ask(f"{receiver.name}/echo", "hello")["state"] == COMPLETED


def route_warnings(node):
    (report,) = node.type("doctor", "--json").objects
    return [
        row["why"] for row in report["findings"] if row["what"] == "devices" and "is_warning" in row
    ]


def set_reachable(node, is_reachable):
    path = node.home / "runtime.toml"
    line = "reachable = true" if is_reachable else "# reachable = true"
    path.write_text(re.sub("(# )?reachable = true", line, path.read_text()))
    node.must("reload")


def scenario(server, laptop, desktop, nas):
    code = re.search(r"recovery code: (\S+)", add(server, laptop, "--own-name", "server"))[1]
    add(server, desktop)
    wait_trusting(laptop, server, desktop)
    for node in (laptop, desktop):
        set_reachable(node, False)
    world.wait_until(lambda: "only while server" in server.must("devices", "list").err, "a note")
    world.wait_until(lambda: route_warnings(laptop), "a finding")
    print(*route_warnings(laptop), flush=True)
    for node in (laptop, desktop):
        set_reachable(node, True)
    for node in (server, laptop, desktop):
        world.wait_until(
            lambda node=node: not node.process.client.call(operations.routes), "routes"
        )

    server.process.stop()
    desktop.start(listen=LISTEN)  # its links cannot date from when the server was on
    exchange_tasks(laptop, desktop)
    add(laptop, nas)
    wait_trusting(desktop, server, laptop, nas)
    with Terminal("devices", "remove", "server", "--home", str(desktop.home)) as terminal:
        terminal.say("n", at="lost or stolen")
        terminal.say(code, at="recovery code")
        terminal.see("removed: server")
    wait_trusting(laptop, desktop, nas)
    wait_trusting(nas, desktop, laptop)
    exchange_tasks(laptop, desktop, nas)
    print(*sorted(devices_of(nas)), flush=True)


def main():
    homes.seal()
    with world.directory() as directory, homes.internet(mock_relay=False):
        home = homes.Household("home", 1, upnp=False)
        make_lan(home)
        names = ("server", "laptop", "desktop", "nas")
        nodes = [machine(directory, name, home, number) for number, name in enumerate(names, 10)]
        for node in nodes:
            node.process.launch(listen=LISTEN)
        for node in nodes:
            node.process.wait_ready()
        scenario(*nodes)  # the nodes end with the PID namespace


if __name__ == "__main__":
    main()
