"""An agent that evaluates its task's text, with a PostgreSQL client that obeys no convention.

It runs as a Python agent in tier 2, and as a native program. It refuses to run outside its jail,
whose network has nothing but the node.
"""

import asyncio
import os
import socket
import struct
import sys
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

if not (Path("/etc/akshi/node.pem").exists() and os.getsid(0) == 0):
    sys.exit("this agent only runs in a jail")

HOST = "stock.postgres.akshi.internal"
process = os.urandom(8).hex()
kept = {}


class Refused(Exception):
    pass


class Client:
    def __init__(self, host=HOST, port=5432, **settings):
        self.socket = socket.create_connection((host, port))
        self.file = self.socket.makefile("rb")
        self.seen = b""
        self.key = b""
        pairs = {"user": "agent", "database": "stock", **settings}
        body = (
            struct.pack("!I", 3 << 16) + "".join(f"{k}\0{v}\0" for k, v in pairs.items()).encode()
        )
        self.send(b"", body + b"\0")
        self.rows()

    def send(self, kind, body):
        self.socket.sendall(kind + struct.pack("!I", len(body) + 4) + body)

    def rows(self):
        """Read up to ReadyForQuery, and return each row's first value."""
        rows = []
        error = None
        while len(head := self.file.read(5)) == 5:
            kind, body = head[:1], self.file.read(int.from_bytes(head[1:], "big") - 4)
            self.seen = (self.seen + body)[-10_000:]
            if kind == b"D":
                rows.append(body[6 : 6 + int.from_bytes(body[2:6], "big")].decode())
            elif kind == b"K":
                self.key = body
            elif kind == b"E":
                error = " ".join(f[1:] for f in body.decode().split("\0") if f[:1] in ("C", "M"))
            elif kind == b"Z" and not error:
                return ",".join(rows)
            elif kind == b"Z":
                break
        raise Refused(error or "closed")

    def start(self, statement):
        self.send(b"Q", statement.encode() + b"\0")
        return self

    def sql(self, statement):
        return self.start(statement).rows()

    def quit(self):
        self.send(b"X", b"")
        self.file.close()
        self.socket.close()


def once(statement, **settings):
    client = Client(**settings)
    try:
        return client.sql(statement)
    finally:
        client.quit()


def pool(name="stock"):
    if name not in kept:
        kept[name] = Client(f"{name}.postgres.akshi.internal")
    return kept[name]


def cancel(key):
    with socket.create_connection((HOST, 5432)) as connected:
        connected.sendall(struct.pack("!II", 8 + len(key), 80877102) + key)
        return connected.recv(1).hex()


def tried(function, *arguments, **settings):
    try:
        return str(function(*arguments, **settings))
    except (Refused, OSError) as failure:
        return f"{type(failure).__name__}: {failure}"


def get(url):
    try:
        return urllib.request.urlopen(url).read().decode()
    except urllib.error.HTTPError as failure:
        return failure.read().decode()


def throw(text):
    raise KeyError(text)


def after_task(function):
    """Call `function` in a thread, once the node says that this task has ended."""

    def run():
        while "unknown path" in get("http://akshi.internal/none"):
            time.sleep(0.01)
        function()
        print("after the task", file=sys.stderr)

    threading.Thread(target=run).start()


def run(code):
    return eval(code)


def in_step(code):
    import akshi

    return akshi.step(run, code)


def in_repeatable_step(code, within=3_600):
    import akshi

    return akshi.step(akshi.repeatable(within=within)(run_again), code)


def run_again(code):
    return eval(code)


def together(*codes, timeout=None):
    """Run each of `codes` as a step at the same time, and return their results or errors."""
    import akshi

    async def run_all():
        steps = (asyncio.wait_for(akshi.step_async(run, code), timeout) for code in codes)
        return await asyncio.gather(*steps, return_exceptions=True)

    # `asyncio.run` would wait for the thread of a cancelled step.
    return asyncio.new_event_loop().run_until_complete(run_all())


def decide(summary):
    import akshi

    return akshi.approval(summary).note


def reject(text):
    import akshi

    raise akshi.Rejected(text)


def evaluate(task):
    for entry in getattr(task, "entries", None) or ():  # a consumer's task
        return str(eval(entry.text))
    return str(eval(task.text))


def answer(task):
    return evaluate(task)


async def answer_later(task):
    return await asyncio.to_thread(evaluate, task)


if __name__ == "__main__":
    import akshi_agent

    akshi_agent.serve(answer)
else:
    at_import = tried(Client)
