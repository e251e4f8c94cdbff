"""The syntax of agent, secret and API client names."""

import re
from typing import Final

# Names are also used for journals and files, so they have no path separators or leading dot. They
# are limited to ASCII to rule out homoglyphs.
NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")
# The prefix for an API client's name where an agent name would normally appear.
CLIENT: Final = "client."
