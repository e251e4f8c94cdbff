"""A real PostgreSQL for tests, with TLS and SCRAM, on a free loopback port.

The database `shop` has the tables `stock` and `orders`. The role `quoter` reads both, and `clerk`
also writes to them. Each role has the password `PASSWORD`.

`initdb` takes seconds, so each server starts from a copy of a cached cluster. PostgreSQL refuses to
run as root, so under root it runs as `nobody`, in a folder that this user can reach.
"""

import datetime
import ipaddress
import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.build_cache import cached

PASSWORD = "Vq7-kettle-Zx41-harbor-mB9"
_VERSIONS = sorted(
    Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3])
)
# AKSHI_POSTGRES names the `bin` folder of another version.
PROGRAMS = Path(os.environ.get("AKSHI_POSTGRES") or (_VERSIONS[-1].parent if _VERSIONS else "/"))
# With all tools installed, as in CI, a missing server is a failure.
needs_postgres = pytest.mark.skipif(
    not (PROGRAMS / "initdb").exists() and not os.environ.get("AKSHI_TOOLCHAINS"),
    reason="no PostgreSQL: make postgres",
)

_START_S = 120
_SETTINGS = """
listen_addresses = '127.0.0.1'
ssl = on
password_encryption = 'scram-sha-256'
fsync = off
autovacuum = off
jit = off
shared_buffers = 16MB
max_connections = 200
dynamic_shared_memory_type = mmap
"""
# To log in by another method, a role joins one of these groups.
_ACCESS = """
local all postgres trust
host all +by_password 127.0.0.1/32 password
host all +by_md5 127.0.0.1/32 md5
host all +by_trust 127.0.0.1/32 trust
hostnossl all +by_tls 127.0.0.1/32 reject
host all all 127.0.0.1/32 scram-sha-256
"""
_SHOP = f"""
CREATE ROLE by_password; CREATE ROLE by_md5; CREATE ROLE by_trust; CREATE ROLE by_tls;
CREATE ROLE quoter LOGIN PASSWORD '{PASSWORD}';
CREATE ROLE clerk LOGIN PASSWORD '{PASSWORD}';
REVOKE CREATE ON SCHEMA public FROM PUBLIC;
CREATE TABLE stock (item text PRIMARY KEY, quantity int);
INSERT INTO stock VALUES ('tea', 7), ('coffee', 3);
CREATE TABLE orders (id serial PRIMARY KEY, item text);
GRANT SELECT ON stock, orders TO quoter;
GRANT SELECT, INSERT, UPDATE, DELETE ON stock, orders TO clerk;
GRANT USAGE ON SEQUENCE orders_id_seq TO clerk;
"""


class PostgresServer:
    """A server that keeps its port and its data when it is stopped and started."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.ca_file = folder / "ca.pem"
        self.log = folder / "log"
        self.port = 0
        self._process: subprocess.Popen[bytes] | None = None
        # This socket never listens. It keeps other tests off the port while the server is stopped.
        self._reservation = socket.socket()

    def url(self, user: str = "quoter", database: str = "shop", *, tls: bool = True) -> str:
        """Return a URL without a password."""
        query = f"?sslmode=verify-full&sslrootcert={self.ca_file}" if tls else ""
        return f"postgresql://{user}@127.0.0.1:{self.port}/{database}{query}"

    def sql(self, statements: str, database: str = "shop", *, options: bytes = b"") -> str:
        """Run statements as the superuser, and return their rows as `psql -At` prints them."""
        command = [PROGRAMS / "psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", self.folder]
        command += ["-p", str(self.port), "-U", "postgres", database]
        ended = subprocess.run(
            command,
            input=statements,
            env={b"PGCLIENTENCODING": b"UTF8", b"PGOPTIONS": options},
            encoding="utf-8",
            capture_output=True,
            check=False,
        )
        assert ended.returncode == 0, ended.stderr
        return ended.stdout.strip()

    def start(self) -> None:
        if not self.port:
            self._reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self._reservation.bind(("127.0.0.1", 0))
            self.port = self._reservation.getsockname()[1]
        command = [PROGRAMS / "postgres", "-D", self.data, "-p", str(self.port), "-k", self.folder]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, **_as_owner())
        deadline = time.monotonic() + _START_S
        while not self._is_ready():
            assert self._process.poll() is None, self.log.read_text()
            assert time.monotonic() < deadline, self.log.read_text()
            time.sleep(0.01)

    def _is_ready(self) -> bool:
        try:
            return (self.data / "postmaster.pid").read_text().split()[-1:] == ["ready"]
        except FileNotFoundError:
            return False

    def stop(self) -> None:
        """End all sessions and shut down, as `pg_ctl stop` does."""
        if self._process is not None:
            self._process.send_signal(signal.SIGINT)
            self._process.wait()
            self._process = None

    def restart(self) -> None:
        self.stop()
        self.start()

    def close(self) -> None:
        self.stop()
        self._reservation.close()


@contextmanager
def running_postgres() -> Iterator[PostgresServer]:
    """Run a new server, and delete its data afterwards."""
    version = subprocess.check_output([PROGRAMS / "postgres", "--version"])
    cluster = cached("postgres", (version, _SETTINGS, _ACCESS, _SHOP), _create_cluster)
    with _new_server() as server:
        shutil.copytree(cluster / "data", server.data)
        _start(server)
        yield server


@contextmanager
def _new_server() -> Iterator[PostgresServer]:
    # pytest's folders are private to their user, and too long for the name of a Unix socket.
    with tempfile.TemporaryDirectory(prefix="akshi-pg-", dir="/tmp") as folder:
        server = PostgresServer(Path(folder))
        server.folder.chmod(0o755)
        _hand_over(server.folder)
        try:
            yield server
        finally:
            server.close()


def _create_cluster(cache: Path) -> None:
    with _new_server() as server:
        command = [PROGRAMS / "initdb", "-D", server.data, "-U", "postgres", "-E", "UTF8"]
        command += ["--no-locale", "--no-sync", "--wal-segsize=1"]
        subprocess.run(command, check=True, capture_output=True, **_as_owner())
        with (server.data / "postgresql.conf").open("a") as settings:
            settings.write(_SETTINGS)
        (server.data / "pg_hba.conf").write_text(_ACCESS)
        _start(server)
        server.sql("CREATE DATABASE shop", "postgres")
        server.sql(_SHOP)
        server.stop()
        shutil.copytree(server.data, cache / "data")


def _start(server: PostgresServer) -> None:
    write_certificates(server.ca_file, server.data / "server.crt", server.data / "server.key")
    _hand_over(server.folder)
    server.start()


def _as_owner() -> dict[str, Any]:
    """Return the arguments of `subprocess` that run a program as the cluster's owner."""
    arguments: dict[str, Any] = {"cwd": "/", "env": {"LC_ALL": "C"}}
    if os.getuid() == 0:
        nobody = pwd.getpwnam("nobody")
        arguments |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
    return arguments


def _hand_over(folder: Path) -> None:
    if user := _as_owner().get("user"):
        for path in (folder, *folder.rglob("*")):
            os.chown(path, user, -1)


def write_certificates(ca_file: Path, certificate_file: Path, key_file: Path, *hosts: str) -> None:
    """Write a new CA's certificate, and one for 127.0.0.1 and `hosts` with its key."""
    ca_key = ec.generate_private_key(ec.SECP256R1())
    key = ec.generate_private_key(ec.SECP256R1())
    ca_name = x509.Name.from_rfc4514_string("CN=test CA")
    start = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=1)
    end = start + datetime.timedelta(days=30)
    ca = x509.CertificateBuilder(ca_name, ca_name, ca_key.public_key(), 1, start, end)
    ca = ca.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    name = x509.Name.from_rfc4514_string("CN=test server")
    address = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    names = x509.SubjectAlternativeName([address, *map(x509.DNSName, hosts)])
    leaf = x509.CertificateBuilder(ca_name, name, key.public_key(), 2, start, end)
    leaf = leaf.add_extension(names, critical=False)
    pem = serialization.Encoding.PEM
    ca_file.write_bytes(ca.sign(ca_key, hashes.SHA256()).public_bytes(pem))
    certificate_file.write_bytes(leaf.sign(ca_key, hashes.SHA384()).public_bytes(pem))
    key_file.write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    key_file.chmod(0o600)
