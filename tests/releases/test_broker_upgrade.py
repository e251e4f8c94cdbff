"""A fleet created by release 0.2.0 keeps working on the newest nats-server, with `js_ack_fc_v2`."""

import pytest
import trio

from akshi_mesh.features.fleet.accounts import BrokerAccounts
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.circuit import subject_name
from akshi_mesh.transport.jetstream import FLEET_API, STREAM
from identity.files import load_node_key
from identity.keys import Did
from testnet import broker
from testnet.broker import configured_broker
from testnet.fleet import free_ports
from tests.brokers import session_at
from tests.releases.nodes import Node, wait_for
from tests.releases.record import new_node

pytestmark = pytest.mark.slow("releases_extended")
RELEASE = "87278921"


def mail_error(node):
    return [box["why"] for box in node.post("mail_status")["boxes"]]


def test_old_fleet_works_on_new_broker_after_following_doctor(tmp_path, monkeypatch):
    hq, worker = (new_node(tmp_path / name, RELEASE) for name in ("hq", "worker"))
    url = f"nats://127.0.0.1:{free_ports(1)[0]}"
    hq.command("fleet", "init", "--name", "acme", "--node-name", "hq", "--broker", url)
    config = hq.home / "fleet/nats.conf"
    with monkeypatch.context() as debian_12:
        debian_12.setattr(broker, "NEWEST", broker.OLDEST)
        with configured_broker(config), hq.running("--listen", "off"):
            worker.command("join", "--name", "worker", typed=hq.command("fleet", "invite"))
            worker.command("trust", "add", "acme", "--tag", "*", "--allow", "a2a:echo")
            before = hq.send("worker/echo", "before")
            wait_for(lambda: hq.post("task_get", task_id=before)["delivery"] == "posted")
    config.write_text(config.read_text() + "feature_flags { js_ack_fc_v2: true }\n")
    with configured_broker(config), Node(worker.home).running("--listen", "off") as worker:
        wait_for(lambda: "may not acknowledge" in str(mail_error(worker)))
        said = worker.run("doctor")
        assert "upgrade the fleet's registrar" in said.stderr
        with Node(hq.home).running("--listen", "off") as hq:
            assert hq.answer(before) == "before"
            wait_for(lambda: mail_error(worker) == [""])
            wait_for(lambda: all(finding["ok"] for finding in hq.post("fleet_findings")))
    # The broker starts again with its old file, and keeps the new accounts.
    with configured_broker(config):
        with hq.running("--listen", "off"):
            after = hq.send("worker/echo", "after")
            wait_for(lambda: hq.post("task_get", task_id=after)["delivery"] == "posted")
        with worker.running("--listen", "off"):
            wait_for(lambda: len(worker.post("task_list", limit=9)) == 2)
            wait_for(lambda: letters_for(worker, hq) == 0)
            assert mail_error(worker) == [""]


def letters_for(node, registrar):
    """Return the number of unacknowledged mail messages that the broker holds for `node`."""
    key = load_node_key(registrar.home, None)
    status = node.post("fleet_status")
    login = BrokerAccounts(key, Did.parse(status["fleet"]).public_key).registrar_login()
    name = subject_name(Did.parse(status["did"]).public_key)

    async def ask():
        async with session_at(status["brokers"][0], bytes(32), login) as session:
            return await jetstream.ask(session, f"{FLEET_API}.CONSUMER.INFO.{STREAM}.{name}")

    info = trio.run(ask)
    return info["num_pending"] + info["num_ack_pending"]
