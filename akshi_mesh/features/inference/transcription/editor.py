"""List, add and remove the transcription route: the server that turns voice notes into text."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.inference.adding import RouteEditor
from akshi_mesh.features.inference.config import TRANSCRIPTION, TranscriptionConfig
from akshi_mesh.features.inference.operations import RouteInfo, RouteTest
from akshi_mesh.features.inference.routes import is_loopback
from akshi_mesh.features.inference.transcription.probe import KEY_HEADER, find_working_table
from akshi_mesh.features.inference.trials import read_table
from akshi_mesh.process.config_change import undone_on_failure

TABLE: Final = ("router", TRANSCRIPTION)


@dataclass(frozen=True, slots=True)
class TranscriptionEditor:
    """Manages `[router.transcription]` in the file that `editor` edits."""

    editor: RouteEditor

    def listed(self) -> list[RouteInfo]:
        """Return the route as `models list` shows it, or an empty list if there is none."""
        route = self.editor.trials.section.transcription
        if route is None:
            return []
        info = RouteInfo(
            name=TRANSCRIPTION,
            provider="openai",
            model=route.model,
            base_url=str(route.base_url),
            dialect="plain",
            is_local=is_loopback(route.base_url),
            is_default=False,
            price_in=None,
            price_out=None,
            max_tokens=0,
            mends=(),
            problem="",
            price_per_minute=str(route.price_per_minute) if route.is_paid else None,
            budget=str(route.budget) if route.is_paid else None,
        )
        return [info]

    async def add(
        self, table: Mapping[str, Any], key: str | None, *, replace: bool, test: bool
    ) -> RouteTest | None:
        """Test the route that `table` configures, and then save it with its API key.

        If the server has whisper.cpp's path instead of OpenAI's, that path is saved. A server that
        drops the end of a long recording is saved too, although the returned test is not `ok`.
        Without `test`, nothing is sent and the result is None.

        Raises:
            BadRequest: the route or the key is invalid, or there already is a route.
            CommandFailed: the test failed, or the running node rejected the file.
        """
        route = read_table(TranscriptionConfig, table, key)
        # Validate the edit first, because the test may cost money.
        draft = await trio.to_thread.run_sync(ConfigEdit, self.editor.path)
        await trio.to_thread.run_sync(partial(_set_table, draft, table, replace=replace))
        result = None
        if test:
            table, result = await find_working_table(self.editor.trials, table, key)
            route = read_table(TranscriptionConfig, table, key)
        # Cancellation must not leave the route in the file without its key.
        with trio.CancelScope(shield=True):
            edit = await self.editor.save(partial(_set_table, table=table, replace=replace))
            if key is not None and route.api_key is None:
                with undone_on_failure(edit):
                    await self.editor.store_key(TRANSCRIPTION, key, route.url, *KEY_HEADER)
        await self.editor.reload()
        return result

    async def remove(self) -> str:
        """Remove the route and its API key, and return a confirmation message."""
        await self.editor.save(lambda edit: edit.remove(TABLE))
        await self.editor.reload()
        await self.editor.delete_key(TRANSCRIPTION)
        return f"{TRANSCRIPTION} was removed"


def _set_table(edit: ConfigEdit, table: Mapping[str, Any], *, replace: bool) -> ConfigEdit:
    if edit.get(TABLE) is not None and not replace:
        raise BadRequest("this node already has a transcription route", hint="add --replace")
    edit.set(TABLE, table)
    edit.check()
    return edit
