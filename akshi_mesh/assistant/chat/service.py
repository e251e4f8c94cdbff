"""Answer a chat command on the node that hosts the agent. Spec: docs/spec/streams.md §6."""

import json
import re
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn, Self

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound, PeerSilent
from akshi_mesh.assistant.chat import unshown
from akshi_mesh.assistant.chat.undoing import finish_interrupted
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.chat.operations import COMMAND_S, Chats, CommandReply
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.containment import contained
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from identity.errors import AkshiError
from identity.keys import Did
from sandbox.builtin import ASSISTANT
from sandbox.formats.hints import run_on

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

TABLES: Final = (unshown.SCHEMA,)
SERVICE: Final = "chat-command"
ARGUMENT_CHARS_MAX: Final = 200  # fits into the request that opens a stream, however it is escaped
REPLY_BYTES_MAX: Final = 128 << 10  # the longest list, with every character escaped
READ_S: Final = 10.0  # for a command that changes nothing; a chat waits meanwhile
REPORTS_MAX: Final = 256  # calls of `mark_shown` that are queued, or remembered to skip repeats
_ID_PREFIX: Final = re.compile(r"[0-9a-f]{8,63}")
# Nodes also send each other two commands that chats do not offer. The first takes no argument, and
# returns the name of a built-in agent. The second carries a call of `mark_shown`.
_KIND_COMMAND: Final = "kind"
_SHOWN_COMMAND: Final = "shown"
_SHOWN_ARGUMENT: Final = re.compile(r"(?P<task_id>[0-9a-f]{64}) (?P<number>[0-9]{1,10})")


@dataclass(frozen=True, slots=True)
class _Request:
    """A command for the node that hosts `agent`. The field names are the keys on the wire."""

    agent: str
    name: str
    argument: str
    is_trusted: bool
    context_id: str = ""

    def encode(self) -> dict[str, object]:
        fields = asdict(self)
        if not self.context_id:
            del fields["context_id"]
        return fields

    @classmethod
    def decode(cls, fields: Mapping[str, object]) -> Self:
        """Parse a peer's request. Raises StreamRefused."""
        match {"context_id": "", **fields}:
            case {
                "agent": str(agent),
                "name": str(name),
                "argument": str(argument),
                "is_trusted": bool(is_trusted),
                "context_id": str(context_id),
            }:
                return cls(agent, name, argument, is_trusted, context_id)
        raise StreamRefused("the command is malformed")


class _ShownReport(NamedTuple):
    """The arguments of a call of `mark_shown`."""

    target: str
    task_id: str
    number: int

    @property
    def wire_argument(self) -> str:
        return f"{self.task_id} {self.number}"


@dataclass(eq=False, repr=False)
class ChatService:
    """Answers the commands of this node's chats, and those of the owner's other devices."""

    node: NodeContext

    def __post_init__(self) -> None:
        self.unshown = unshown.UnshownChanges(self.node)
        self._reported: deque[_ShownReport] = deque(maxlen=REPORTS_MAX)
        self._to_report, self._queued_reports = trio.open_memory_channel[_ShownReport](REPORTS_MAX)

    def mark_shown(self, target: str, task_id: str, number: int) -> None:
        """Queue a report for the agent's node, so that a chat need not wait for that node."""
        report = _ShownReport(target, task_id, number)
        if not _SHOWN_ARGUMENT.fullmatch(report.wire_argument):
            raise BadRequest("expected a task's full id, and the number of a confirmation")
        if report not in self._reported:
            with suppress(trio.WouldBlock):  # if the report is lost, the changes are posted again
                self._to_report.send_nowait(report)
                self._reported.append(report)

    async def send_reports(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Send the reports of `mark_shown`, until cancelled."""
        task_status.started()
        while True:
            report = await self._queued_reports.receive()
            with contained("confirmation.not_reported"):
                await self.command(
                    report.target, _SHOWN_COMMAND, report.wire_argument, is_trusted=True
                )

    async def is_assistant(self, target: str) -> bool:
        reply = await self.command(target, _KIND_COMMAND, "", is_trusted=False)
        return reply.text == ASSISTANT

    async def command(
        self, target: str, name: str, argument: str, *, is_trusted: bool, context_id: str = ""
    ) -> CommandReply:
        """Answer a command here, or forward it to the device that hosts the agent `target`.

        Raises:
            NotFound: There is no such agent.
            BadRequest: The command is invalid, or the other device reported an error.
            Denied: The chat may not use the command, or the agent's node is not an own device.
            PeerSilent: The other device did not answer.
        """
        did, _, agent = (self.node.find_agent(target) or "").partition("/")
        if not did.startswith("did:"):
            raise NotFound(f"{target[:100]!r} is not an agent on one known node")
        if len(argument) > ARGUMENT_CHARS_MAX:
            raise BadRequest(f"a command takes at most {ARGUMENT_CHARS_MAX} characters")
        peer = Did.parse(did).public_key
        request = _Request(agent, name, argument, is_trusted, context_id)
        if peer == self.node.me:
            return await self._answer(peer, request)
        return await self._ask_device(peer, request)

    async def _answer(self, requester: bytes, request: _Request) -> CommandReply:
        from akshi_mesh.assistant.chat.node_commands import NodeCommands  # loaded on first use

        if request.agent not in self.node.agents:
            why = f"there is no agent {request.agent[:64]!r}"
            raise NotFound(why, hint="akshi-node agents list")
        spec = self.node.agents[request.agent]
        argument = request.argument
        shown = _SHOWN_ARGUMENT.fullmatch(argument)
        if request.name == _SHOWN_COMMAND and request.is_trusted and shown:
            self.unshown.remove(bytes.fromhex(shown["task_id"]), int(shown["number"]))
            return CommandReply("")
        if request.name == _KIND_COMMAND and not argument.strip():
            return CommandReply(spec.builtin)
        if request.name == "undo" and request.is_trusted and _ID_PREFIX.fullmatch(argument):
            # A button has room for only the start of a task's ID.
            argument = (await self.node.call(tasks.get, argument))["id"]
        commands = NodeCommands(self.node, spec, requester, request.is_trusted, request.context_id)
        reply = await commands.answer(request.name, argument)
        return CommandReply(self.node.cleaned(reply.text), reply.hint)

    async def _ask_device(self, peer: bytes, request: _Request) -> CommandReply:
        node = self.node
        device = node.name_of(peer)
        # The reply is shown as the node's own words, so only the owner's devices may write it.
        if not (node.trust.is_own_device(peer) or node.devices.role_of(peer)):
            raise Denied(f"the agent is on {device}, which is not one of your devices")
        may_change = bool(request.argument) or request.name == "undo"
        try:
            with trio.fail_after(COMMAND_S if may_change else READ_S):
                response = await self._exchange(peer, request)
        except StreamRefused as refusal:
            raise PeerSilent(f"could not ask {device}: {refusal}") from None
        except StreamReset, trio.TooSlowError:
            doubt = "; it may still have made the change" if may_change else ""
            raise PeerSilent(f"{device} did not answer{doubt}") from None
        match response:
            case {"text": str(text), "hint": str(hint), "is_error": bool(is_error)}:
                hint = f"{run_on(device)} {hint}" if hint.startswith("akshi-node ") else hint
                if is_error:
                    raise BadRequest(f"{device}: {text}", hint=hint)
                return CommandReply(text, hint)
        raise PeerSilent(f"{device} sent a malformed answer")

    async def _exchange(self, peer: bytes, request: _Request) -> object:
        """Return the decoded response, or None if it is too long or is not JSON."""
        data = bytearray()
        async with await self.node.links.streams.open(peer, SERVICE, request.encode()) as stream:
            await stream.send_eof()
            async for chunk in stream:
                data += chunk
                if len(data) > REPLY_BYTES_MAX:
                    return None
        try:
            return json.loads(data)
        except ValueError, RecursionError:
            return None

    def check(self, stream: LinkStream) -> None:
        """Raise StreamRefused unless the stream's peer may use commands here."""
        if not self.node.devices.is_unrestricted(stream.peer):
            raise StreamRefused("only an unrestricted full device of its group may use commands")

    async def serve(self, stream: LinkStream) -> None:
        """Answer one command from another device."""
        request = _Request.decode(stream.request)
        await stream.receive_some()  # read EOF, so that later errors are not refusals
        is_error = False
        try:
            reply = await self._answer(stream.peer, request)
        except (OperatorError, AkshiError) as failure:
            is_error = True
            reply = CommandReply(self.node.cleaned(str(failure)), failure.hint or "")
        await stream.send_all(json.dumps({**asdict(reply), "is_error": is_error}).encode())


def build(node: NodeContext) -> Chats:
    """Create the chat service, and accept the commands of the owner's other devices."""
    service = ChatService(node)
    node.links.streams.serve(SERVICE, handle=service.serve, check=service.check)
    node.hooks.on_confirmation.append(service.unshown.add)
    node.runs += (service.unshown.run, service.send_reports, partial(finish_interrupted, node))
    return service
