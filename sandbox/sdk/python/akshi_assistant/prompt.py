"""The messages of an assistant's next prompt, and the order in which they give way.

    system prompt │ summary │ earlier turns │ attachments, request │ this turn's calls and results

Each request starts with its time and new facts, so that the system prompt is fixed. Each attachment
stays with its own request, so that earlier turns do not change.

This module makes no host calls. `losses` names what was removed, so that the user can be told.
"""

from akshi_assistant.history import Conversation
from akshi_assistant.messages import encoded, halve_longest_result, size_of
from akshi_assistant.preambles import Preambles
from akshi_assistant.request_images import RequestImages
from akshi_assistant.summary import CALLS_BYTES_MAX, summary_messages
from akshi_attachments import Attachments
from akshi_values import Json

IMAGES_MAX = 16  # across all tool results in one prompt
IMAGE_CHARS_MAX = 8 << 20  # their total size in base64; agents have little memory
_RECENT_TURNS = 2  # these keep their tool calls longest, so that no action is repeated
# The kinds of loss.
TURNS = "turns"
EARLIER_RESULTS = "earlier results"
EARLIER_IMAGES = "earlier images"
RESULTS = "results"
IMAGES = "images"
TOOLS = "tools"


class Prompt:
    """An assistant's prompt, which grows with each tool call and can be shortened step by step.

    Attributes:
        added: The messages that follow the request.
        images: The images of the request.
        losses: The kinds of content that were removed.
        has_dropped_history: `shorten_history` has removed something.
        may_drop_tools: The prompt is still useful without its tools.
    """

    def __init__(
        self,
        instructions: str,
        tools: list[Json],
        conversation: Conversation,
        request: Json,
        attachments: Attachments,
        *,
        preambles: Preambles,
    ) -> None:
        self.tools = tools
        self.conversation = conversation
        self.added: list[Json] = []
        self.images = RequestImages()
        self.losses: set[str] = set()
        self.has_dropped_history = False
        self.may_drop_tools = False
        self._system = {"role": "system", "content": instructions}
        self._request = request
        self._attachments = attachments
        self._preambles = preambles
        self._shows_summary = True

    @property
    def messages(self) -> list[Json]:
        conversation = self.conversation
        summary = summary_messages(conversation.notes.summary if self._shows_summary else "")
        content = self._request["content"] + self.images.text
        request = self._request_with_images | {"content": content}
        turns = [*(turn.messages for turn in conversation.turns), [request, *self.added]]
        for turn, text in zip(turns, self._prefixes(), strict=True):
            turn[0] = turn[0] | {"content": text + turn[0]["content"]}
        return [self._system, *summary, *(message for turn in turns for message in turn)]

    def _prefixes(self) -> list[str]:
        """Return the text that precedes the request of each earlier turn, and of this one."""
        turns = self.conversation.turns
        files = self._attachments.texts_by_message([turn.files for turn in turns])
        pairs = zip(self._preambles.before(turns), files, strict=True)
        return [preamble + text for preamble, text in pairs]

    @property
    def size_bytes(self) -> int:
        return int(size_of(self.messages)) + len(encoded(self.tools))

    @property
    def fixed_bytes(self) -> int:
        """The size of what cannot be shortened: the system prompt, the tools and the request."""
        return int(size_of([self._system, self._request_with_images])) + len(encoded(self.tools))

    @property
    def _request_with_images(self) -> Json:
        shown = self.images.shown
        return self._request | {"images": shown} if shown else self._request

    def limit_earlier_calls(self) -> None:
        """Remove the oldest turns' tool calls that exceed CALLS_BYTES_MAX, and note any loss."""
        size = 0
        for turn in reversed(self.conversation.turns):
            size += turn.calls_bytes
            if turn.has_lost_calls or (turn.calls and size > CALLS_BYTES_MAX):
                turn.calls = []
                self.losses.add(EARLIER_RESULTS)
            if turn.has_lost_images:
                self.losses.add(EARLIER_IMAGES)
        if self.conversation.has_lost_turns:
            self.losses.add(TURNS)

    def shorten_history(self) -> bool:
        """Shrink the earlier turns by one step. Return False if there is nothing left of them.

        Images go first, and long tool results are halved next. Then tool calls are dropped, and
        then half of the turns.
        """
        if self.drop_earlier_images():
            return True
        turns = self.conversation.turns
        calls = [message for turn in turns for message in turn.calls]
        halved = [message for message in calls if halve_longest_result([message])]
        older = turns[:-_RECENT_TURNS] or turns
        with_calls = [] if halved else [turn for turn in older if turn.calls]
        for turn in with_calls:
            turn.calls = []
        if halved or with_calls:
            self.losses.add(EARLIER_RESULTS)
        elif turns:
            del turns[: (len(turns) + 1) // 2]
            self.losses.add(TURNS)
        elif self._shows_summary and self.conversation.notes.summary:
            self._shows_summary = False
            self.losses.add(TURNS)
        else:
            return False
        self.has_dropped_history = True
        self.note_edit()
        return True

    def shorten_latest_turn(self, bytes_max: int) -> None:
        """Halve the latest earlier turn's long results, if that makes it fit into `bytes_max`."""
        for turn in self.conversation.turns[-1:]:
            calls = [dict(message) for message in turn.calls]
            text_bytes = size_of(turn.messages) - size_of(calls)
            while text_bytes + size_of(calls) > bytes_max:
                if not halve_longest_result(calls):
                    return
            if calls != turn.calls:
                turn.calls = calls
                self.losses.add(EARLIER_RESULTS)
                self.note_edit()

    def shorten_current_turn(self) -> bool:
        """Halve a tool result of this turn, or else an attachment. Return False if none is long."""
        if halve_longest_result(self.added):
            self.losses.add(RESULTS)
        elif not self._attachments.shorten():  # they have a notice of their own
            return False
        self.note_edit()
        return True

    def drop_tools(self) -> bool:
        """Remove the tools if they are optional. Return whether any were removed."""
        if not (self.tools and self.may_drop_tools):
            return False
        self.tools = []
        self.losses.add(TOOLS)
        return True

    def drop_earlier_images(self) -> bool:
        """Remove the images of earlier turns. Return whether there were any."""
        turns = [turn for turn in self.conversation.turns if turn.images]
        for turn in turns:
            turn.images = []
            turn.has_lost_images = True
        if turns:
            self.losses.add(EARLIER_IMAGES)
            self.note_edit()
        return bool(turns)

    def drop_images(self, images_left: int = IMAGES_MAX) -> bool:
        """Keep only the most recent tool images. Return whether any were dropped."""
        chars_left = IMAGE_CHARS_MAX
        has_dropped = False
        for message in reversed(self.added):
            if message["role"] != "tool" or "images" not in message:
                continue
            kept = []
            images = message.pop("images")
            for image in images:
                images_left -= 1
                chars_left -= len(image["raw"])
                if images_left >= 0 and chars_left >= 0:
                    kept.append(image)
            if kept:
                message["images"] = kept
            if len(kept) < len(images):
                message["content"] += f"\n({len(images) - len(kept)} of its images: not shown)"
                has_dropped = True
        if has_dropped:
            self.losses.add(IMAGES)
            self.note_edit()
        return has_dropped

    def reduce_request_images(self, why: str, *, only_if_blamed: bool) -> bool:
        """Shrink or drop the request's images after a rejection. Return whether any changed.

        They are dropped only after the images of all other messages.
        """
        has_changed = self.images.shrink()
        if not has_changed and sum("images" in message for message in self.messages) == 1:
            has_changed = self.images.drop(why, only_if_blamed=only_if_blamed)
        if has_changed:
            self.note_edit()
        return has_changed

    def note_edit(self) -> None:
        """Remove the reasoning data that a change to an earlier part of the prompt invalidates.

        Claude binds each thinking block to everything before it. Other providers' data stays
        valid, and Gemini requires it.
        """
        for message in self.added:
            state = message.get("extra_content") or {}
            sources = [part.get("from") for part in state.get("parts", ())]
            if "thinking_blocks" in state or "anthropic" in sources:
                del message["extra_content"]
