"""The defaults that differ between releases.

Code should read a field of `ReleaseDefaults` rather than compare release numbers. To change a
default, add a field with the new value, and set the old value for the earlier releases.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Literal

# The values of the `defaults` setting. "0.1+0.3" is the subset of 0.1's defaults that 0.3
# preserved.
Defaults = Literal["0.1", "0.2", "0.3", "0.1+0.3"]
NEW_DEFAULTS: Final = "0.3"
# Field metadata for a setting that only enters the policy hash when it is set, so that pending
# approval requests survive the upgrade that adds it.
HASHED_IF_SET: Final = {"hashed_if_set": True}


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseDefaults:
    """One release's defaults. docs/reference/compatibility.md describes each in full.

    Attributes:
        release: The release that had these defaults.
        summary: The differences that an owner would notice, or empty for the current defaults.
        overlaps: Tasks, threads and tools run concurrently; an Assistant streams and reads history.
        shows_docstring: An agent's docstring is its public description.
        allows_wasm_features: A component gets every WebAssembly feature that it needs.
        text_has_all: The `text` of a tool or agent result includes its data and links.
        reads_attachments: An Assistant passes attached files to its model.
        renews_limits: The default fuel and time limits reset on progress.
        needs_all: An agent is not ready if anything that it may use is missing.
        limits_concurrency: A route limits concurrent prompts to suit its provider.
        cuts_prompts: Ollama may truncate a long prompt.
        cuts_embeddings: Ollama may truncate long embedding input.
        keeps_temperature: A prompt's temperature is passed on to Claude.
        holds_status: A streamed model response does not start until its first chunk arrives.
        brief_notices: Notifications omit the summary sentence, link and node name.
        long_entries: `place`, `record` and `files` are dataclass fields of a journal entry. An
            agent's `entry_fields` sets this, and its `defaults` does not.
    """

    release: str = NEW_DEFAULTS
    summary: str = ""
    overlaps: bool = True
    shows_docstring: bool = True
    allows_wasm_features: bool = False
    text_has_all: bool = False
    reads_attachments: bool = True
    renews_limits: bool = True
    needs_all: bool = True
    limits_concurrency: bool = True
    cuts_prompts: bool = False
    cuts_embeddings: bool = False
    keeps_temperature: bool = False
    holds_status: bool = False
    brief_notices: bool = False
    long_entries: bool = True


def _as_before_0_2(later: ReleaseDefaults) -> ReleaseDefaults:
    return replace(
        later,
        release="0.1",
        summary="tasks and tools do not overlap, an Assistant does not stream",
        overlaps=False,
        shows_docstring=False,
        allows_wasm_features=True,
        text_has_all=False,
        limits_concurrency=False,
        cuts_prompts=True,
        keeps_temperature=True,
    )


TODAY: Final = ReleaseDefaults()
_OF_0_2: Final = ReleaseDefaults(
    release="0.2",
    summary="limits are for a whole task, an Assistant reads no attachments",
    text_has_all=True,
    reads_attachments=False,
    renews_limits=False,
    needs_all=False,
    cuts_embeddings=True,
    holds_status=True,
    brief_notices=True,
)
BY_RELEASE: Final[Mapping[str, ReleaseDefaults]] = {
    "0.1": _as_before_0_2(_OF_0_2),
    "0.2": _OF_0_2,
    "0.3": TODAY,
    "0.1+0.3": _as_before_0_2(TODAY),
}


def defaults_of(release: Defaults | None) -> ReleaseDefaults:
    """Return the defaults selected by a value of the `defaults` setting.

    >>> defaults_of("0.2").text_has_all, defaults_of(None).text_has_all
    (True, False)
    """
    return BY_RELEASE[release or NEW_DEFAULTS]
