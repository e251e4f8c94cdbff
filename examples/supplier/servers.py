"""Run the supplier's PostgreSQL and S3 server on loopback, until interrupted.

The data is temporary. New credentials are written to `password.txt` and `key.txt`.
"""

import json
import os
import pwd
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

POSTGRES_PORT = 5499
S3_PORT = 8399
SHOP = """
CREATE TABLE stock (item text PRIMARY KEY, quantity int);
INSERT INTO stock VALUES ('tea', 7), ('coffee', 3);
CREATE TABLE orders (id int GENERATED ALWAYS AS IDENTITY, item text, quantity int);
CREATE ROLE quoter LOGIN PASSWORD '{password}';
GRANT SELECT, UPDATE ON stock TO quoter;
GRANT SELECT, INSERT ON orders TO quoter;
"""
START_S = 120


def program(name):
    # Debian keeps PostgreSQL's programs out of the PATH.
    debian = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
    return (debian[-1] if debian else shutil.which(name)) or sys.exit(f"install {name} first")


def start(stack, command, log, **options):
    with log.open("wb") as file:
        process = subprocess.Popen(command, stdout=file, stderr=file, **options)
    stack.callback(process.wait)
    stack.callback(process.send_signal, signal.SIGQUIT)  # both servers then exit at once
    return process


def wait_until(is_ready, process, log):
    deadline = time.monotonic() + START_S
    while not is_ready():
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"a server did not start:\n{log.read_text()[-2000:]}")
        time.sleep(0.2)


def start_postgres(stack, password):
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    owner = {"cwd": folder}
    if os.getuid() == 0:  # PostgreSQL refuses to run as root
        owner["user"] = pwd.getpwnam("nobody").pw_uid
        shutil.chown(folder, owner["user"])
    create = [program("initdb"), "data", "-NU", "postgres", "--auth-host=scram-sha-256"]
    subprocess.run([*create, "--auth-local=trust"], check=True, stdout=subprocess.DEVNULL, **owner)
    port = str(POSTGRES_PORT)
    command = [program("postgres"), "-D", "data", "-h", "127.0.0.1", "-p", port, "-k", folder]
    process = start(stack, command, folder / "log", **owner)
    psql = [program("psql"), "-X1", "-v", "ON_ERROR_STOP=1", "-h", folder, "-p", port]

    def fill():
        sql = SHOP.format(password=password).encode()
        done = subprocess.run(
            [*psql, "-U", "postgres"], input=sql, capture_output=True, check=False
        )
        return done.returncode == 0

    wait_until(fill, process, folder / "log")


def free_port(stack):
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return reserved.getsockname()[1]


def start_s3(stack, key_id, secret):
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    credentials = [{"accessKey": key_id, "secretKey": secret}]
    identity = {"name": "quoter", "credentials": credentials, "actions": ["Read", "List"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    parts = [
        f"{name}.port{kind}" for name in ("master", "volume", "filer") for kind in ("", ".grpc")
    ]
    ports = {part: free_port(stack) for part in (*parts, "s3.port.grpc")} | {"s3.port": S3_PORT}
    command = [program("weed"), "server", "-s3", "-dir=.", "-s3.config=s3.json"]
    command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    command += ["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=64"]
    command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    command += [f"-{part}={port}" for part, port in ports.items()]
    process = start(stack, command, folder / "log", cwd=folder)

    def upload():
        path = "/buckets/price-lists/2027/prices.csv"
        try:
            socket.create_connection(("127.0.0.1", S3_PORT)).close()
            with closing(HTTPConnection("127.0.0.1", ports["filer.port"])) as filer:
                filer.request("PUT", path, b"tea,3.50\ncoffee,6.00\n")
                return filer.getresponse().status == 201
        except ConnectionError:
            return False

    wait_until(upload, process, folder / "log")


def main():
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o077)
    password = secrets.token_hex(16)
    secret = secrets.token_hex(20)
    Path("password.txt").write_text(f"{password}\n")
    Path("key.txt").write_text(f"quoter\n{secret}\n")
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        start_postgres(stack, password)
        start_s3(stack, "quoter", secret)
        print("ready", flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
