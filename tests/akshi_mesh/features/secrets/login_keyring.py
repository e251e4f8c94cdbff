"""A keyring backend for test nodes. Importing it makes it the keyring of the process."""

from pathlib import Path

import keyring.backend
import keyring.errors


class LoginKeyring(keyring.backend.KeyringBackend):
    """Keeps its one password in the home, and is locked while a marker file is there."""

    priority = 1

    def get_password(self, service, home):
        if Path(home, "logged-out").exists():
            raise keyring.errors.KeyringLocked
        return Path(home, "ring").read_text() if Path(home, "ring").exists() else None

    def set_password(self, service, home, password):
        Path(home, "ring").write_text(password)
