"""Send an assistant's prompts, and keep them within the model's context window.

Providers do not say how large a window is, so the first prompt that exceeds it is rejected. The
conversation's notes then remember a size that fits, and later prompts are shortened in advance.
"""

from collections.abc import Callable

from akshi_assistant.messages import size_of
from akshi_assistant.node import Reporter
from akshi_assistant.prompt import (
    EARLIER_IMAGES,
    EARLIER_RESULTS,
    IMAGES,
    RESULTS,
    TOOLS,
    TURNS,
    Prompt,
)
from akshi_assistant.summary import summarize, turns_to_summarize
from akshi_values import Fault, Json, Reply

# The share of a rejected prompt's size that later prompts may have. Sizes are only estimates.
_SAFE_SHARE = 0.75
_REPEATED_SHARE = 0.6  # after further rejections; above a half, so that halving one text suffices
_ROOM_BYTES_MIN = 6_000  # for earlier turns, even if that leaves less room for the reply
_SUMMARY_ATTEMPTS = 8  # each with half the size of the one before
# The node adds the codes to the fault. The phrases match a refusal that it did not classify.
_TOO_LONG = (
    *("context_length_exceeded", "request_too_large", "returned 413"),
    *("too long", "context size", "context length", "context window"),
)
# How Ollama, llama.cpp, vLLM and OpenRouter reject tools for a model that cannot call them.
_NO_TOOLS = (
    "not support tools",
    "tools param requires",
    "tool choice requires",
    "support tool use",
)
_SUMMARIZED = "summarized"
_NOTICES = {
    _SUMMARIZED: "This conversation is long, so the model now gets a summary of its older turns.",
    TURNS: "The older turns of this conversation no longer reach the model.",
    EARLIER_RESULTS: "Tool results of earlier turns no longer reach the model in full.",
    EARLIER_IMAGES: "Some images from earlier messages no longer reach the model.",
    RESULTS: "A tool result was shortened for the model.",
    IMAGES: "Some images from tools were not shown to the model.",
    TOOLS: "This model cannot call tools, so the assistant cannot use files, the web or reminders.",
}
_ONCE_PER_CONVERSATION = (_SUMMARIZED, TURNS, EARLIER_RESULTS, EARLIER_IMAGES, TOOLS)


class Window:
    """Fits one run's prompts to the model, and tells the user what that costs.

    Args:
        prompt: The prompt, which is shortened in place.
        reporter: Gets the notices.
        route: The model that the assistant asks for, or "" for the node's choice.
        ask_summary: Sends a prompt for a summary. None to drop old turns instead.
    """

    def __init__(
        self,
        prompt: Prompt,
        reporter: Reporter,
        *,
        route: str,
        ask_summary: Callable[[list[Json]], Reply] | None,
    ) -> None:
        self._prompt = prompt
        self._reporter = reporter
        self._conversation = prompt.conversation
        self._notes = prompt.conversation.notes
        self._route = route
        self._ask_summary = ask_summary if prompt.conversation.is_stored else None
        if self._notes.route != route:
            self._notes.model = ""
        self._limit_bytes: int | None = self._notes.limits.get(self._notes.model)
        self._has_new_limit = False

    def send(self, ask: Callable[[], Reply]) -> Reply:
        """Fit the prompt, and call `ask` to send it. After a rejection, shorten it and retry.

        Raises:
            Fault: The call failed, or the prompt was rejected with nothing left to remove.
        """
        reason = ""
        while True:
            self._fit()
            self._tell(reason)
            try:
                reply = ask()
            except Fault as refusal:
                if any(sign in refusal.why for sign in _NO_TOOLS) and self._prompt.drop_tools():
                    continue
                if refusal.code != "invalid":
                    raise
                if self._prompt.drop_earlier_images():
                    continue
                is_too_long = _is_too_long(refusal)
                if self._prompt.reduce_request_images(refusal.why, only_if_blamed=True):
                    continue
                if self._make_room() if is_too_long else self._simplify():
                    reason = "" if is_too_long else f"Retrying with less, because {refusal.why}."
                elif not self._prompt.reduce_request_images(refusal.why, only_if_blamed=False):
                    raise
            else:
                self._remember(reply)
                return reply

    @property
    def _target_bytes(self) -> int | None:
        """The size that summaries keep a prompt within, or None if no limit is known."""
        limits = (self._limit_bytes, self._notes.soft_limits.get(self._notes.model))
        return min((limit for limit in limits if limit is not None), default=None)

    def _fit(self) -> None:
        """Shorten the prompt as far as the limit that is already known requires."""
        prompt = self._prompt
        self._summarize()
        prompt.limit_earlier_calls()
        if self._limit_bytes is None:
            return
        if self._ask_summary is None:
            while prompt.size_bytes > self._limit_bytes and prompt.shorten_history():
                pass
        # This turn is only shortened if the prompt is as large as one that was rejected.
        if prompt.size_bytes * _SAFE_SHARE >= self._limit_bytes:
            while prompt.size_bytes > self._limit_bytes and self._shorten():
                pass

    def _make_room(self) -> bool:
        """Shrink a prompt that was too long. Return False if there is nothing left to remove."""
        prompt = self._prompt
        rejected_bytes = prompt.size_bytes
        share = _REPEATED_SHARE if self._has_new_limit else _SAFE_SHARE
        self._limit_bytes = int(rejected_bytes * share)
        self._has_new_limit = True
        prompt.drop_images(0)
        self._fit()
        return prompt.size_bytes < rejected_bytes or self._shorten()

    def _simplify(self) -> bool:
        """Remove one thing that the model may have rejected. Return False if there is none."""
        prompt = self._prompt
        # Many models do not accept images, and some servers have their own words for "too long".
        return prompt.drop_images(0) or prompt.shorten_history() or prompt.shorten_current_turn()

    def _shorten(self) -> bool:
        # With summaries, the earlier turns have already given up their share.
        prompt = self._prompt
        if self._ask_summary is not None:
            return bool(prompt.shorten_current_turn() or prompt.shorten_history())
        return bool(prompt.shorten_history() or prompt.shorten_current_turn())

    def _summarize(self) -> None:
        """Summarize old turns if they need to give way. After a failure, they are dropped."""
        prompt = self._prompt
        # A summary must not skip turns that this run has dropped.
        if self._ask_summary is None or prompt.has_dropped_history:
            return
        room_bytes = None
        target_bytes = self._target_bytes
        if target_bytes is not None and prompt.size_bytes > target_bytes:
            room_bytes = max(target_bytes - prompt.fixed_bytes, 0)
            prompt.shorten_latest_turn(room_bytes // 4)
        turns = self._conversation.turns
        kept = len(turns) - turns_to_summarize(turns, room_bytes)
        if kept == len(turns):
            return
        prompt.losses.add(_SUMMARIZED)
        self._tell()
        if problem := self._summarize_all_but(kept):
            self._reporter.tell(f"The older turns could not be summarized: {problem}.")
            self._ask_summary = None
        prompt.note_edit()
        self._conversation.save_notes()

    def _summarize_all_but(self, kept: int) -> str:
        """Summarize all turns but the latest `kept`. Return why that failed, or ""."""
        conversation = self._conversation
        ask_summary = self._ask_summary
        assert ask_summary is not None
        sent_bytes = 0

        def ask(messages: list[Json]) -> str:
            nonlocal sent_bytes
            sent_bytes = size_of(messages)
            return ask_summary(messages).text

        for _ in range(_SUMMARY_ATTEMPTS):
            try:
                summarize(conversation, len(conversation.turns) - kept, self._target_bytes, ask)
            except Fault as refusal:
                if refusal.code == "cancelled":
                    raise
                if not _is_too_long(refusal):
                    return refusal.why
                self._limit_bytes = sent_bytes // 2
                self._has_new_limit = True
            else:
                is_done = len(conversation.turns) == kept
                return "" if is_done else "the model did not finish the summary in this turn"
        return "the model's context window is too small"

    def _tell(self, reason: str = "") -> None:
        told = self._notes.told
        new = [kind for kind in _NOTICES if kind in self._prompt.losses and kind not in told]
        told += [kind for kind in new if kind in _ONCE_PER_CONVERSATION]
        self._reporter.tell(reason, *(_NOTICES[kind] for kind in new))

    def _remember(self, reply: Reply) -> None:
        """Store what the model has just accepted, for the conversation's later prompts."""
        notes = self._notes
        model = reply.model
        if reply.context_nearly_full and self._ask_summary is not None:
            # The node got this reply at the second attempt. Summaries can avoid the first one.
            soft_limit = int(self._prompt.size_bytes * _SAFE_SHARE)
            soft_limit = min(soft_limit, notes.soft_limits.get(model, soft_limit))
            notes.soft_limits[model] = max(soft_limit, self._prompt.fixed_bytes + _ROOM_BYTES_MIN)
        if self._has_new_limit and self._limit_bytes is not None:
            notes.limits[model] = max(self._limit_bytes, self._prompt.size_bytes)
        self._has_new_limit = False
        self._limit_bytes = notes.limits.get(model)
        if notes.limits or notes.soft_limits:
            notes.model = model
            notes.route = self._route
        self._conversation.save_notes()


def _is_too_long(refusal: Fault) -> bool:
    return refusal.code == "invalid" and any(sign in refusal.why for sign in _TOO_LONG)
