"""Two homes behind NAT and an office behind a proxy; `test_behind_nat.py` runs this in namespaces.

ada 10.1.0.2 ── router 198.51.100.11 ─┐
ben 10.2.0.2 ── router 198.51.100.12 ─┼─ this process and the broker, 198.51.100.1
cat 10.3.0.2 ── proxy  198.51.100.13 ─┘     the office forwards nothing, and reaches only 443

The proxy requires credentials.
"""

import asyncio
import base64
import os
import random
import subprocess
import sys
from pathlib import Path

from testnet.broker import running_broker
from testnet.processes import NodeProcess
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.brokers import tls_settings
from tests.promises import world
from tests.testnet.machines import ip

BROKER = "198.51.100.1"
HOME = """table ip router {
    chain out { type nat hook postrouting priority srcnat; oifname wan masquerade fully-random; }
    chain through { type filter hook forward priority 0; iifname wan ct state new,invalid drop; }
}"""
OFFICE = """table ip office {
    chain through { type filter hook forward priority 0; policy drop; }
    chain out { type filter hook output priority 0; oifname wan tcp dport != 443 reject; }
}"""
PACKER = """import akshi

def answer(task):
    return [akshi.files.part(akshi.files.read(task.files[0])[::-1], "back.bin", "image/png")]
"""
# Its first output must arrive while it is still running. Only then does a journal entry tell it to
# continue.
TELLER = """import akshi

def answer(task):
    first = f"Once, {task.text} asked.\\n\\n"
    task.write(first)
    while not akshi.journal.search(task.text):
        akshi.task.wait(200)
    return f"{first}After {len(task.history)} messages."
"""
OFFICE_CONFIG = '[proxy]\nurl = "http://10.3.0.1:3128"\n'
LOGIN = b"cat:c0rrect-h0rse-battery"


def site(name: str, number: int, rules: str) -> None:
    router = f"{name}-router"
    for line in (
        f"netns add {name}",
        f"netns add {router}",
        f"-n {router} link add lan type veth peer name eth0 netns {name}",
        f"link add to-{name} type veth peer name wan netns {router}",
        f"link set to-{name} master net up",
        f"-n {router} addr add 198.51.100.1{number}/24 dev wan",
        f"-n {router} addr add 10.{number}.0.1/24 dev lan",
        f"-n {name} addr add 10.{number}.0.2/24 dev eth0",
        *(f"-n {router} link set {device} up" for device in ("lo", "lan", "wan")),
        *(f"-n {name} link set {device} up" for device in ("lo", "eth0")),
        f"-n {name} route add default via 10.{number}.0.1",
    ):
        ip(line)
    script = "echo 1 > /proc/sys/net/ipv4/ip_forward && nft -f -"
    subprocess.run(
        ["ip", "netns", "exec", router, "sh", "-c", script], input=rules, text=True, check=True
    )


async def proxy() -> None:
    """Open tunnels to port 443 of the broker, and to nothing else."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65_536):
            writer.write(data)
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readuntil(b"\r\n\r\n")
        if b"\r\nProxy-Authorization: Basic %s\r\n" % base64.b64encode(LOGIN) not in request:
            writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            return writer.close()
        if not request.startswith(f"CONNECT {BROKER}:443 ".encode()):
            writer.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
            return writer.close()
        far_reader, far_writer = await asyncio.open_connection(BROKER, 443)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    server = await asyncio.start_server(serve, "10.3.0.1", 3128)
    print("listening", flush=True)
    await server.serve_forever()


def log_in_at_the_proxy(node: world.Node, line: str) -> None:
    """Follow the hints of `join`, with no credentials, then wrong ones, then the right ones."""
    refused = node.join(line).err
    assert 'write secret = "proxy" under [proxy]' in refused, refused
    config = node.home / "runtime.toml"
    config.write_text(f'{config.read_text()}secret = "proxy"\n')
    node.must("reload")
    assert node.type("secrets", "set", "proxy", stdin=LOGIN[::-1]).code == 0
    refused = node.join(line).err
    assert "the proxy refuses the login" in refused, refused
    assert node.type("secrets", "set", "proxy", stdin=LOGIN).code == 0


def chat(node: world.Node, ada: world.Node) -> None:
    with Terminal("chat", "ada/teller", "--home", str(node.home)) as terminal:
        terminal.say(node.name)
        terminal.see(f"Once, {node.name} asked.")
        ada.must("journal", "append", "teller", node.name)
        terminal.see("After 0 messages.")
        terminal.say(node.name)
        terminal.see("After 2 messages.")


def work(directory: Path) -> None:
    (directory / "packer.py").write_text(PACKER)
    (directory / "teller.py").write_text(TELLER)
    configs = {
        "ada": f'[mesh]\nbrokers = ["nats://{BROKER}", "wss://{BROKER}"]\n'
        + world.agent("echo", "echo")
        + world.agent("packer", directory / "packer.py")
        + world.agent("teller", directory / "teller.py", capabilities=["journal"]),
        "ben": "",
        "cat": OFFICE_CONFIG,
    }
    ada, *others = (world.node(directory, *item, process=NodeProcess) for item in configs.items())
    for node in (ada, *others):
        node.process.command = ("ip", "netns", "exec", node.name, *node.process.command)
    content = random.Random(1).randbytes(600_000)
    (directory / "file.bin").write_bytes(content)
    with world.running(ada, *others):
        for node in others:
            rights = ("--allow", "a2a:*", "--allow", "journal:notes", "--address", "10.1.0.2:4820")
            line = ada.must("invite", *rights, "--cap", "journal").out
            if node.name == "cat":
                log_in_at_the_proxy(node, line)
            joined = node.join(line, "--name", "ada")
            assert joined.code == 0, joined
            assert node.must("task", "send", "ada/echo", node.name).out == f"{node.name}\n"
            chat(node, ada)
            files = ("--file", str(directory / "file.bin"), "--save", str(directory / node.name))
            node.must("task", "send", "ada/packer", "turn it", *files)
            assert (directory / node.name / "back.bin").read_bytes() == content[::-1]
            node.must("journal", "append", "notes", f"from {node.name}")
            print(node.name, (node.peer(ada.did) or {})["address"])
        world.wait_until(
            lambda: ada.type("journal", "read", "notes").out.count("from ") == 2, "both entries"
        )


def main() -> None:
    assert os.getpid() == 2, "only in namespaces of its own, whose processes end with this one"
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)  # where `ip` keeps them
    for line in ("link add net type bridge", f"addr add {BROKER}/24 dev net", "link set net up"):
        ip(line)
    ip("link set lo up")
    for number, (name, rules) in enumerate({"ada": HOME, "ben": HOME, "cat": OFFICE}.items(), 1):
        site(name, number, rules)
    office = subprocess.Popen(
        ["ip", "netns", "exec", "cat-router", sys.executable, *sys.orig_argv[1:], "proxy"],
        stdout=subprocess.PIPE,
    )
    assert office.stdout.readline() == b"listening\n"
    with world.directory() as directory:
        settings = f'websocket {{ listen: "{BROKER}:443"\n{tls_settings(directory, BROKER)}}}'
        os.environ["SSL_CERT_FILE"] = str(directory / "cert.pem")
        with running_broker(
            directory / "nats", f"max_payload: 4096\n{settings}", listen=f"{BROKER}:4222"
        ):
            work(directory)


if __name__ == "__main__":
    asyncio.run(proxy()) if "proxy" in sys.argv else main()
