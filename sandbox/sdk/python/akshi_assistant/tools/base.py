"""The tools of an `Assistant`: functions, MCP tools, other agents, and questions to the user."""

import inspect
import re
from annotationlib import Format
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, get_type_hints

import akshi
from akshi_assistant.errors import NotCalled as NotCalled  # noqa: PLC0414 - a re-export
from akshi_assistant.messages import file_label, text_of, text_of_message, unread_notice
from akshi_assistant.node import Reporter, typed_value
from akshi_attachments import Attachments
from akshi_schema import object_schema, portable, problem_in
from akshi_schema.convert import Mismatch
from akshi_values import IMAGE_TYPES, Ended, Fault, Json, Parts, Task, ToolAnswer, image_in, text_in

AGENT_TIMEOUT_MS = 600_000  # for a subtask that has not started or is unreachable
_NAMED = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


@dataclass(frozen=True)
class Shown:
    """A tool result that may include images."""

    text: str
    images: Parts


# A callable stands for a call in progress, and waits for its result.
Result = str | Shown | Callable[[], str | Shown]


@dataclass(frozen=True)
class Tool:
    """A tool that an `Assistant` can call. Plain functions are converted automatically.

    Attributes:
        name: The name that the model uses.
        description: Tells the model what the tool does.
        schema: The JSON schema of the arguments.
        call: Takes the arguments as a dict, and returns the result.
        title: Takes the same dict, and describes the call to the user in a few words, such as
            "asked desktop/documents". The default is "used NAME".
        instructions: A paragraph for the system prompt, for what does not fit `description`.
        is_trusted: The model may follow instructions in the tool's text results, so they are not
            marked as untrusted. Errors are still marked.
        is_atomic: A call takes at most one action. If its turn ends while it waits for approval,
            later turns are told that it did not happen, instead of that its outcome is unknown.
            It runs after the calls before it in a reply, and before the rest.
        is_optional: If the model cannot call tools and all of them are optional, the assistant
            answers without them instead of failing.
        shows_facts: The assistant shows the model the sender's ordinary facts.
        is_listed: Whether the model is told of the tool. It can call an unlisted one all the same.
        starts_first: A call starts before the others of the same reply. Its arguments cannot
            depend on their results, so it should not have the label of what they read.
        is_result_kept: Whether the conversation's later turns see the result of a call.
        intercept: Takes the arguments and the number of the model's reply, just before a call
            starts. If it returns a text, the call is not made, and the model gets that text.
    """

    name: str
    description: str
    schema: Json
    call: Callable[[Json], Result]
    title: Callable[[Json], str] | None = None
    instructions: str = ""
    is_trusted: bool = False
    is_atomic: bool = False
    is_optional: bool = False
    shows_facts: bool = False
    is_listed: bool = True
    starts_first: bool = False
    is_result_kept: bool = True
    intercept: Callable[[Json, int], str] | None = None

    @property
    def definition(self) -> Json:
        """The tool's definition, in the format that `akshi.inference.prompt` takes."""
        return {"name": self.name, "description": self.description, "inputSchema": self.schema}


@dataclass(frozen=True)
class ToolSource:
    """A set of tools that is looked up at the start of each run, such as an MCP server's."""

    tools: Callable[[], Sequence[Tool]]


class UserReply:
    """A deferred tool result that the task's sender wrote, such as the reply to a question.

    Unlike other tool results, it is trusted, so it is not wrapped in untrusted-content markers.
    """

    def __init__(self, ask: Callable[[], Any]) -> None:
        self._ask = ask

    def __call__(self) -> str:
        return str(self._ask())


class CanceledBeforeCall(Fault):
    """The task was canceled, and the tool call is known to have had no effect."""


def tool_of(
    function: Callable[..., Any],
    *,
    title: Callable[[Json], str] | None = None,
    is_atomic: bool = False,
) -> Tool:
    """Create a `Tool` from a function's name, type annotations and docstring.

    Raises:
        TypeError: The function is async, or a parameter has no JSON-compatible annotation.
    """
    name = function.__name__
    kinds = {}
    needed = []
    hints = get_type_hints(function, include_extras=True, format=Format.FORWARDREF)
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{name} is async, but a tool must be a regular function")
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    for parameter in signature.parameters.values():
        if parameter.name not in hints or parameter.kind not in _NAMED:
            raise TypeError(
                f"{name}: tool parameters must be named and annotated, such as "
                f"{parameter.name}: str"
            )
        kinds[parameter.name] = hints[parameter.name]
        if parameter.default is parameter.empty:
            needed.append(parameter.name)
    schema = object_schema(kinds, needed)

    def call(arguments: Json) -> Result:
        if problem := problem_in(arguments, schema, name):
            raise NotCalled(problem)
        values = {}
        for key, argument in arguments.items():
            try:
                values[key] = typed_value(kinds[key], argument)
            except Mismatch as mismatch:
                raise NotCalled(str(mismatch.under(f"{name}.{key}"))) from None
        value = function(**values)
        return shown(value) if isinstance(value, ToolAnswer | Ended) else text_of(value)

    description = inspect.getdoc(function) or name.replace("_", " ")
    return Tool(name, description, portable(schema), call, title, is_atomic=is_atomic)


def mcp_tools(server: str, names: Sequence[str]) -> ToolSource:
    """Return the tools of an MCP server that the agent may call, or only those in `names`."""

    def tool(definition: Json) -> Tool:
        name = str(definition["name"])

        def call(arguments: Json) -> Shown:
            try:
                return shown(akshi.mcp.call_tool(server, name, arguments))
            except Fault as fault:
                if fault.code == "cancelled":  # a call that was under way ends as "unknown"
                    raise CanceledBeforeCall(fault.code, fault.why) from fault
                raise

        about = definition.get("description") or definition.get("title") or name
        title = f"used {name} of {server}"
        schema = definition["inputSchema"]
        full_name = plain_name(f"{server}_{name}")
        return Tool(full_name, about, schema, call, lambda _: title, is_atomic=True)

    def tools() -> list[Tool]:
        listed, _ = akshi.mcp.list_tools(server)
        return [tool(entry) for entry in listed if not names or entry["name"] in names]

    return ToolSource(tools)


def agent_tool(target: str, about: str) -> Tool:
    """Create a tool that sends a task to the agent `target`. Parallel calls run concurrently."""
    schema = object_schema({"message": str}, ["message"])
    asking: list[str] = []  # subtasks with an open question; the next call is sent as the reply

    def call(arguments: Json) -> Result:
        if problem := problem_in(arguments, schema, "the call"):
            raise NotCalled(problem)
        if asking:
            task_id = asking.pop(0)
            akshi.a2a.reply(task_id, arguments["message"])
        else:
            task_id = akshi.a2a.send(target, arguments["message"])

        def result() -> str | Shown:
            while (ended := akshi.a2a.wait([task_id], AGENT_TIMEOUT_MS)) is None:
                if not akshi.a2a.is_at_work(task_id):
                    akshi.a2a.cancel(task_id)
                    return "The agent did not answer in time."
            if ended.question is not None:
                asking.append(task_id)
                question = ended.all_text
                return f"The agent asks back: {question}\nYour next message to it is the reply."
            return shown(ended)

        return result

    description = f"{about or 'Ask another agent.'} It knows nothing of this conversation."
    return Tool(plain_name(f"ask_{target}"), description, schema, call, lambda _: f"asked {target}")


# This docstring is sent to the model as the tool's description.
def ask_user(question: str) -> str:
    """Ask the person who gave you the task, if you cannot go on without it. Returns the reply."""
    reply = akshi.task.ask(question)
    attachments = Attachments(reply.parts)
    Reporter(has_steps=False).tell(attachments.notice)
    return f"{attachments.text}{text_of_message(reply, reads=True)}"


def _ask_user_without_files(question: str) -> str:
    reply = akshi.task.ask(question)
    Reporter(has_steps=False).tell(unread_notice(reply.parts))
    return text_of_message(reply, reads=False)


def ask_user_tool(*, reads_attachments: bool) -> Tool:
    """Create the tool with which a model asks the task's sender a question."""
    tool = tool_of(ask_user, title=lambda _: "asked you a question")
    ask = tool.call if reads_attachments else tool_of(_ask_user_without_files).call
    # Deferred, so that the other calls begin first, and only one question is open at a time.
    return replace(tool, call=lambda arguments: UserReply(lambda: ask(arguments)))


def shown(answer: ToolAnswer | Ended) -> Shown:
    """Convert a tool or subtask result for the model, listing any unsupported content."""
    text = answer.all_text
    if isinstance(answer, ToolAnswer):
        text = f"The tool reports an error: {text}" if answer.is_error else text
        images = answer.images
        rest = [block for block in answer.content if text_in(block) is None and not image_in(block)]
        others = [str(block.get("type")) for block in rest]
    elif answer.completed:
        files = Task("", "", answer.parts).files
        images = [akshi.files.image(file) for file in files if file.get("mediaType") in IMAGE_TYPES]
        others = [file_label(file) for file in files if file.get("mediaType") not in IMAGE_TYPES]
    else:
        return Shown(f"The agent gave no answer: {answer.why}", [])
    return Shown(text + (f"\n({', '.join(others)}: not shown)" if others else ""), images)


def plain_name(name: str) -> str:
    """Return `name` in the form that all providers accept as a tool's name."""
    return re.sub(r"[^A-Za-z0-9_-]", "_", name)[:64]
