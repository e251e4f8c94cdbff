"""Answer /status, /cost, /model, /reminders, /memory and /undo, briefly enough for a phone."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from typing import Final, NamedTuple

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.api.readiness import lacks_of
from akshi_mesh.assistant.chat.undoing import undo_turn
from akshi_mesh.assistant.documents.notes.descriptions import displayable
from akshi_mesh.assistant.parts import memory_of, notes_of
from akshi_mesh.assistant.turn_changes import TurnChange
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.chat.operations import NODE_COMMANDS, CommandReply
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.schedule import operations as schedule
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.machine_clock import wall_ms
from identity.keys import Did
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.ports import own_ports
from sandbox.audit import AuditEvent
from sandbox.builtin import ASSISTANT
from sandbox.errors import PortRefused
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_words import describe_rule
from sandbox.rules.budget import MICRO, Money
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.tasks.conversations import received_key
from sync.tasks.device_context import DeviceContext

LISTED_MAX: Final = 15  # about one screen of a phone; a search word finds the others
TEXT_CHARS_MAX: Final = 160  # so that a list fits into one message
SCHEDULES_MAX: Final = 1_000  # twice what an agent may create
YEAR_SHOWN_MS: Final = 180 * 86_400_000  # a date this far from today is ambiguous without its year
_TASK_ID: Final = re.compile(r"[0-9a-f]{64}")


class _Fact(NamedTuple):
    id: int
    text: str
    is_private: bool


@dataclass(eq=False, repr=False)
class NodeCommands:
    """The commands about the local agent `spec`, in a chat on the owner's device `requester`.

    Unless the chat `is_trusted`, commands change nothing, and show only what the agent could see.
    """

    node: NodeContext
    spec: AgentSpec
    requester: bytes
    is_trusted: bool
    context_id: str = ""  # the chat's conversation, as `requester` names it

    async def answer(self, name: str, argument: str) -> CommandReply:
        """Run the command `name`. Raises BadRequest, Denied or NotFound, for the chat to show."""
        match name, argument.split():
            case "status", []:
                return await self._status()
            case "cost", []:
                return await self._cost()
            case "model", []:
                return await self._show_model()
            case "model", [model]:
                return await self._switch_model(model)
            case "reminders", [verb, *names] if verb.lower() == "cancel":
                return await self._cancel_reminder(" ".join(names))
            case "reminders", _:
                return await self._list_reminders(argument)
            case "memory", [verb, *ids] if verb.lower() == "forget":
                return await self._forget_fact(" ".join(ids))
            case "memory", [verb, *ids] if verb.lower() == "private":
                return await self._make_fact_private(" ".join(ids))
            case "memory", _:
                return self._list_facts(argument)
            case "undo", [] | ["older"] as words:
                return await self._undo(includes_older=words == ["older"])
            case "undo", [task_id] if _TASK_ID.fullmatch(task_id):
                self._require_trust("undo a change")
                return await self._undo_turn(bytes.fromhex(task_id))
            case "resume", [task_id]:
                return await self._resume(task_id)
        if name not in NODE_COMMANDS:
            raise BadRequest(f"unknown command /{name[:32]}")
        usage, _description = NODE_COMMANDS[name]
        raise BadRequest(f"usage: /{name} {usage}".rstrip())

    def _require_trust(self, action: str) -> None:
        if not self.is_trusted:
            raise Denied(f"this chat is untrusted, so it cannot {action}")

    def _audit(self, change: str) -> None:
        """Record which device asked for a change."""
        agent = self.spec.name
        detail = f"{change}, from {Did(self.requester)}"
        self.node.audit.note(
            AuditEvent.AGENT, subject=agent, agent=agent, code="chat-command", detail=detail
        )

    # --- status and cost --------------------------------------------------------------------------

    async def _status(self) -> CommandReply:
        info = await self.node.call(agents.show, self.spec.name)
        lines = [f"{self.spec.name} is {info['state'].replace('-', ' ')}."]
        if not self.is_trusted:
            return CommandReply(lines[0])
        problems = [(lack["why"], lack["hint"]) for lack in lacks_of(info)]
        if info["why"]:
            problems.insert(0, (info["why"], info["hint"]))
        lines += (f"Problem: {self._one_line(why)}" for why, _ in problems[:LISTED_MAX])
        hints = [hint for _, hint in problems]
        lines.append(f"Tasks: {info['tasks_running']} running, {info['tasks_waiting']} waiting")
        pending = await self.node.call(approvals.list_, agent=self.spec.name)
        # Other nodes' requests can be pending here too, for their agents of the same name.
        if count := sum(request["name"] == "self" for request in pending):
            lines.append(f"Waiting for your approval: {count}")
        if self.spec.builtin == ASSISTANT:
            lines.append(f"Model: {self._current_model()}")
        lines.append(f"Time: {self._time(wall_ms())} ({self._zone_name()})")
        if warnings := self.node.status()["warnings"]:
            lines.append(f"Warnings on its node: {len(warnings)}")
            hints.append("akshi-node status")
        return CommandReply("\n".join(lines), hints[0] if hints else "")

    async def _cost(self) -> CommandReply:
        self._require_trust("see costs")
        info = await self.node.call(spend.show)
        name = self.spec.name
        lines = [f"{name} has no budget, so it cannot use paid models."]
        if budget := next((budget for budget in info.agents if budget.name == name), None):
            tomorrow = datetime.combine(date.fromisoformat(info.day), time(), UTC) + timedelta(1)
            reset = self._time(int(tomorrow.timestamp()) * 1_000)
            lines = [
                f"{name} today: {_total(budget.spent)}, of {_total([budget.daily])}",
                f"The budget resets {reset} ({self._zone_name()}).",
            ]
        if info.halted:
            lines.append("Spending is halted.")
        days = await self.node.call(spend.days, limit=7)
        week = _total(amount for day in days for amount in day.spent)
        lines.append(f"Total on its node: {_total(info.node_spent)} today, {week} in 7 days")
        return CommandReply("\n".join(lines), "akshi-node spend resume" if info.halted else "")

    async def _resume(self, task_id: str) -> CommandReply:
        self._require_trust("resume a task")
        if (await self.node.call(tasks.get, task_id))["agent"] != self.spec.name:
            raise NotFound(f"task {task_id[:8]} does not belong to {self.spec.name}")
        await self.node.call(tasks.resume, task_id)
        self._audit(f"resumed task {task_id}")
        return CommandReply("Resumed.")

    # --- the model --------------------------------------------------------------------------------

    def _current_model(self) -> str:
        usual = ", falling back to ".join(self.node.models.usual_names(self.spec.name))
        return self.spec.model or usual or "none"

    def _require_assistant(self) -> None:
        if self.spec.builtin != ASSISTANT:
            raise BadRequest(
                f"{self.spec.name} is not the built-in assistant, so /model can neither show nor "
                "switch its model; its own code and settings choose one"
            )

    async def _show_model(self) -> CommandReply:
        self._require_assistant()
        current = f"Model: {self._current_model()}"
        if not self.is_trusted:
            return CommandReply(current)
        usable = self.node.models.prompt_names()
        choices = [
            f"{route.name}: {self._one_line(route.model)}, {'paid' if route.price_in else 'free'}"
            + (", failing" if route.problem else "")
            for route in await self.node.call(inference.routes)
            if route.name in usable
        ]
        if not choices:
            return CommandReply(current, "akshi-node models add PROVIDER")
        how = "To switch: /model NAME, or /model default"
        return CommandReply("\n".join([current, "", *_first_screen(choices), "", how]))

    async def _switch_model(self, typed: str) -> CommandReply:
        self._require_trust("switch the model")
        self._require_assistant()
        name = self.spec.name
        usable = self.node.models.prompt_names()
        routes = await self.node.call(inference.routes)
        # A phone capitalizes words, and the list also shows the provider's name for each model.
        spellings = {route.model.lower(): route.name for route in routes if route.name in usable}
        spellings |= {model.lower(): model for model in usable}
        spellings.setdefault("default", "")  # an empty model clears the agent's setting
        model = typed if typed in usable else spellings.get(typed.lower())
        if model is None:
            raise NotFound(f"there is no model {typed[:64]!r} to chat with; /model lists them")
        for route in routes:
            price = Money.parse(route.price_in) if route.price_in else None
            if route.name == model and price and price.micro and self.spec.spend is None:
                hint = f"akshi-node agents allow {name} --budget 2.00{price.currency}"
                raise Denied(f"{model} is a paid model, and {name} has no budget", hint=hint)
        self._audit(f"chose the model {model or 'default'}")
        await self.node.call(agents.configure, name, model=model)
        self.spec = self.node.agents[name]
        return CommandReply(f"{name} now uses {self._current_model()}, in all conversations.")

    # --- reminders --------------------------------------------------------------------------------

    async def _schedules(self) -> dict[str, schedule.ScheduleInfo]:
        """Return the agent's schedules by their short IDs, the next one first."""
        agent_sees_them = self.spec.timezone and Capability.INFERENCE in self.spec.capabilities
        if not agent_sees_them:
            self._require_trust("see reminders that the agent cannot see")
        found = await self.node.call(schedule.list_, agent=self.spec.name, limit=SCHEDULES_MAX)
        found.sort(key=lambda info: (info.next_ms is None, info.next_ms))
        return {info.name or info.agent: info for info in found}

    def _describe_schedule(self, info: schedule.ScheduleInfo) -> str:
        due = schedule.suspension_of(info)
        if info.next_ms is not None:
            due = self._time(info.next_ms)
        if info.rule != "once":
            rule = self._one_line(describe_rule(info.rule))
            due = f"{due}, {rule}" if due else rule
        kind = {"run": ", a task", "watch": ", a watcher"}.get(info.kind, "")
        return f"{due}{kind}: {self._quoted(info.text)}"

    async def _list_reminders(self, word: str) -> CommandReply:
        lines = [
            f"{name} · {self._describe_schedule(info)}"
            for name, info in (await self._schedules()).items()
            if word.casefold() in info.text.casefold()
        ]
        if not lines:
            return CommandReply("No reminder matches." if word else "There are no reminders.")
        title = f"Reminders ({self._zone_name()})"
        return self._listing(title, lines, "/reminders", ["To cancel one: /reminders cancel ID"])

    async def _cancel_reminder(self, typed: str) -> CommandReply:
        self._require_trust("cancel a reminder")
        if not typed:
            raise BadRequest("usage: /reminders cancel ID")
        schedules = await self._schedules()
        info = schedules.get(typed) or schedules.get(typed.lower())
        if info is None:
            raise NotFound(f"no reminder has the ID {typed[:64]!r}; /reminders lists them")
        schedule_id = f"{info.agent}/{info.name}" if info.name else info.agent
        self._audit(f"removed the schedule {schedule_id}")
        await self.node.call(schedule.remove, schedule_id)
        return CommandReply(f"Canceled ({self._zone_name()}): {self._describe_schedule(info)}")

    # --- memory -----------------------------------------------------------------------------------

    def _facts(self) -> list[_Fact]:
        store = memory_of(self.node)
        facts = store.facts_in(self.spec.name, store.scope_of_chat(self.spec.name, self.requester))
        return [_Fact(*fact) for fact in facts]

    def _list_facts(self, word: str) -> CommandReply:
        name = self.spec.name
        if not self.spec.memory:
            hint = f"akshi-node memory on {name}" if self.spec.builtin == ASSISTANT else ""
            return CommandReply(f"Memory is off for {name}.", hint)
        # Several devices may have stored the same fact, which is listed once.
        distinct = {(fact.text, fact.is_private): fact for fact in self._facts()}
        lines = [
            f"{id} · {'private' if is_private else 'ordinary'} · {self._quoted(text)}"
            for id, text, is_private in reversed(distinct.values())
            if word.casefold() in text.casefold()
        ]
        if not lines:
            return CommandReply("No fact matches." if word else f"{name} remembers nothing yet.")
        actions = ["To forget one: /memory forget ID", "To make one private: /memory private ID"]
        return self._listing(f"{name} remembers, newest first", lines, "/memory", actions)

    def _copies_of(self, typed_id: str, *, usage: str) -> list[_Fact]:
        """Return the fact with the ID `typed_id`, and all others that have the same text."""
        if not typed_id:
            raise BadRequest(f"usage: {usage}")
        facts = self._facts()
        for wanted in facts:
            if str(wanted.id) == typed_id:
                return [fact for fact in facts if fact.text == wanted.text]
        raise NotFound(f"no fact has the ID {typed_id[:64]!r}; /memory lists them")

    async def _make_fact_private(self, typed_id: str) -> CommandReply:
        self._require_trust("make a fact private")
        copies = self._copies_of(typed_id, usage="/memory private ID")
        self._audit(f"made fact {typed_id} private")
        for fact in copies:
            await self.node.call(memory.mark, fact.id, "private")
        return CommandReply(f"Now private: {self._quoted(copies[0].text)}")

    async def _forget_fact(self, typed_id: str) -> CommandReply:
        self._require_trust("forget a fact")
        copies = self._copies_of(typed_id, usage="/memory forget ID")
        self._audit(f"removed fact {typed_id}")
        for fact in copies:
            await self.node.call(memory.remove, fact.id)
        lines = [f"Forgot: {self._quoted(copies[0].text)}"]
        if any(fact.is_private for fact in copies):
            lines.append(memory.STILL_IN_CONVERSATIONS)
        return CommandReply("\n".join(lines))

    # --- undo -------------------------------------------------------------------------------------

    async def _undo(self, *, includes_older: bool) -> CommandReply:
        """Undo the latest turn of an agent with `ask_less`, or else the latest change to a note."""
        self._require_trust("undo a change")
        if self.spec.labels and self.spec.labels.ask_less:
            turns = notes_of(self.node).turns.log
            # Otherwise, there can only be changes to notes from before `ask_less` was set.
            if turns.has_note_or_schedule(self.spec.name) or turns.latest(self.spec.name, None):
                conversation = None if includes_older else self._conversation()
                return await self._undo_latest_turn(conversation)
        return await self._undo_note(includes_older=includes_older)

    async def _undo_note(self, *, includes_older: bool) -> CommandReply:
        try:
            # Ask before undoing an older change: the owner may have meant, say, the last reminder.
            if not includes_older and (older := notes_of(self.node).older_change(self.spec.name)):
                return CommandReply(
                    f"Only changes to notes can be undone. The last one is {self._quoted(older)}, "
                    "from an earlier message. To take it back, send: /undo older"
                )
            self._audit("asked to undo a change to a note")
            outcome = await notes_of(self.node).undo(self.spec.name)
        except PortRefused as refused:
            raise BadRequest(refused.why) from refused
        if outcome is None:
            return CommandReply("There is no change to undo.")
        change, why_not = outcome
        if why_not:
            following = "The next /undo concerns the change before it."
            return CommandReply(f"Could not undo {self._quoted(change)}: {why_not}. {following}")
        return CommandReply(f"Undone: {self._quoted(change)}")

    def _conversation(self) -> bytes | None:
        """Return the key of the chat's conversation at this node, if the chat has named it."""
        if not self.context_id:
            return None
        if shared := DeviceContext.parse(self.context_id):  # it names the device that started it
            return received_key(shared.device, self.spec.name, shared.name)
        return received_key(self.requester, self.spec.name, self.context_id)

    async def _undo_latest_turn(self, conversation: bytes | None) -> CommandReply:
        """Undo the latest turn with changes in `conversation`, or in any if that is None."""
        turns = notes_of(self.node).turns.log
        if task_id := turns.latest(self.spec.name, conversation):
            return await self._undo_turn(task_id)
        if turns.latest(self.spec.name, None):
            return CommandReply(
                "This conversation has no change to undo. To undo the last turn with changes in "
                "another one, send: /undo older"
            )
        return CommandReply("There is no change to undo.")

    async def _undo_turn(self, task_id: bytes) -> CommandReply:
        changes = notes_of(self.node).turns.log.of_task(self.spec.name, task_id)
        nothing_left = CommandReply("That turn has no change left to undo.")
        if all(change.state == "undone" for change in changes):
            return nothing_left
        self._audit(f"asked to undo the changes of task {task_id.hex()}")
        try:
            outcome = await undo_turn(self.node, self.spec.name, task_id)
        except PortRefused as refused:
            raise BadRequest(f"could not finish the undo: {refused.why}; try again") from refused
        lines = []
        if outcome.undone:
            title = "Only some changes were undone" if outcome.remaining else "Undone"
            lines.append(f"{title}. These changes no longer apply:")
            lines += _first_screen([self._describe_change(change) for change in outcome.undone])
        restored = [
            f"{self._quoted(path)} now says: {self._quoted(displayable([line]))}"
            for path, line in outcome.restored
        ]
        lines += _first_screen(restored)
        if outcome.remaining:
            reasons = [
                f"{self._describe_change(change)}: {self._one_line(why)}."
                for change, why in outcome.remaining.items()
            ]
            lines.append("Not undone:" if outcome.undone else "Nothing was undone:")
            lines += [*_first_screen(reasons), "The next /undo concerns an earlier turn."]
        return CommandReply("\n".join(lines)) if lines else nothing_left

    def _describe_change(self, change: TurnChange) -> str:
        shown = change.confirmation
        if change.is_note:
            return self._quoted(shown.quote)
        return f"{shown.sentence} {self._quoted(shown.quote)}" if shown.quote else shown.sentence

    # --- wording ----------------------------------------------------------------------------------

    def _listing(
        self, title: str, lines: Sequence[str], command: str, actions: Sequence[str]
    ) -> CommandReply:
        """Return one screen of `lines`. Only a trusted chat is told about the `actions`."""
        shown = [f"{title}:", *_first_screen(lines, advice=f". To search: {command} WORD")]
        if self.is_trusted:
            shown += ["", *actions]
        return CommandReply("\n".join(shown))

    def _one_line(self, text: str, chars_max: int = TEXT_CHARS_MAX) -> str:
        """Put stored text on one line, so that it cannot imitate the lines around it."""
        return truncate(" ".join(self.node.cleaned(text).split()), chars_max)

    def _quoted(self, text: str) -> str:
        return f"“{self._one_line(text)}”"

    def _time(self, at_ms: int) -> str:
        zone = zone_named(self.spec.timezone or LOCAL)
        moment = datetime.fromtimestamp(at_ms / 1_000, UTC).astimezone(zone)
        is_far = abs(at_ms - wall_ms()) > YEAR_SHOWN_MS
        year = f" {moment.year}" if is_far else ""
        return f"{moment:%a} {moment.day} {moment:%b}{year} {moment:%H:%M}"

    def _zone_name(self) -> str:
        if zone := zone_named(self.spec.timezone or LOCAL):
            return str(zone)
        port = own_ports(self.node.ports).assistant
        return (port.local_zone_name() if port else "") or f"{datetime.now().astimezone():%Z}"


def _first_screen(lines: Sequence[str], *, advice: str = "") -> list[str]:
    """Return the first of `lines`. If any are left out, end with their count and `advice`."""
    if len(lines) <= LISTED_MAX:
        return list(lines)
    return [*lines[:LISTED_MAX], f"… and {len(lines) - LISTED_MAX} more{advice}"]


def _total(amounts: Iterable[Money]) -> str:
    """Add up amounts by currency. A sum below a cent is shown with two significant digits.

    >>> _total([Money(1_204_000, "USD"), Money(3_149, "EUR"), Money(30_000, "USD")])
    '1.23 USD + 0.0031 EUR'
    >>> _total([])
    'nothing'
    """
    sums: dict[str, int] = {}
    for amount in amounts:
        if amount.micro:
            sums[amount.currency] = sums.get(amount.currency, 0) + amount.micro
    texts = []
    for currency, micro in sums.items():
        leading_zeros = 6 - len(str(micro))  # after the decimal point
        decimals = 2 if micro >= MICRO // 100 else min(6, leading_zeros + 2)
        texts.append(f"{micro / MICRO:.{decimals}f} {currency}")
    return " + ".join(texts) or "nothing"
