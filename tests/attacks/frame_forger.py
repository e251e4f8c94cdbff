"""A tier 2 Python agent that writes frames to the runner's socket itself.

A task's text is a JSON array with the name of a function below, and its arguments. The import fails
unless the process is in the jail.
"""

import ctypes
import json
import os
import struct
import threading
from concurrent.futures import Future

PR_GET_SECCOMP = 21
if os.getppid() != 1 or ctypes.CDLL(None).prctl(PR_GET_SECCOMP, 0, 0, 0, 0) != 2:
    raise SystemExit("this agent only runs in its jail")

import akshi  # noqa: E402
from _akshi.sandbox.hostcall import Answer, Call, Chunk, GuestReturned, encode  # noqa: E402
from _akshi.sandbox.runtimes.native.in_jail.runner.calls import link  # noqa: E402
from _akshi.sandbox.runtimes.native.in_jail.runner.frames import NO_TASK, addressed  # noqa: E402

UNREAD = 1 << 31  # a call number for which nothing waits
kept = []


def exchange(task_id, frame):
    pending = link.results[frame.number] = Future()
    link.send(task_id, frame)
    result = pending.result()
    return result if isinstance(result, str) else result.code.value


def call(own_id, task_id, function, *arguments):
    return exchange(task_id or own_id, Call.of_guest(0, function, arguments))


def finish(own_id, task_id, text):
    link.send(task_id or own_id, GuestReturned(True, text, 0))
    return call(own_id, "", "task.wait", 1)


def hold(_own_id, secret):
    """Store `secret` as a blob, name it in a question, and read the URL in the reply."""
    kept.append(secret)
    url = f"http://blobs.akshi.internal/{len(secret)}/0"
    reply = akshi.task.ask(akshi.http.fetch(url, method="PUT", body=secret).text)
    return akshi.http.fetch(reply.text).text


def recall(_own_id):
    return kept


def malformed(own_id, kind):
    address = encode(Chunk(bytes.fromhex(own_id) + b"\0"))
    arrays = b"\x9a" + struct.pack(">I", 8 << 20) + b"\x80" * (8 << 20)  # in CBOR
    data = {
        "huge": address + struct.pack("<I", (1 << 32) - 1) + bytes(1 << 16),
        "unaddressed": encode(Call(0, "task.now", ())),
        "answer": address + encode(Answer(0, "")),
        "function": address + encode(Call(0, "task.now", ()))[:-1] + b"\x7f",
        "arguments": address + encode(Call(0, "task.random", ("1",))),
        "values": address + encode(Call(0, "inference.prompt", (arrays,))),
        "next": address + encode(Call(0, "task.next", (1,))),
    }
    link.socket.sendall(data[kind])
    threading.Event().wait()


def flood(own_id, kind, reads):
    """Send one frame repeatedly, for a second, and exit."""
    text = b"\x7a" + struct.pack(">I", 30 << 20) + b"x" * (30 << 20)  # in CBOR
    task_id, frame = {
        "small": (own_id, Call(UNREAD, "task.random", (4_096,))),
        "sleeps": (own_id, Call(UNREAD, "task.wait", (60_000,))),
        "logs": (own_id, Call(UNREAD, "task.log", ("info", "\0" * 2_000))),
        "results": (NO_TASK, GuestReturned(True, "", 0)),
        "prompts": (own_id, Call(UNREAD, "inference.prompt", (text,))),
    }[kind]
    data = addressed(task_id, frame)
    data *= max(1, (1 << 16) // len(data))
    if not reads:  # the callback blocks the runner's reading thread
        link.results[UNREAD] = Future()
        link.results[UNREAD].add_done_callback(lambda _: threading.Event().wait())
    link.socket.sendall(data)
    threading.Timer(1, os._exit, [42]).start()
    while True:
        link.socket.sendall(data)


def answer(task):
    name, *arguments = json.loads(task.text)
    return json.dumps(globals()[name](task.id, *arguments))
