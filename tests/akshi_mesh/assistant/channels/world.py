"""Pair a phone with a real node, as a user would."""

import subprocess
import sys

from akshi_mesh.features.channels import operations
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN
from tests.forks import Fork
from tests.promises.world import wait_until

CLERK = r"""
import akshi

def answer(task):
    verb, _, rest = task.text.partition(" ")
    if verb == "weather":
        return f"sunny in {task.ask('Which city?').text}"
    if verb == "count":
        return f"{len(task.history)} before"
    if verb == "note":
        try:
            akshi.journal.append("note", rest)
        except akshi.Fault:
            return "not saved"
        return "saved"
    if verb == "repeat":
        return "A **long** sentence. " * int(rest)
    if verb == "linger":
        akshi.task.wait(600_000)
    if verb == "fail":
        raise ValueError("no ink")
    if task.files:
        names = " ".join(file["filename"] for file in task.files)
        data = b"".join(akshi.files.read(file) for file in task.files)
        return [{"text": f"{task.text!r} with {names}"}, akshi.files.part(data, rest or "../copy")]
    return f"got {task.text}"
"""
CONFIG = """
[[agents]]
name = "clerk"
source = "clerk.py"
[agents.capabilities]
journal = true
[agents.approval]
journal = true
[agents.labels]
"""


def add_channel(node, phone, credential, *arguments):
    """Run `channels add --yes`, and scan its link. Return the link and all of the output."""
    command = [sys.executable, "-m", "akshi_mesh", "channels", "add", *arguments, "--yes"]
    pipe = subprocess.PIPE
    with Fork(
        [*command, "--home", node.home], stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as adding:
        try:
            adding.stdin.write(f"{credential}\n")
            adding.stdin.close()
            link = adding.stdout.readline().strip()
            assert link, adding.stderr.read()
            phone.scan(link)
            phone.see("This chat is connected")
            said = adding.stdout.read() + adding.stderr.read()
            assert adding.wait() == 0, said
        finally:
            adding.kill()
    return link, said


def start_pairing(node, server, *, agent="clerk", is_trusted=True, **options):
    return node.process.client.call(
        operations.add,
        "telegram",
        TOKEN,
        agent=agent,
        api_url=server.url,
        is_trusted=is_trusted,
        **options,
    )


def pair(node, phone, **options):
    """Pair through the API, which is quicker than the command."""
    phone.scan(start_pairing(node, phone.server, **options).link)
    _confirm(node, phone, "telegram")


def pair_conversational(node, phone, messenger, credential, **options):
    options |= {"is_trusted": True, "is_conversational": True}
    phone.scan(node.process.client.call(operations.add, messenger, credential, **options).link)
    _confirm(node, phone, messenger)


def _confirm(node, phone, name):
    call = node.process.client.call
    wait_until(lambda: call(operations.candidate, name), "phone that opened the link")
    call(operations.confirm, name, user=call(operations.candidate, name).user)
    phone.see("This chat is connected")
