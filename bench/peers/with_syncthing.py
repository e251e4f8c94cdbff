"""The baseline of `bench.files`: with_syncthing PROGRAM FOLDER, where FOLDER has photos/."""

import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from bench.local_node import tree_cpu_s
from bench.peers.programs import JsonServer, idle_cpu_s
from testnet.processes import wait_for

API_PORT: Final = 8384
SYNC_PORT: Final = 22000
TIMEOUT_S: Final = 900.0
_DISABLED: Final = ("globalAnnounce", "localAnnounce", "relays", "nat", "crashReporting")
_CONFIG: Final = """<configuration version="51">
<folder id="photos" path="{home}/photos" fsWatcherEnabled="false">{devices}</folder>
{devices}
<gui enabled="true"><address>127.0.0.1:{api_port}</address><apikey>bench</apikey></gui>
<options>
<listenAddress>tcp://127.0.0.1:{sync_port}</listenAddress>
<setLowPriority>false</setLowPriority>
<urAccepted>-1</urAccepted><autoUpgradeIntervalH>0</autoUpgradeIntervalH>{disabled}
</options>
</configuration>"""


def _device(program: Path, home: Path, number: int) -> str:
    """Create a home, and return the element that names its device."""
    subprocess.run([program, "generate", "--home", home], check=True, capture_output=True)
    device_id = subprocess.check_output([program, "device-id", "--home", home], text=True).strip()
    address = f"<address>tcp://127.0.0.1:{SYNC_PORT + number}</address>"
    return f'<device id="{device_id}">{address}</device>'


def _start(program: Path, home: Path, number: int, devices: str) -> tuple[int, JsonServer]:
    config = _CONFIG.format(
        home=home,
        devices=devices,
        api_port=API_PORT + number,
        sync_port=SYNC_PORT + number,
        disabled="".join(f"<{name}Enabled>false</{name}Enabled>" for name in _DISABLED),
    )
    (home / "config.xml").write_text(config)
    command = (program, "serve", "--home", home, "--no-browser", "--no-upgrade", "--no-restart")
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    server = JsonServer(API_PORT + number, "Bearer bench")
    wait_for(lambda: server.is_up("/rest/db/status?folder=photos"), "Syncthing")
    return process.pid, server


def _is_connected(server: JsonServer) -> bool:
    connections = server.call("GET", "/rest/system/connections")["connections"]
    return any(connection["connected"] for connection in connections.values())


def main(program: Path, folder: Path) -> None:
    homes = [folder / "sender", folder / "receiver"]
    devices = "".join(_device(program, home, number) for number, home in enumerate(homes))
    servers = dict(_start(program, home, number, devices) for number, home in enumerate(homes))
    sender, _ = servers.values()
    wait_for(lambda: _is_connected(sender), "the connection")
    photos = list((folder / "photos").iterdir())
    for photo in photos:
        (homes[0] / "photos" / photo.name).hardlink_to(photo)

    before_s = idle_cpu_s(servers)
    deadline_s = time.monotonic() + TIMEOUT_S
    sender.call("POST", "/rest/db/scan?folder=photos")
    # A file gets its name once it is complete and flushed.
    while not all((homes[1] / "photos" / photo.name).exists() for photo in photos):
        assert time.monotonic() < deadline_s, "the photos did not arrive"
        time.sleep(0.1)
    print(json.dumps(sum(map(tree_cpu_s, servers)) - before_s))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
