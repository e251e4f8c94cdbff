"""The baseline of `bench.records`: with_couchdb PROGRAM FOLDER, where FOLDER has orders.json."""

import base64
import json
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Final

from bench.local_node import tree_cpu_s
from bench.peers.programs import JsonServer, idle_cpu_s
from testnet.processes import wait_for

PORTS: Final = (5984, 5985)
LOADED_AT_ONCE: Final = 500
UPDATES: Final = 301
_LOGIN: Final = "admin:bench"
_SETTINGS: Final = """[couchdb]
single_node = true
database_dir = {folder}
view_index_dir = {folder}
[cluster]
n = 1
[chttpd]
port = {port}
[admins]
admin = bench
[log]
level = error
"""
# By default, Erlang's idle schedulers spin, which would count as CPU time.
_ERLANG: Final = "+SDio 16 +Bd -noinput +sbwt none +sbwtdcpu none +sbwtdio none -setcookie bench"


def start_server(program: Path, folder: Path, port: int) -> tuple[int, JsonServer]:
    folder.mkdir()
    (folder / "local.ini").write_text(_SETTINGS.format(folder=folder, port=port))
    (folder / "vm.args").write_text(f"-name couchdb{port}@127.0.0.1 {_ERLANG}")
    defaults = program.resolve().parents[1] / "etc/default.ini"
    environment = {
        "HOME": str(folder),
        "COUCHDB_INI_FILES": f"{defaults} {folder / 'local.ini'}",
        "COUCHDB_ARGS_FILE": str(folder / "vm.args"),
    }
    with (folder / "log").open("w") as log:
        process = subprocess.Popen([program], env=os.environ | environment, stdout=log, stderr=log)
    server = JsonServer(port, f"Basic {base64.b64encode(_LOGIN.encode()).decode()}")
    wait_for(lambda: server.is_up("/_replicator"), "CouchDB")
    server.call("PUT", "/orders")
    return process.pid, server


def _update_ms(server: JsonServer, documents: list[dict[str, Any]]) -> float:
    times_s = []
    for document in documents:
        began_s = time.perf_counter()
        server.call("PUT", f"/orders/{document['_id']}", document | {"status": "done"})
        times_s.append(time.perf_counter() - began_s)
    return 1_000 * statistics.median(times_s)


def main(program: Path, folder: Path) -> None:
    orders = json.loads((folder / "orders.json").read_text())
    documents = [{"_id": order_id, **fields} for order_id, fields in orders.items()]
    servers = dict(start_server(program, folder / str(port), port) for port in PORTS)
    office, laptop = servers.values()
    for start in range(0, len(documents), LOADED_AT_ONCE):
        part = documents[start : start + LOADED_AT_ONCE]
        office.call("POST", "/orders/_bulk_docs", {"docs": part})

    before_s = idle_cpu_s(servers)
    source, target = (f"http://{_LOGIN}@127.0.0.1:{port}/orders" for port in PORTS)
    laptop.call("POST", "/_replicate", {"source": source, "target": target})
    rows = laptop.call("GET", "/orders/_all_docs?include_docs=true")["rows"]
    catch_up_s = sum(map(tree_cpu_s, servers)) - before_s
    assert len(rows) == len(documents), "the replication is incomplete"
    update_ms = _update_ms(laptop, [row["doc"] for row in rows[:UPDATES]])
    print(json.dumps({"catch_up_s": catch_up_s, "update_ms": update_ms}))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
