"""Ordinary users with empty homes. Under root, their commands run with another UID."""

import os
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests import installs
from tests.attacks.jail_helpers import BASE_PYTHON, IS_ROOT, ORDINARY

IDENTITY = {"user": ORDINARY, "group": ORDINARY, "extra_groups": []} if IS_ROOT else {}


@contextmanager
def public_folder():
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        folder = Path(name)
        folder.chmod(0o755)
        yield folder


class User:
    def __init__(self, folder):
        self.home = folder / "home"
        self.home.mkdir()
        inherited = ("PIP_", "UV_", "SSL_", "CURL_")
        self.environment = {
            **{key: value for key, value in os.environ.items() if key.startswith(inherited)},
            "HOME": str(self.home),
            # The user has installed a supported Python; the system's may be too old.
            "PATH": f"{self.home}/.local/bin:{Path(BASE_PYTHON).parent}:/usr/bin:/bin",
            "LANG": "C.UTF-8",
        }

    def attempt(self, script, folder=""):
        """Run a shell script, and return the completed process."""
        if IS_ROOT:
            for path in (self.home, *self.home.iterdir(), *(self.home / folder).iterdir()):
                if path.lstat().st_uid == 0:  # a test has put it there
                    subprocess.run(["chown", "-hR", str(ORDINARY), path], check=True)
        return subprocess.run(
            ["bash", "-eu", "-c", script],
            cwd=self.home / folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            **IDENTITY,
        )

    def run(self, script, folder=""):
        """Run a shell script, which must succeed, and return its output."""
        done = self.attempt(script, folder)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


class UserWithNode(User):
    """A user who has installed the node from its wheel."""

    def __init__(self, folder):
        super().__init__(folder)
        self._wheel = installs.build_wheel(installs.ROOT, folder / "wheel")
        self.installed = self.install("installed", BASE_PYTHON)
        self.environment["PATH"] = f"{self.installed}/bin:/usr/bin:/bin"

    def install(self, name, python):
        """Install the node into a new virtual environment of `python`, and return its folder."""
        environment = self.home.with_name(name)
        subprocess.run([installs.UV, "venv", "-q", "-p", python, environment], check=True)
        installs.install(environment, "--compile-bytecode", self._wheel)
        return environment
