"""A real Delta Chat phone outlives its node's home. Run it with `in_namespaces`."""

import os
import shutil
import subprocess

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels import mail_servers
from tests.akshi_mesh.assistant.channels.mail_servers import DeltaChatPhone, login_link
from tests.akshi_mesh.assistant.channels.world import CLERK, CONFIG, pair_conversational
from tests.promises import world


def outlive_the_home(node, phone, backup):
    passphrase = backup.with_name("passphrase")
    passphrase.write_text("correct horse")
    passphrase.chmod(0o600)
    with world.running(node):
        pair_conversational(node, phone, "deltachat", login_link("bot"), agent="clerk")
        os.environ["AKSHI_PASSPHRASE_FILE"] = str(passphrase)
        node.must("backup", str(backup))
        phone.send("one")
        phone.see("got one")
    shutil.rmtree(node.home)
    node.must("restore", str(backup), "--keep-access", "--keep-chats")
    del os.environ["AKSHI_PASSPHRASE_FILE"]
    with world.running(node):
        phone.see("restored from a backup")
        phone.send("two")
        phone.see("got two")
        assert len(node.process.client.call(tasks.list_, limit=100)) == 1
    assert sum("got one" in message["text"] for message in phone.received) == 1


if __name__ == "__main__":
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with (
        world.directory() as parent,
        world.directory() as directory,
        mail_servers.mail_servers(directory),
        mail_servers.phone_core(directory) as rpc,
    ):
        server = world.node(parent, "server", CONFIG)
        (server.home / "clerk.py").write_text(CLERK)
        outlive_the_home(server, DeltaChatPhone(rpc, "ann", directory), parent / "backup")
    print("restored")
