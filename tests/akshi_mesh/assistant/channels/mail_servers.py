"""Dovecot, an SMTP server and phones with real Delta Chat cores, for use in `in_namespaces`."""

import imaplib
import os
import signal
import socket
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from deltachat_rpc_client import Rpc

from akshi_mesh.assistant.channels.deltachat_core import core_program
from tests.promises.world import ROOT, wait_until

DOVECOT = ROOT / ".venv-agents/dovecot"
PASSWORD = "k3Vq8xTz1LmP7dRw"
IMAP_PORT = 143
SMTP_PORT = 587
_CONFIG = """
base_dir = {directory}/run
state_dir = {directory}/state
log_path = {directory}/log
protocols = imap
listen = 127.0.0.1
ssl = no
disable_plaintext_auth = no
default_login_user = nobody
default_internal_user = nobody
default_internal_group = nogroup
mail_location = maildir:{directory}/mail/%u
mail_fsync = never
auth_failure_delay = 0
passdb {{
  driver = static
  args = password={password}
}}
userdb {{
  driver = static
  args = uid=nobody gid=nogroup
}}
service imap-login {{
  chroot =
}}
service anvil {{
  chroot =
  unix_listener anvil-auth-penalty {{
    mode = 0
  }}
}}
"""
# Dovecot's paths are compiled in, so it gets a private view of /usr with its files.
_START = (
    'mount -t overlay overlay -o "lowerdir=$0/usr:/usr" /usr && exec /usr/sbin/dovecot -F -c "$1"'
)

needs_dovecot = pytest.mark.skipif(
    os.geteuid() != 0 or not (DOVECOT.exists() or os.environ.get("AKSHI_TOOLCHAINS")),
    reason="only root can run the mail servers, with Dovecot: make dovecot",
)


def login_link(user):
    servers = f"ih=127.0.0.1&ip={IMAP_PORT}&is=plain&sh=127.0.0.1&sp={SMTP_PORT}&ss=plain"
    return f"dclogin:{user}@mail.example?p={PASSWORD}&v=1&{servers}"


def deliver(address, mail):
    with imaplib.IMAP4("127.0.0.1", IMAP_PORT) as imap:
        imap.login(address, PASSWORD)
        imap.append("INBOX", None, None, mail)


class _Delivery:
    def __init__(self, bytes_max):
        self.mails = []
        self._bytes_max = bytes_max

    async def handle_DATA(self, _server, _session, envelope):
        if len(envelope.content) > self._bytes_max:
            return "552 5.3.4 Error: message file too big"
        self.mails.append(envelope.content)
        for address in envelope.rcpt_tos:
            deliver(address, envelope.content)
        return "250 OK"


def _is_listening():
    with suppress(OSError), socket.create_connection(("127.0.0.1", IMAP_PORT)):
        return True
    return False


@contextmanager
def mail_servers(directory, bytes_max=30 << 20):
    """Run the servers in `directory`, and yield the list of mails that they carry."""
    directory.chmod(0o755)
    (directory / "mail").mkdir()
    (directory / "mail").chmod(0o777)
    config = directory / "dovecot.conf"
    config.write_text(_CONFIG.format(directory=directory, password=PASSWORD))
    delivery = _Delivery(bytes_max)
    smtp = Controller(
        delivery,
        hostname="127.0.0.1",
        port=SMTP_PORT,
        server_hostname="mail.example",
        ready_timeout=60,
        auth_require_tls=False,
        authenticator=lambda *given: AuthResult(success=given[-1].password == PASSWORD.encode()),
    )
    command = ["unshare", "--mount", "sh", "-c", _START, DOVECOT.resolve(), config]
    with subprocess.Popen(command) as dovecot:
        try:
            wait_until(lambda: _is_listening() or dovecot.poll() is not None, "Dovecot")
            assert dovecot.returncode is None
            smtp.start()
            yield delivery.mails
            smtp.stop()
        finally:
            dovecot.send_signal(signal.SIGKILL)


class DeltaChatPhone:
    """A user's account, with the same methods as `TelegramPhone`."""

    def __init__(self, rpc, user, directory):
        self.rpc = rpc
        self.account = rpc.add_account()
        self.chat = None
        self._directory = directory
        self._read = 0
        rpc.batch_set_config(self.account, {"displayname": user.title(), "bcc_self": "0"})
        rpc.add_transport_from_qr(self.account, login_link(user))

    @property
    def received(self):
        ids = self.rpc.get_message_ids(self.account, self.chat, False, False)
        loaded = self.rpc.get_messages(self.account, ids).values()
        # The core deletes some of its own notes, and the first nine contact IDs are reserved.
        messages = [found for found in loaded if found.get("fromId", 0) > 9 and not found["isInfo"]]
        return sorted(messages, key=lambda message: message["id"])

    @contextmanager
    def at_once(self):
        """Send the messages of this block in quick succession, as after one tap."""
        self.rpc.stop_io(self.account)
        yield
        self.rpc.start_io(self.account)

    def scan(self, link):
        self.chat = self.rpc.secure_join(self.account, link)

    def send(self, text, *, reply_to=None, chat=None, **content):
        quote = {"quotedMessageId": reply_to["id"]} if reply_to else {}
        return self.rpc.send_msg(
            self.account, chat or self.chat, {"text": text, **quote, **content}
        )

    def forward(self, text):
        notes = self.rpc.create_group_chat(self.account, "notes", False)
        original = self.send(text, chat=notes)
        self.rpc.forward_messages(self.account, [original], self.chat)

    def send_file(self, text, name, data, viewtype="File"):
        (self._directory / name).write_bytes(data)
        self.send(text, file=str(self._directory / name), filename=name, viewtype=viewtype)

    def approve(self, request):
        self.send("yes", reply_to=request)

    def see(self, text="", *, file=None):
        def matches():
            time.sleep(0.05)  # listing the chat is costly
            return [
                message
                for message in self.received
                if message["id"] > self._read and message["downloadState"] == "Done"
                if text in message["text"] and file in {None, message["fileName"]}
            ]

        try:
            wait_until(matches, f"message with {text or file!r}")
        except AssertionError as failure:
            raise AssertionError([message["text"] for message in self.received]) from failure
        message = matches()[0]
        self._read = message["id"]
        return message | {"data": message["file"] and Path(message["file"]).read_bytes()}


@contextmanager
def phone_core(directory):
    """Run one core for all phones."""
    with Rpc(accounts_dir=str(directory / "phones"), rpc_server_path=core_program()) as rpc:
        yield rpc
