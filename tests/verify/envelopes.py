"""Envelopes.tla with real signatures, the sync engine, and the node's policy over its trust."""

from contextlib import suppress
from functools import cache
from pathlib import Path

from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from identity import envelope
from identity.attestation import seal_revocation
from identity.envelope import Kind
from identity.errors import TrustRefused
from identity.trust import Right, TrustStore
from sync.clock import Moment
from sync.messages import ENVELOPE
from sync.tasks.events import AgentReady, AttemptEnded
from sync.tasks.messages import Completed, Disposition, Receipt, ReceiptBody, text_parts
from sync.tasks.receiver import TaskReceiver
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import (
    MINUTE_MS,
    NETWORK,
    PURGE_S,
    START_MS,
    Node,
    key_of,
    sealed_by,
    task_body,
)

PEERS = ("ann", "eve")
GOOD = {"author": "ann", "signer": "ann", "audience": "me", "network": NETWORK, "life": (0, 2)}
SEALED = {
    "good": {},
    "brief": {"life": (0, 1)},
    "strangers": {"author": "eve", "signer": "eve"},
    "forged": {"signer": "eve"},
    "misaddressed": {"audience": "eve"},
    "foreign": {"network": "theirs"},
    "early": {"life": (7, 60)},
}
NO_HOME = Path(__file__).parent  # it has no trust file


def naming(author, signer, data):
    """Return `data`, signed by `signer`, with `author` in its header."""
    return data.replace(key_of(signer).public_key, key_of(author).public_key, 1)


@cache
def sealed(name):
    """Return the id and bytes of the envelope that the model calls `name`."""
    form = GOOD | SEALED[name]
    issued_ms, expires_ms = (START_MS + minute * MINUTE_MS for minute in form["life"])
    _, data = sealed_by(
        form["signer"],
        Kind.TASK,
        task_body(name),
        network=form["network"],
        issued_ms=issued_ms,
        expires_ms=expires_ms,
        audience=key_of(form["audience"]).public_key,
    )
    data = naming(form["author"], form["signer"], data)
    return envelope.envelope_id(data, network=NETWORK), data


class TrustInMemory(TrustManager):
    def _save(self, store): ...


class Reader(Node):
    """The node "me". Its agent answers at once, and the peers acknowledge each result."""

    def __init__(self, _nursery, _first, _instance):
        self._minute, self._mono_s = 0, 0.0
        self._trust = TrustInMemory(NO_HOME, now_ms=lambda: self.now().wall_ms)
        policy = PeerPolicy(
            {"echo": None}, journals=(), me=key_of("me").public_key, trust=self._trust
        )
        policy.task_slots = lambda _: 1
        self.trust("ann")
        super().__init__("me", policy, self.now)

    def now(self):
        return Moment(self._mono_s, START_MS + self._minute * MINUTE_MS)

    def boot(self):
        super().boot()
        self.engine.handle_task_event(AgentReady("echo"))
        for peer in PEERS:
            self.engine.link_up(key_of(peer).public_key)
        self.engine.wake()

    restart = boot

    def revoked(self, author, _revocation):
        self._trust.revoke(author)

    def close(self): ...

    def arrive(self, name, link):
        peer = key_of(link).public_key
        self.sent.clear()
        self.engine.message(peer, ENVELOPE, sealed(name)[1])
        while self.running:
            done = Completed(text_parts("done"))
            self.engine.handle_task_event(AttemptEnded(self.running.pop(), done))
        for _, _, data in list(self.sent):
            if envelope.unopened(data).header.kind is Kind.RESULT:
                line = Receipt(envelope.envelope_id(data, network=NETWORK), Disposition.DONE, "")
                _, receipt = sealed_by(link, Kind.RECEIPT, ReceiptBody((line,)).encode())
                self.engine.message(peer, ENVELOPE, receipt)

    def revocation(self, signer):
        data = seal_revocation(key_of(signer), network=NETWORK, nonce=bytes(16), issued_ms=START_MS)
        self.engine.message(key_of("eve").public_key, ENVELOPE, naming("ann", signer, data))

    def trust(self, peer):
        with suppress(TrustRefused):
            more = self._trust.store.add(key_of(peer).public_key, rights=[Right.parse("a2a:*")])
            self._trust.replace(more)

    def tick(self):
        self._minute += 1
        self._mono_s += PURGE_S
        self.engine.wake()

    def set_back(self):
        self._minute -= 1

    def state(self):
        return {
            "wall": self._minute,
            "high": (self.store.clock_high_ms() - START_MS) / MINUTE_MS,
            "trust": {peer: self._standing(key_of(peer).public_key) for peer in PEERS},
            "row": {name: self._row(sealed(name)[0]) for name in SEALED},
            "runs": {name: self.started.count(sealed(name)[0]) for name in SEALED},
        }

    def _standing(self, key):
        if self._trust.covers(key, "a2a", "echo"):
            return "trusted"
        return "revoked" if key in self._trust.store.revoked else "none"

    def _row(self, task_id):
        row = self.store.received.get(task_id)
        return "none" if row is None else "done" if row.disposition is None else "refused"


MODEL = Model(
    "Envelopes",
    Reader,
    walked=[{"End": "2"}],
    model_faults=[
        ModelFault(
            "any signature", "OnlyAsSigned", "/\\ e.signer = e.author /\\ e.net", "/\\ e.net"
        ),
        ModelFault(
            "expiry by the wall clock", "AtMostOnce", "e.expires > high", "e.expires > wall"
        ),
        ModelFault("forgotten too early", "AtMostOnce", "expires <= high'", "expires <= high' + 1"),
        ModelFault("trust of the link", "OnlyTrustedAndInTime", "e.author = link", "TRUE"),
        ModelFault("trusted again", "RevokedForGood", 'IF @ = "revoked"', "IF FALSE"),
    ],
    code_faults=[
        CodeFault(
            "any signature", envelope.open_envelope, "verify(author, signed, parts.signature)", ""
        ),
        CodeFault("any audience", envelope.open_envelope, "payload.audience != me", "False"),
        CodeFault("revoked, still trusted", TrustStore.revoke, "key not in out", "True"),
        CodeFault(
            "forgotten too early",
            TaskReceiver.purge,
            "clock_ms, self._clock.since_boot(now)",
            "self._clock.ms(now) + 60_000, ('another boot', 0)",
        ),
    ],
)
