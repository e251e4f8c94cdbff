"""Run n0's `iroh-relay` with TLS in the hub of `homes.py`, configured as in the how-to guide.

iroh only trusts its compiled-in root CAs. The nodes therefore load a temporary copy of the library,
in which one root's public key is replaced by a test key. Use it only in closed network namespaces.
"""

import datetime
import importlib.util
import re
import shutil
import subprocess
import textwrap
import warnings
from pathlib import Path

import certifi
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from tests.promises import world
from tests.testnet import homes

URL = f"iroh://{homes.HUB_NAME}"
VERSION = "1.4.1"
PROGRAM = world.ROOT / f".venv-agents/iroh-relay-{VERSION}/bin/iroh-relay"
GUIDE = world.ROOT / "docs/howto/connections.md"
GUIDE_ACCESS = 'access.allowlist = ["HEX", "HEX"]'


class RealRelay:
    """A relay that can be restarted with different settings. Its files are in `directory`."""

    def __init__(self, directory):
        assert PROGRAM.exists(), "the relay is not built: make iroh-relay"
        self._directory = directory
        self._process = None
        self._root_key = ec.generate_private_key(ec.SECP384R1())
        with warnings.catch_warnings(action="ignore"):  # some roots have invalid serial numbers
            roots = x509.load_pem_x509_certificates(certifi.contents().encode())
        self._root = next(root for root in roots if "ISRG Root X2" in root.subject.rfc4514_string())
        self._copy_library()

    def trusting(self, command):
        """Return a node's `command`, changed so that the node trusts this relay's CA."""
        arguments = [argument for argument in command if argument != "-I"]
        return ("env", f"PYTHONPATH={self._directory}/lib", *arguments)

    def start(self, access, limits="", **certificate):
        """Start or restart the relay. `access` and `limits` are TOML."""
        self.stop()
        self._write_certificate(**certificate)
        blocks = re.findall(r"(?s)```toml\n(.*?)```", GUIDE.read_text())
        config = textwrap.dedent(next(block for block in blocks if GUIDE_ACCESS in block))
        config = config.replace(GUIDE_ACCESS, access)
        config = config.replace("/etc/iroh-relay", str(self._directory))
        path = self._directory / "relay.toml"
        path.write_text(config + limits)
        log = self._directory / "relay.log"
        command = homes.inside("hub", str(PROGRAM), "--config-path", str(path))
        with log.open("w") as output:
            self._process = subprocess.Popen(command, stdout=output, stderr=output)

        def is_listening():
            assert self._process.poll() is None, log.read_text()
            sockets = Path(f"/proc/{self._process.pid}/net/tcp").read_text()
            return f":{443:04X} 00000000:0000 0A" in sockets

        world.wait_until(is_listening, "listening relay")

    def stop(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _copy_library(self):
        copy = self._directory / "lib/iroh"
        shutil.copytree(Path(importlib.util.find_spec("iroh").origin).parent, copy)
        library = copy / "libiroh_ffi.so"
        content = library.read_bytes()
        assert f"iroh-relay-{VERSION}/".encode() in content, "the wheel needs another relay version"
        original, replacement = (
            owner.public_key().public_bytes(
                Encoding.X962, serialization.PublicFormat.UncompressedPoint
            )
            for owner in (self._root, self._root_key)
        )
        assert original in content
        library.write_bytes(content.replace(original, replacement))

    def _write_certificate(self, host=homes.HUB_NAME, days_left=1, issuer=None):
        key = ec.generate_private_key(ec.SECP256R1())
        expiry = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days_left)
        builder = x509.CertificateBuilder(
            issuer_name=x509.Name.from_rfc4514_string(issuer) if issuer else self._root.subject,
            subject_name=x509.Name.from_rfc4514_string(f"CN={host}"),
            public_key=key.public_key(),
            serial_number=1,
            not_valid_before=expiry - datetime.timedelta(days=2),
            not_valid_after=expiry,
        ).add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        certificate = builder.sign(self._root_key, hashes.SHA384())
        (self._directory / "default.crt").write_bytes(certificate.public_bytes(Encoding.PEM))
        (self._directory / "default.key").write_bytes(
            key.private_bytes(
                Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
