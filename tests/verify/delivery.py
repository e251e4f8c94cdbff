"""Delivery.tla with two real sync engines, their databases and real envelopes."""

import json

from identity import envelope
from identity.envelope import Kind
from sync.clock import Moment
from sync.messages import ENVELOPE, HELLO, pack_hello
from sync.support import RELEASE
from sync.tasks.engine import MAIL_PAUSE_S, TaskEngine
from sync.tasks.events import AgentReady, AttemptEnded, MailRead, TaskLimits
from sync.tasks.mail import MAY_BE_DONE
from sync.tasks.messages import Cancelled, Completed, JsonBody, text_parts
from sync.tasks.outbox import Outbox
from sync.tasks.questions import Asking, NewReply
from sync.tasks.receiver import TaskReceiver
from sync.tasks.sender import NewTask, TaskSender
from tests.sync.engine_node import Everything
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import MINUTE_MS, NETWORK, PURGE_S, START_MS, Node

# Retries are due after each step; sweeps only when the model's time passes.
STEP_S = 0.001
LIMITS = TaskLimits(
    life_ms=MINUTE_MS,
    result_grace_ms=MINUTE_MS,
    retry_s=STEP_S / 2,
    retry_s_max=STEP_S / 2,
    receipt_delay_s=0,
    mail_life_ms=MINUTE_MS,
    post_again_ms=0,
)
ENDS = {"TASK_STATE_COMPLETED": "completed", "TASK_STATE_CANCELED": "canceled"}


def end_of(result):
    return ENDS.get(json.loads(result)["status"]["state"], "expired")


def standing(question):
    return "none" if question is None else "open" if question.reply is None else "replied"


class TwoNodes:
    def __init__(self, _nursery, _first, _instance):
        self._time, self._mono_s, self._done = 0, 0.0, 0
        self._ann, self._bob = (
            Node(name, Everything(), self._now, limits=LIMITS) for name in ("ann", "bob")
        )
        self._other = {self._ann: self._bob, self._bob: self._ann}
        self._kinds, self._sent = {}, {}  # by envelope; the last envelope of each kind
        self._link()
        with self._ann.engine.transaction():
            order = NewTask(self._bob.me, "echo", text_parts("hello"))
            self._id, effects = self._ann.engine.tasks.submit(order, self._now())
            self._ann.engine.after_commit(effects)
        self._listen()

    def close(self): ...

    def _now(self):
        return Moment(self._mono_s, START_MS + self._time * MINUTE_MS)

    def _link(self):
        self._bob.engine.handle_task_event(AgentReady("echo"))
        for node, other in self._other.items():
            node.engine.link_up(other.me)
        for node, other in self._other.items():
            hellos = [(kind, body) for _, kind, body in node.sent if kind == HELLO]
            other.engine.messages(node.me, hellos)

    def _listen(self):
        """Drop what the nodes sent. What they then resend is what they still offer."""
        self._mono_s += STEP_S
        self._offered = set()
        for node, other in self._other.items():
            assert not node.misdeeds, "an honest node is accused"
            node.engine.flush()
            node.sent.clear()
            node.engine.wake()
            for _, _, data in node.sent:
                kind = self._kind(data, other)
                self._sent[kind] = node, data
                self._offered.add(kind)
            node.sent.clear()

    def _kind(self, data, reader):
        if data not in self._kinds:
            kind = envelope.unopened(data).header.kind
            self._kinds[data] = kind.value
            if kind is Kind.RESULT:
                now_ms = self._now().wall_ms
                body = envelope.open_envelope(
                    data, network=NETWORK, me=reader.me, now_ms=now_ms
                ).body
                self._kinds[data] = end_of(JsonBody.decode(body).text)
        return self._kinds[data]

    def _call(self, node, method, *arguments):
        with node.engine.transaction():
            node.engine.after_commit(getattr(node.engine.tasks, method)(*arguments, self._now()))
        self._listen()

    def arrive(self, kind, has_receipt):
        node, data = self._sent[kind]
        other = self._other[node]
        other.engine.message(node.me, ENVELOPE, data)
        if has_receipt:
            other.engine.flush()
            for _, _, answer in other.sent:
                if self._kind(answer, node) == Kind.RECEIPT.value:
                    node.engine.message(other.me, ENVELOPE, answer)
        self._listen()

    def cancel(self):
        self._call(self._ann, "cancel", self._id)

    def reply(self):
        self._call(self._ann, "reply", NewReply(self._id, text_parts("Köln"), "m-2"))

    def ask(self):
        self._call(self._bob, "ask", self._id, 0, text_parts("Which city?"))

    def finish(self, how):
        self._bob.running.remove(self._id)
        self._done += how == "completed"
        outcome = Completed(text_parts("done")) if how == "completed" else Cancelled()
        self._call(self._bob, "handle", AttemptEnded(self._id, outcome))

    def tick(self):
        self._time += 1
        self._mono_s += PURGE_S
        for node in self._other:
            node.engine.wake()
        self._listen()

    def crash(self, name):
        (self._ann if name == "ann" else self._bob).boot()
        self._link()
        self._listen()

    def state(self):
        ann, bob = self._ann, self._bob
        sent, received = ann.store.sent.get(self._id), bob.store.received.get(self._id)
        state = "none" if received is None else received.result and end_of(received.result)
        return {
            "time": self._time,
            "ann": {
                "phase": sent.phase.name.lower(),
                "result": end_of(sent.result) if sent.answered else "none",
                "question": standing(ann.store.questions.latest(self._id)),
                "cancel": bool(sent.cancel),
            },
            "bob": {
                "state": "running" if bob.running == [self._id] else state,
                "question": standing(bob.store.asked.latest(self._id)),
                "stop": self._id in bob.running and self._id in bob.stopped,
            },
            "offered": self._offered,
            "sent": self._sent.keys(),
            "done": self._done,
            "mail": {"used": False, "receipts": set(), "purged": False},
        }


class ByMail(TwoNodes):
    """The nodes have no link. Each step has one of them, which then posts what is due."""

    def __init__(self, *arguments):
        self._receipts = {}  # by the id that they name
        self._epoch, self._was_known = 0, False
        super().__init__(*arguments)

    def _link(self):
        self._bob.engine.handle_task_event(AgentReady("echo"))
        for node in self._other:
            node.engine.tasks.mail.is_used = True
            node.engine.tasks.mail.is_read = lambda: False

    def _listen(self):
        self._mono_s += STEP_S
        self._offered = set()
        for node, other in self._other.items():
            assert not node.refusals, "a letter of an honest node is refused"
            node.engine.wake()
            assert not node.sent, "there is no link"
            tasks, now = node.engine.tasks, self._now()
            with node.engine.transaction():
                while lines := (batch := tasks.mail.take(other.me, now, room_bytes=60_000)).lines:
                    data = tasks.seal_receipt(other.me, lines, now)
                    self._receipts |= {line.id: (node, data) for line in lines}
                tasks.mail.stored(batch.rows, now)
            for row in batch.rows:
                self._sent[self._kind(row.data, other)] = node, row.data
                self._offered.add(self._kind(row.data, other))
        self._was_known |= self._bob.store.received.get(self._id) is not None

    def _deliver(self, node, *envelopes):
        reader, hello = self._other[node].engine, pack_hello(self._epoch.to_bytes(16), RELEASE)
        assert reader.receive_mail(node.me, hello, envelopes, is_late=bool) == len(envelopes)
        reader.handle_task_event(MailRead())
        self._listen()

    def _receipt_of(self, kind):
        return self._receipts.get(envelope.envelope_id(self._sent[kind][1], network=NETWORK))

    def arrive(self, kind, _has_receipt):
        self._deliver(*self._sent[kind])

    def receipt(self, kind):
        self._deliver(*self._receipt_of(kind))

    def epoch(self):
        self._epoch += 1
        self._deliver(self._bob)

    def look(self):
        mail = self._ann.engine.tasks.mail
        self._mono_s += MAIL_PAUSE_S
        mail.is_read = lambda: True
        self._ann.engine.wake()
        mail.is_read = lambda: False
        self._listen()

    def state(self):
        state, sent = super().state(), self._ann.store.sent.get(self._id)
        if sent.reason == MAY_BE_DONE:
            state["ann"]["phase"] = "unknown"
        open_ = self._offered | ({"task"} if state["ann"]["phase"] == "acknowledged" else set())
        state["mail"] = {
            "used": True,
            "receipts": set(filter(self._receipt_of, open_)),
            "purged": self._was_known and state["bob"]["state"] == "none",
        }
        return state


LINK, MAIL = {"Ways": '{"link"}'}, {"Ways": '{"mail"}'}


MODEL = Model(
    "Delivery",
    lambda nursery, first, instance: (ByMail if first["mail"]["used"] else TwoNodes)(
        nursery, first, instance
    ),
    walked=[
        way | constants
        for constants in ({"Questions": "FALSE"}, {"End": "0"})
        for way in (MAIL, LINK)
    ],
    model_faults=[
        ModelFault(
            "a repeated task runs again",
            "AtMostOnce",
            'IF bob.state = "none" THEN [bob',
            "IF TRUE THEN [bob",
        ),
        ModelFault("forgotten before its expiry", "AtMostOnce", "IF now > 0 /\\ b.", "IF b."),
        ModelFault(
            "a cancel replaces the result",
            "ResultIsTrue",
            "[bob EXCEPT !.stop = Running], rest)",
            'Ended("canceled"), rest \\cup {"canceled"})',
        ),
        ModelFault(
            "a reply is not offered again",
            "Ends",
            'bob, offered \\cup {"reply"})',
            "bob, offered)",
        ),
        ModelFault(
            "a posted task is said to have expired", "NoFalseExpiry", '"unknown"', '"expired"'
        ),
        ModelFault(
            "a late result is ignored",
            "TruthArrives",
            'IF ann.phase = "answered" THEN Take',
            "IF ~Open THEN Take",
        ),
    ],
    code_faults=[
        CodeFault(
            "a cancel is lost in a crash", TaskReceiver._start, "if row.cancel and", "if False and"
        ),
        CodeFault(
            "a question is asked twice", Asking.ask, "if same is not None and", "if False and"
        ),
        CodeFault(
            "a restart goes unnoticed", TaskSender.hello, ".epoch == epoch", ".epoch is not None"
        ),
        CodeFault(
            "swept before the mail is read", TaskEngine.wake, "[] if is_unread", "[] if False"
        ),
        CodeFault(
            "a receipt by mail is ignored",
            Outbox.offered,
            " or self.mail.number(peer, envelope_id)",
            "",
        ),
        CodeFault(
            "a forgotten task is said not to be done",
            TaskReceiver.posted_task,
            "if is_forgotten or",
            "if",
        ),
    ],
)
