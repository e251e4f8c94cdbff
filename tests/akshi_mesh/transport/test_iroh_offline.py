"""Diagnosis of an unreachable iroh relay, and when the helper process is replaced."""

import io
import json
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from hypothesis import given, seed
from hypothesis import strategies as st
from trio.testing import MemoryReceiveStream, MemorySendStream, wait_all_tasks_blocked

from akshi_mesh.features.peers.brokers import iroh_access
from akshi_mesh.transport import iroh_offline, iroh_relay
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.iroh_relay import IrohAccess, IrohRelay
from akshi_mesh.transport.iroh_side.diagnosis import CAUSE_VALID_S, RelayDiagnosis, cause_in
from akshi_mesh.transport.iroh_side.frames import IrohFrame, OfflineCause, frame
from identity.keys import Did
from tests.akshi_mesh.features.secrets.world import OTHER, VALUE, World, new_home
from tests.akshi_mesh.http.world import OneSecret
from tests.akshi_mesh.transport.world import key_of
from tests.promises import world

URL = BrokerUrl.parse("iroh://relay.example")
PROBE = b"probe failed: Failed to run HTTPS probe: client error (Connect): "
DENIED = b"Failed to connect to relay server: The relay denied our authentication (not authorized)"


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (DENIED, OfflineCause.REFUSED),
        (PROBE + b"invalid peer certificate: BadSignature", OfflineCause.CERTIFICATE_UNTRUSTED),
        (PROBE + b"invalid peer certificate: certificate expired", OfflineCause.CERTIFICATE_DATES),
        (
            PROBE + b'invalid peer certificate: certificate not valid for name "relay.example"',
            OfflineCause.CERTIFICATE_NAME,
        ),
        (PROBE + b"tcp connect error: Connection refused", OfflineCause.NO_ANSWER),
        (b"handshake with a peer: invalid peer certificate", None),
    ],
)
def test_log_lines_are_classified(line, cause):
    assert cause_in(line) is cause


@seed(1)
@given(st.binary(), st.binary())
def test_offline_cause_is_found_in_arbitrary_log_bytes_and_expires(before, after):
    diagnosis = RelayDiagnosis()
    began_s = time.monotonic()
    diagnosis.follow(io.BytesIO(b"\n".join((before, DENIED, after.replace(b"Failed", b"")))))
    assert diagnosis.cause(began_s) is OfflineCause.REFUSED
    assert diagnosis.cause(time.monotonic() + CAUSE_VALID_S + 1) is OfflineCause.NO_ANSWER


class SupervisedRelay:
    """An `IrohRelay` whose helper processes are in-memory fakes."""

    def __init__(self):
        self.token = ""
        self.helpers = []
        access = IrohAccess(
            key_of(1),
            (),
            bool,
            bool,
            token=lambda _url: self.token,
            is_token_outdated=lambda _url, used: used != self.token,
        )
        self.relay = IrohRelay(URL, access, None, None, None)

    @asynccontextmanager
    async def running_side(self, _jail, **_options):
        helper = SimpleNamespace(
            pid=1,
            stdin=MemorySendStream(),
            stdout=MemoryReceiveStream(),
            stderr=MemoryReceiveStream(),
            wait=trio.lowlevel.checkpoint,
        )
        self.helpers.append(helper)
        yield helper, ""

    async def report(self, kind, cause=OfflineCause.NO_ANSWER, *, seconds=10):
        """Send a heartbeat every 10 seconds, and return how many helpers have been started."""
        for _ in range(int(seconds / 10)):
            self.helpers[-1].stdout.put_data(frame(kind, cause))
            await trio.sleep(10)
        return len(self.helpers)


@pytest.fixture
async def supervised(nursery, monkeypatch, tmp_path):
    async def run_inline(function, *arguments):  # the mock clock would jump while a thread runs
        return function(*arguments)

    supervised = SupervisedRelay()
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    monkeypatch.setattr(iroh_relay, "running_side", supervised.running_side)
    monkeypatch.setattr(iroh_offline, "DNS_FILES", [tmp_path / "resolv.conf"])
    nursery.start_soon(supervised.relay.run)
    await wait_all_tasks_blocked()
    return supervised


async def test_new_dns_settings_replace_only_an_offline_helper(
    supervised, autojump_clock, tmp_path
):
    (tmp_path / "resolv.conf").write_text("nameserver 192.0.2.53\n")
    assert await supervised.report(IrohFrame.ONLINE) == 1
    assert await supervised.report(IrohFrame.OFFLINE) == 2
    assert await supervised.report(IrohFrame.OFFLINE) == 2


async def test_a_long_outage_replaces_the_helper(supervised, autojump_clock):
    assert await supervised.report(IrohFrame.ONLINE, seconds=300) == 1
    assert await supervised.report(IrohFrame.OFFLINE, seconds=100) == 1
    assert await supervised.report(IrohFrame.OFFLINE, seconds=100) == 2
    assert "it does not answer" in str(supervised.relay.error)


async def test_a_long_outage_keeps_direct_links(supervised, autojump_clock):
    supervised.relay._streams[0] = SimpleNamespace(settled=trio.Event())
    assert await supervised.report(IrohFrame.OFFLINE, seconds=300) == 1


async def test_a_refused_helper_is_replaced_when_the_token_changes(supervised, autojump_clock):
    assert await supervised.report(IrohFrame.OFFLINE, OfflineCause.REFUSED) == 1
    assert "access rules" in supervised.relay.error.hint
    supervised.token = "letmein"
    assert await supervised.report(IrohFrame.OFFLINE, OfflineCause.REFUSED) == 2
    settings = [json.loads(helper.stdin.get_data_nowait()) for helper in supervised.helpers]
    assert [setting["token"] for setting in settings] == [None, "letmein"]


async def test_a_refused_token_is_audited_once_per_helper(supervised, autojump_clock, tmp_path):
    vault = World(new_home(tmp_path))
    await vault.service.keep("relay", VALUE, endpoint=URL.origin, agent="broker")
    supervised.relay.access = iroh_access(Mock(secrets=vault.broker, key=key_of(1)))
    assert await supervised.report(IrohFrame.OFFLINE, OfflineCause.REFUSED, seconds=60) == 2
    vault.service.rotate("relay", OTHER)
    assert await supervised.report(IrohFrame.OFFLINE, OfflineCause.REFUSED, seconds=60) == 3
    assert [record.code for record in vault.audit_log.records] == ["set", "used", "rotated", "used"]


def test_whoami_prints_the_key_for_an_allowlist():
    with world.directory() as directory:
        node = world.node(directory, "ada")
        did = Did.parse(node.must("whoami").out.strip())
        assert node.must("whoami", "--hex").out == f"{did.public_key.hex()}\n"


def test_a_stored_token_goes_only_to_its_relay():
    access = iroh_access(Mock(secrets=OneSecret("letmein", "https://relay.example")))
    assert access.token(URL) == "letmein"
    assert access.token(BrokerUrl.parse("iroh://other.example")) == ""
