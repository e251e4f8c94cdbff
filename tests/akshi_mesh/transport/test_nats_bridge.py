"""Connections to a real nats-server, and to servers that violate the protocol."""

import base64
import binascii
import json
import ssl
from functools import partial
from pathlib import Path

import pytest
import trio

from akshi_mesh.transport import nats_bridge
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from akshi_mesh.transport.nats_bridge import connect
from identity.keys import SigningKey
from testnet.broker import running_broker
from testnet.slow_path import SlowPath
from testnet.workload import LinkShape
from tests.brokers import needs_broker, tls_settings

pytestmark = pytest.mark.slow("processes")

OPERATOR, ACCOUNT, USER = 14, 0, 20  # the first letters of NKeys, in base32


async def assert_round_trip(access: BrokerAccess) -> None:
    async with connect(access, "here.*") as bridge:
        bridge.publish("here.1", b"x" * 60_000)
        bridge.publish("nobody", b"hello", "here.2")
        got = await bridge.receive()
        got += await bridge.receive() if len(got) < 2 else []
    assert sorted((message.subject, message.data, message.is_absent) for message in got) == [
        ("here.1", b"x" * 60_000, False),
        ("here.2", b"", True),
    ]


@needs_broker
async def test_tls_and_websocket_check_the_certificate_and_the_password(tmp_path: Path) -> None:
    tls = tls_settings(tmp_path, "127.0.0.1")
    login = 'authorization { user: "ada", password: "a:b", timeout: 60 }\n'
    trusting = partial(ssl.create_default_context, cafile=tmp_path / "cert.pem")
    websocket = f'websocket {{ listen: "127.0.0.1:-1", handshake_timeout: "60s"\n{tls}}}'
    with running_broker(tmp_path, tls + login + websocket) as nats:
        assert (nats.url[:4], nats.websocket_url[:4]) == ("tls:", "wss:")
        for url in map(BrokerUrl.parse, (nats.url, nats.websocket_url)):
            await assert_round_trip(BrokerAccess(url, trusting, "ada:a:b"))
            with pytest.raises(BrokerLost, match="rejected the credentials"):
                await assert_round_trip(BrokerAccess(url, trusting, "ada:wrong"))
            with pytest.raises(BrokerLost, match="certificate is not valid"):
                await assert_round_trip(BrokerAccess(url, untrusting))


@needs_broker
async def test_large_request_crosses_slow_link_in_both_directions(tmp_path: Path) -> None:
    """Each direction takes longer than the timeouts of both the pings and the request."""

    async def receive() -> None:
        while True:
            for message in await bridge.receive():
                session.take(message)

    path = SlowPath(LinkShape(48, 0.6))
    with running_broker(tmp_path) as nats:
        async with (
            path.proxy(nats.url.removeprefix("nats://")) as address,
            connect(BrokerAccess(BrokerUrl.parse(f"nats://{address}")), "here.*") as bridge,
            trio.open_nursery() as nursery,
        ):
            session = BrokerSession(bridge, "me")
            session.subscribe("size", lambda got: session.publish(got.reply, b"%d" % len(got.data)))
            nursery.start_soon(receive)
            assert (await session.request("size", bytes(58_000))).data == b"58000"
            nursery.cancel_scope.cancel()


@needs_broker
async def test_tls_first_handshake_is_supported(tmp_path: Path) -> None:
    tls = tls_settings(tmp_path, "127.0.0.1").replace("{", "{ handshake_first: true,")
    trusting = partial(ssl.create_default_context, cafile=tmp_path / "cert.pem")
    with running_broker(tmp_path, tls) as nats:
        await assert_round_trip(BrokerAccess(BrokerUrl.parse(nats.url), trusting))
        with pytest.raises(BrokerLost, match="certificate is not valid"):
            await assert_round_trip(BrokerAccess(BrokerUrl.parse(nats.url), untrusting))


@needs_broker
async def test_bridge_reconnects_when_tls_first_guess_is_wrong(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nats_bridge, "INFO_S", 0)
    trusting = partial(ssl.create_default_context, cafile=tmp_path / "cert.pem")
    with running_broker(tmp_path, tls_settings(tmp_path, "127.0.0.1")) as nats:
        await assert_round_trip(BrokerAccess(BrokerUrl.parse(nats.url), trusting))


def untrusting() -> ssl.SSLContext:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


@needs_broker
async def test_denied_subject_is_reported_and_tls_is_never_downgraded(tmp_path: Path) -> None:
    user = '{ user: "ada", password: "pw", permissions: { publish: "here.*" } }'
    with running_broker(tmp_path, f"authorization {{ users: [{user}], timeout: 60 }}") as nats:
        async with connect(
            BrokerAccess(BrokerUrl.parse(nats.url), login="ada:pw"), "here.*"
        ) as one:
            one.publish("there", b"1")
            one.publish("here.1", b"2")
            await one.receive()
            assert "permissions violation for publish" in one.refusal
        secure = BrokerUrl.parse(nats.url.replace("nats:", "tls:"))
        with pytest.raises(BrokerLost, match="secure connection"):
            await assert_round_trip(BrokerAccess(secure, untrusting, "ada:pw"))


def nkey(raw: bytes) -> str:
    checked = raw + binascii.crc_hqx(raw, 0).to_bytes(2, "little")
    return base64.b32encode(checked).decode().rstrip("=")


def jwt(issuer: tuple[int, SigningKey], subject: tuple[int, SigningKey], **nats: object) -> str:
    def text(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    iss, sub = (nkey(bytes([kind << 3]) + key.public_key) for kind, key in (issuer, subject))
    claims = {"iss": iss, "sub": sub, "iat": 1, "nats": {"version": 2, **nats}}
    parts = ({"typ": "JWT", "alg": "ed25519-nkey"}, claims)
    signed = ".".join(text(json.dumps(part).encode()) for part in parts)
    return f"{signed}.{text(issuer[1].sign(signed.encode()))}"


@needs_broker
async def test_a_credentials_file_logs_in(tmp_path: Path) -> None:
    operator, account, system, user = (
        (kind, SigningKey(bytes([number]) * 32))
        for number, kind in enumerate((OPERATOR, ACCOUNT, ACCOUNT, USER))
    )
    free = dict.fromkeys(("subs", "data", "payload", "conn"), -1) | {"wildcards": True}
    accounts = {
        nkey(b"\0" + signer[1].public_key): jwt(operator, signer, type="account", limits=free)
        for signer in (account, system)
    }
    settings = (
        f'operator: "{jwt(operator, operator, type="operator")}"\nresolver: MEMORY\n'
        "authorization { timeout: 60 }\n"
        f"system_account: {list(accounts)[1]}\nresolver_preload: {json.dumps(accounts)}"
    )
    credentials = (
        f"-----BEGIN NATS USER JWT-----{jwt(account, user, type='user', **free)}"
        "------END NATS USER JWT----------BEGIN USER NKEY SEED-----"
        f"{nkey(bytes([0x95, 0]) + bytes([3]) * 32)}------END USER NKEY SEED------"
    )
    with running_broker(tmp_path, settings) as nats:
        await assert_round_trip(BrokerAccess(BrokerUrl.parse(nats.url), login=credentials))


@pytest.mark.parametrize(
    ("info", "then", "why"),
    [
        (b"x" * 200_000, b"", "too long"),
        (b'INFO {"max_payload": 4}\r\n', b"", "max_payload"),
        (b"INFO []\r\n", b"", ""),
        (b"INFO {}\r\n", b"MSG here.1 1 99999999999\r\n", "too long"),
        (b"INFO {}\r\n", b"x" * 200_000, "too long"),
        (b"INFO {}\r\n", b"INFO {x}\r\n", ""),
        (b"INFO {}\r\n", b"-ERR '\x1b[2J" + b"x" * 900 + b"'\r\n", ""),
    ],
    ids=range(7),
)
async def test_hostile_server_only_closes_its_connection(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, info: bytes, then: bytes, why: str
) -> None:
    for name in ("CONNECT_S", "PING_S"):  # so that no timeout closes the connection
        monkeypatch.setattr(nats_bridge, name, 600)

    async def serve(stream: trio.SocketStream) -> None:
        try:
            await stream.send_all(info)
            async for data in stream:
                await stream.send_all(b"PONG\r\n" * data.count(b"PING") + then * (b"PUB" in data))
        except trio.BrokenResourceError:
            pass

    async def listen(url: BrokerUrl) -> None:
        async with connect(BrokerAccess(url), "here.*") as bridge:
            bridge.publish("there", b"now")
            await bridge.receive()

    (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
    with pytest.raises(BrokerLost, match=why or None) as lost, trio.fail_after(60):
        await listen(BrokerUrl.parse(f"nats://127.0.0.1:{listener.socket.getsockname()[1]}"))
    assert str(lost.value).isprintable()
    assert len(str(lost.value)) <= 200


@needs_broker
async def test_inbox_overflow_drops_messages_and_keeps_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nats_bridge, "INBOX_BYTES_MAX", 10_000)
    user = '{ user: "ada", password: "pw", permissions: { publish: "here.*" } }'
    with running_broker(tmp_path, f"authorization {{ users: [{user}], timeout: 60 }}") as nats:
        access = BrokerAccess(BrokerUrl.parse(nats.url), login="ada:pw")
        async with connect(access, "here.*") as bridge:
            for _ in range(500):
                bridge.publish("here.1", b"x" * 1_000)
            bridge.publish("there", b"its refusal comes last")
            while not bridge.refusal:
                await trio.sleep(0.01)
            assert len(await bridge.receive()) < 10
            bridge.publish("here.2", b"later")
            while (await bridge.receive())[-1].data != b"later":
                pass


async def test_authentication_timeout_is_not_reported_as_rejected_login(
    nursery: trio.Nursery,
) -> None:
    async def impatient(stream: trio.SocketStream) -> None:
        await stream.send_all(b'INFO {"auth_required":true,"headers":true,"max_payload":65536}\r\n')
        await stream.receive_some()
        await stream.send_all(b"-ERR 'Authentication Timeout'\r\n")
        await trio.sleep_forever()

    listeners = await nursery.start(partial(trio.serve_tcp, impatient, 0, host="127.0.0.1"))
    url = BrokerUrl.parse(f"nats://127.0.0.1:{listeners[0].socket.getsockname()[1]}")
    with pytest.raises(BrokerLost, match="Authentication Timeout"):
        await assert_round_trip(BrokerAccess(url, login="token"))
