"""An owner's node beside a real PostgreSQL, and an agent that logs in without a driver."""

from tests.postgres import PASSWORD

# Each task is a Python expression. `login` returns the server's whole greeting, or its error.
AGENT = r"""
import os, socket, struct, urllib.parse
import akshi

def login(variable="DATABASE_URL"):
    url = urllib.parse.urlsplit(os.environ[variable])
    body = b"\0\3\0\0user\0any\0\0"
    with socket.create_connection((url.hostname, url.port or 5432)) as connection:
        connection.sendall(struct.pack("!I", len(body) + 4) + body)
        received = b""
        while not received.endswith(b"Z\0\0\0\5I") and (more := connection.recv(65536)):
            received += more
    return "logged in" if received.endswith(b"Z\0\0\0\5I") else received

def ask(target, text):
    return akshi.a2a.wait([akshi.a2a.send(target, text)], 200_000)

def answer(task):
    return repr(eval(task.text))
"""
LOGGED_IN = "logged in"


def add(node, name, *options, source=AGENT):
    path = node.home.parent / f"{node.name}-{name}" / f"{name}.py"
    path.parent.mkdir(exist_ok=True)
    path.write_text(source)
    return node.type("agents", "add", str(path), *options)


def allow(node, agent, url, *options, name="stock", password=PASSWORD):
    words = ("agents", "allow", agent, f"postgres:{name}", *(("--url", url) if url else ()))
    return node.type(*words, *options, stdin=f"{password}\n".encode())


def ask(node, target, text="login()", *options):
    typed = node.type("task", "send", target, text, *options)
    return typed.out + typed.err
