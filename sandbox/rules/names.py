"""The form of the names that rules use: of agents, secrets and programs."""

import re
from typing import Final

# A name is also the name of a journal and of a file. So it has no separator and no leading dot, and
# only ASCII characters, which look alike in no other alphabet.
NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")
# Before the name of a program with a token, where that of an agent stands.
CLIENT: Final = "client."
