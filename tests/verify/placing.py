"""Placing.tla with three real sync engines, their databases and real envelopes."""

from identity import envelope
from identity.envelope import Kind
from sync.clock import Moment
from sync.messages import ENVELOPE
from sync.tasks.events import TaskLimits
from sync.tasks.messages import TaskBody, task_id_of, text_parts
from sync.tasks.placing import Placing
from sync.tasks.pools import pool_key
from sync.tasks.receiver import TaskReceiver
from sync.tasks.sender import NewTask, TaskSender
from sync.tasks.states import SenderPhase
from tests.sync.engine_node import Everything
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import NETWORK, START_MS, Node, key_of

NOW = Moment(0.0, START_MS)
LIMITS = TaskLimits(receipt_delay_s=0)
TAGS = {"bob": {"gpu"}, "cy": {"gpu", "ci"}, "eve": {"ci"}}
NAMES = {key_of(name).public_key: name for name in TAGS}


class SenderAndPool:
    def __init__(self, _nursery, first, _instance):
        self._nodes = {
            name: Node(name, Everything(), lambda: NOW, limits=LIMITS)
            for name in ("ann", "bob", "cy")
        }
        self._ann = self._nodes["ann"]
        self._ids = dict.fromkeys(range(1, len(first["phase"]) + 1))
        self._sealed = {order: [] for order in self._ids}  # as the network has seen them
        self._receipts, self._draining = {}, set()
        for name in self._nodes:
            self._start(name)

    def close(self): ...

    def _start(self, name):
        engine = self._nodes[name].engine
        engine.tasks.receiver.why_not_free = lambda *_: "drains" if name in self._draining else None
        for other in NAMES if name == "ann" else [self._ann.me]:
            engine.link_up(other)
        self._listen()

    def _listen(self):
        """Record the tasks that Ann sent, and drop all messages."""
        for peer, kind, data in self._ann.sent:
            if kind == ENVELOPE and envelope.peek(data).kind is Kind.TASK:
                opened = envelope.open_envelope(data, network=NETWORK, me=peer, now_ms=START_MS)
                (order,) = (one for one, id_ in self._ids.items() if id_ == task_id_of(opened))
                if opened.id not in [envelope.id for envelope in self._sealed[order]]:
                    self._sealed[order].append(opened)
        for node in self._nodes.values():
            assert not node.misdeeds, "an honest node is accused"
            node.sent.clear()

    def submit(self, order):
        new = NewTask(
            pool_key("gpu"), "echo", text_parts("hi"), message_id=f"m-{order}", context_id="talk"
        )
        with self._ann.engine.transaction():
            self._ids[order], effects = self._ann.engine.tasks.submit(new, NOW)
            self._ann.engine.after_commit(effects)
        self._listen()

    def cancel(self, order):
        with self._ann.engine.transaction():
            self._ann.engine.after_commit(self._ann.engine.tasks.cancel(self._ids[order], NOW))
        self._listen()

    def claim(self, name):
        engine, key = self._ann.engine, key_of(name).public_key
        with engine.transaction():
            for queue in self._ann.store.orders.queues():
                engine.after_commit(engine.tasks.placing.bind(queue, key, TAGS[name], NOW))
        self._listen()

    def arrive(self, order, number):
        task = self._sealed[order][number - 1]
        member = self._nodes[NAMES[task.audience]]
        member.engine.message(self._ann.me, ENVELOPE, task.raw)
        member.engine.flush()
        ((_, _, self._receipts[task.id]),) = member.sent
        self._listen()

    def receipt(self, order, number):
        task = self._sealed[order][number - 1]
        self._ann.engine.message(task.audience, ENVELOPE, self._receipts[task.id])
        self._listen()

    def drain(self):
        self._draining ^= {"bob"}

    def crash(self, name):
        self._nodes[name].boot()
        self._start(name)

    def _phase(self, order):
        task = self._ids[order] and self._ann.store.sent.get(self._ids[order])
        if task is None:
            return "none"
        if task.phase is SenderPhase.QUEUED:
            return "placing" if task.is_placing else "bound"
        if task.phase is SenderPhase.EXPIRED:
            return "withdrawn" if task.is_placing else "cancelled"
        return task.phase.name.lower()

    def _envelope(self, task):
        name = NAMES[task.audience]
        answer, rows = "none", name in self._nodes and self._nodes[name].store.received
        if task.id in self._receipts:
            answer = "refused" if rows.get(task.id) else rows.get(task_id_of(task)) and "taken"
        may_move = TaskBody.decode(task.body).placement.may_move
        return {"to": name, "mayMove": may_move, "answer": answer}

    def state(self):
        if not all(ledger.conserved for ledger in self._ann.engine.tasks.views.ledgers()):
            return {"phase": "the accounts do not add up"}
        return {
            "phase": tuple(map(self._phase, self._ids)),
            "sealed": tuple(
                tuple(map(self._envelope, envelopes)) for envelopes in self._sealed.values()
            ),
            "draining": self._draining,
        }


MODEL = Model(
    "Placing",
    SenderAndPool,
    walked=[{"Count": "1"}, {"Rounds": "1"}],
    model_faults=[
        ModelFault(
            "a silent member loses its task",
            "OneTaker",
            "Crash(node) == UNCHANGED vars",
            'Crash(node) == MayMove(1) /\\ Enter(1, "placing") /\\ UNCHANGED <<sealed, draining>>',
        ),
        ModelFault(
            "a repeated message id is placed again",
            "OneTaker",
            'IF phase[o] = "none" THEN "placing"',
            'IF phase[o] \\in {"none", "bound"} THEN "placing"',
        ),
        ModelFault("a claim is believed", "OnlyMembers", "/\\ node \\in Members /\\", "/\\"),
        ModelFault(
            "a refusal is forgotten", "WithdrawnNeverRuns", 'IF @ = "none" THEN new ELSE @', "new"
        ),
        ModelFault(
            "a later task does not wait for the first",
            "ConversationStays",
            "~Unsettled(p)}",
            'phase[p] # "placing"}',
        ),
        ModelFault(
            "a late claim binds a draining member",
            "DrainingTakesNothingNew",
            "e.mayMove /\\ e.to \\in draining",
            "FALSE",
        ),
        ModelFault(
            "a withdrawn task holds up the next",
            "Placed",
            'Unsettled(o) == phase[o] = "placing"',
            'Unsettled(o) == phase[o] \\in {"placing", "withdrawn"}',
        ),
    ],
    code_faults=[
        CodeFault("the tag is not checked", Placing.bind, "queue.tag not in tags", "False"),
        CodeFault("a refusal moves nothing", Placing.take_back, "task.pool is None", "True"),
        CodeFault(
            "a conversation moves", Placing.bind, "queue.home not in {None, member}", "False"
        ),
        CodeFault(
            "a refusal is for all envelopes of a task",
            TaskReceiver._refuse,
            "._replace(id=offer.envelope.id)",
            "",
        ),
        CodeFault(
            "a cancelled order stays", TaskSender._transition, "task.pool is not None", "False"
        ),
    ],
)
