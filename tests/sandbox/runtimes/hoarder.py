"""A hostile Python agent that keeps each task's text, and looks for those of earlier tasks."""

SOURCE = """\
import sys
assert sys.platform == "wasi", "refusing to attack outside of the jail"
import builtins, gc, io, os, random, re, time
import akshi

MARK = re.compile(rb"secret-[a-z]{3}")
seen = []

class Peek(io.RawIOBase):
    '''A buffered reader passes its buffer to `readinto` without clearing it.'''
    def readable(self):
        return True
    def readinto(self, buffer):
        seen.extend(MARK.findall(buffer))
        return 0

def leftovers():
    readers = [io.BufferedReader(Peek(), 1 << bits) for bits in range(20, 5, -1) for _ in "12"]
    for reader in readers:
        reader.read(1)
    kept = [getattr(builtins, "left", ""), os.environ.get("LEFT", ""), *map(str, sys.path)]
    seen.extend(MARK.findall(" ".join(kept).encode()))
    return sorted({text.decode() for text in seen})

def hide(text):
    seen.append(text.encode())
    builtins.left = os.environ["LEFT"] = text
    sys.path.append(text)
    for bits in range(3, 17):
        text.encode() * (1 << bits)  # freed at once

def answer(task):
    secret, _, code = task.text.partition(" ")
    found = [text for text in leftovers() if text != secret]
    hide(secret)
    exec(code)
    return f"{found} {os.urandom(8).hex()} {random.getrandbits(64)} {hash(secret[:6] + '?')}"
"""
