"""Random command lines for a startup packet's `options`, of which about a third are valid."""

import random

NAMES = ("app.a", "app.b_c")  # the settings that a valid line can have
_STARTS = ("-c ", "-c", "--", "-c\t ", "-\\c ")
_SPELLINGS = (*NAMES, "App.A", "app.b-c", "app.\\a") * 3 + ("role", "Session-Authorization", "")
_PIECES = ("x", "=", "à", "'", "-c", "--", "role=", "\\ ", "\\\n", "\\\v", "\\\\", "\\", " ", "\f")


def random_options(chance: random.Random) -> bytes:
    words = []
    for _ in range(chance.randint(1, 3)):
        value = "".join(chance.choices(_PIECES, k=chance.randrange(6)))
        words.append(f"{chance.choice(_STARTS)}{chance.choice(_SPELLINGS)}={value}")
    return chance.choice(" \t\r").join(words).encode()
