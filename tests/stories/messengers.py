"""A phone uses an agent on another device, through each messenger. Run it with `in_namespaces`."""

import os
import random
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels import bursts, mail_servers
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.mail_servers import DeltaChatPhone, login_link
from tests.akshi_mesh.assistant.channels.world import add_channel, pair_conversational
from tests.promises import world
from tests.sandbox.reader.photo_files import jpeg, quarters

KEEPER = """
import akshi

def answer(task):
    verb, _, rest = task.text.partition(" ")
    if verb == "read":
        return akshi.filesystem.read_file(rest).decode()
    if verb == "note":
        akshi.journal.append("note", rest)
        return "The note is saved."
    if verb == "fetch":
        return [akshi.files.part(akshi.filesystem.read_file(rest), "lease.txt")]
    if verb == "fail":
        raise ValueError("no ink")
    return [akshi.files.part(akshi.files.read(file), file["filename"]) for file in task.files]
"""
CONFIG = """
[[agents]]
name = "keeper"
source = "keeper.py"
[agents.capabilities]
journal = true
filesystem = true
[agents.filesystem]
allowed = ["{notes}"]
[agents.approval]
journal = true
"""
LEASE = "The notice period is **three months**."
MAIL_BYTES_MAX = 600_000
AGENT = ("--agent", "desktop/keeper")


@contextmanager
def two_devices(directory):
    """Yield a server without agents, and its owner's desktop, which has the files."""
    notes = directory / "notes"
    notes.mkdir()
    (notes / "lease.txt").write_text(LEASE)
    (notes / "large.bin").write_bytes(random.Random(2).randbytes(MAIL_BYTES_MAX))
    desktop = world.node(directory, "desktop", CONFIG.format(notes=notes))
    (desktop.home / "keeper.py").write_text(KEEPER)
    server = world.node(directory, "server")
    with world.running(server, desktop):
        line = desktop.must("devices", "add", "server", "--own-name", "desktop").out
        assert server.join(line, "--accept").code == 0
        server.wait_linked(desktop)
        yield server, desktop


def use_the_agent(phone, server, desktop):
    phone.send("read /notes/lease.txt")
    phone.see("The notice period is three months.")
    phone.send("note give notice in May")
    request = phone.see("Approval needed")
    assert "give notice in May" in request["text"]
    phone.send("yes")
    phone.see("reply to its message")
    phone.forward("yes")
    phone.see(file="forwarded.txt")
    assert [info["votes"] for info in desktop.process.client.call(approvals.list_)] == [[]]
    phone.approve(request)
    phone.see("The note is saved.")
    world.wait_until(
        lambda: any("Allowed once." in sent["text"] for sent in phone.received), "the edit"
    )
    phone.approve(request)
    phone.see("no longer open")
    if "id" in request:  # Delta Chat's core has changed the original message
        (edited,) = (sent for sent in phone.received if "Allowed once." in sent["text"])
        assert (edited["id"], edited["isEdited"]) == (request["id"], True)
    phone.send("fetch /notes/lease.txt")
    assert phone.see(file="lease.txt")["data"] == LEASE.encode()
    scan = random.Random(1).randbytes(300_000)  # Delta Chat sends this in two mails
    phone.send_file("copy", "scan.bin", scan)
    assert phone.see(file="scan.bin")["data"] == scan
    passport = jpeg(320, 240, quarters)
    phone.send_file("copy", "passport.jpg", passport)
    assert phone.see(file="passport.jpg")["data"] == passport
    desktop.must("schedule", "add", "keeper", "Give notice", "--at", "in 0.1s", "--remind")
    phone.see("💬 Reminder: Give notice")


def telegram(server, desktop):
    with fake_telegram() as api:
        phone = TelegramPhone(api)
        add_channel(server, phone, TOKEN, "telegram", *AGENT, "--api-url", api.url)
        use_the_agent(phone, server, desktop)
        server.must("task", "send", "desktop/keeper", "fail", "--no-wait")
        assert phone.see("failed")["text"].startswith("⚙️")
        server.must("channels", "remove", "telegram")
        assert api.violations == []


def deltachat(server, desktop):
    with (
        world.directory() as directory,
        mail_servers.mail_servers(directory, MAIL_BYTES_MAX) as mails,
        mail_servers.phone_core(directory) as rpc,
    ):
        phone, stranger = (DeltaChatPhone(rpc, user, directory) for user in ("ann", "eve"))
        wrong = login_link("bot").replace("p=k3", "p=x3").encode()
        refused = server.type("channels", "add", "deltachat", *AGENT, "--yes", stdin=wrong)
        assert "could not set up the Delta Chat account" in refused.err
        assert mail_servers.PASSWORD[2:] not in refused.err
        link, said = add_channel(server, phone, login_link("bot"), "deltachat", *AGENT)
        assert mail_servers.PASSWORD not in said
        check_jail_and_kill_core(server)
        check_strangers(server, phone, stranger, link)
        use_the_agent(phone, server, desktop)
        phone.send("fetch /notes/large.bin")
        assert "message file too big" in phone.see("lease.txt could not be sent")["text"]
        phone.send_file("", "memo.ogg", b"OggS", "Voice")
        phone.see("Voice messages")
        assert stranger.received == []
        assert not any(b"notice" in mail for mail in mails)
        server.must("channels", "remove", "deltachat")
        assert list((server.home / "channels").iterdir()) == []


def deltachat_bursts():
    with (
        world.directory() as parent,
        world.directory() as directory,
        mail_servers.mail_servers(directory),
        mail_servers.phone_core(directory) as rpc,
        bursts.assistant_node(parent) as (node, prompts),
    ):
        phone = DeltaChatPhone(rpc, "ann", directory)
        pair_conversational(node, phone, "deltachat", login_link("bot"), agent="assistant")
        bursts.correct_a_reminder(node, phone, prompts)
        bursts.comment_on_a_forward(phone, prompts)
        point_at_things(phone, prompts)


def point_at_things(phone, prompts):
    bursts.start_conversation(phone, prompts)
    phone.send(f"say {'Long. ' * 100}The end.")  # a quote has only the start of a message
    phone.send("say Explained.", reply_to=phone.see("The end."))
    phone.see("Explained.")
    assert "The end.\n\nsay Explained." in prompts[-1][-1]["content"]
    for text in ("", "say Seen."):
        phone.send(text, location=[52.52, 13.405])
        phone.see("Seen." if text else "Done.")
        assert "latitude 52.520000, longitude 13.405000" in prompts[-1][-1]["content"]


def check_strangers(server, phone, stranger, link):
    before = server.process.client.call(tasks.list_, limit=100)
    rpc = stranger.rpc
    stranger.scan(link)
    # A stranger who has the bot's key needs no invitation.
    (bot,) = rpc.get_chat_contacts(phone.account, phone.chat)
    (known,) = rpc.import_vcard_contents(stranger.account, rpc.make_vcard(phone.account, [bot]))
    stranger.chat = rpc.create_chat_by_contact_id(stranger.account, known)
    group = rpc.create_group_chat(phone.account, "group", False)
    rpc.add_contact_to_chat(phone.account, group, bot)
    for sender, chat in ((stranger, stranger.chat), (phone, group)):
        sent = sender.send("read /notes/lease.txt", chat=chat)
        world.wait_until(lambda: rpc.get_message(sender.account, sent)["state"] >= 26, "the mail")  # noqa: B023
    forged = (
        b"From: ann@mail.example\r\nTo: bot@mail.example\r\nMessage-ID: <1@x>\r\n\r\nread x\r\n"
    )
    mail_servers.deliver("bot@mail.example", forged)
    phone.send("/help")
    phone.see("/new: start")
    assert server.process.client.call(tasks.list_, limit=100) == before


def check_jail_and_kill_core(server):
    """The rest of the story then shows that the node restarts the core."""

    def descendants(pid):
        return [found for child in world.children(pid) for found in (child, *descendants(child))]

    def cores():
        pids = descendants(server.pid)
        return [pid for pid in pids if world.proc_status(pid)["Name"].startswith("deltachat")]

    (core,) = cores()
    root = Path(f"/proc/{core}/root")
    assert world.proc_status(core)["Seccomp"] == "2"
    assert [path.name for path in (root / server.home.relative_to("/")).iterdir()] == ["channels"]
    os.kill(core, signal.SIGKILL)


if __name__ == "__main__":
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with world.directory() as parent, two_devices(parent) as devices:
        for story in (telegram, deltachat):
            story(*devices)
            print(story.__name__)
    deltachat_bursts()
    print("bursts")
