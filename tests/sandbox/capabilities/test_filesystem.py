"""Guest paths are absolute, plain and canonical."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity.trust import Capability
from sandbox.capabilities.filesystem import (
    PATH_BYTES_MAX,
    GuestPath,
    ListFiles,
    ReadFile,
    covers,
    list_mounts,
)
from sandbox.errors import MalformedInput
from sandbox.rules.labels import Flow, Label, LabelRules
from sandbox.rules.permissions import Use
from tests.sandbox.fakes import spec


@given(st.text() | st.text("/.a\0", max_size=12).map(lambda text: f"/{text}"))
def test_guest_path_parse_round_trips_or_raises_malformed(text: str) -> None:
    try:
        path = GuestPath.parse(text)
    except MalformedInput:
        return
    assert str(path) == (text or "/")
    assert not {"", ".", ".."} & set(path.parts)
    assert "\0" not in str(path)


def test_guest_path_splits_into_mount_and_relative_path() -> None:
    path = GuestPath.parse("/shelf/a/b")
    assert (path.mount, path.below) == ("shelf", "a/b")
    assert GuestPath.parse("/shelf").below == "."
    assert GuestPath.parse("/").mount is GuestPath.parse("").mount is None


@pytest.mark.parametrize("parts", [("a/b",), ("a\0",), ("\udcff",), ("a" * 256,), ("a",) * 65])
def test_guest_path_refuses_invalid_parts(parts: tuple[str, ...]) -> None:
    with pytest.raises(MalformedInput):
        GuestPath(parts)


def test_guest_path_has_a_maximum_length() -> None:
    assert GuestPath.parse("/" + "/".join(["a" * 250] * 16)).parts
    with pytest.raises(MalformedInput, match="4096 bytes"):
        GuestPath.parse("/" + "/".join(["a" * 255] * 16) + "/ä")


WRITER = spec(
    filesystem_allowed=("/srv/work", "/srv/notes", "/srv/tax"),
    filesystem_writable=("/srv/work", "/srv/notes"),
    labels=LabelRules(),
)
NAMES = Label.of_folder("/srv/notes", "/srv/notes")


def flow_of(function, *arguments):
    return function.read(*arguments).flow(WRITER, None)


def test_reading_in_a_writable_folder_records_which_file_was_read():
    read = Label.of_folder("/srv/notes", "/srv/notes/a.md")
    assert flow_of(ReadFile, "/notes/a.md") == Flow(read, on_failure=NAMES)


def test_listing_a_writable_folder_reads_only_its_names():
    assert flow_of(ListFiles, "/notes/sub", "", 10).source == NAMES


def test_reading_in_a_read_only_folder_labels_the_whole_folder():
    assert flow_of(ReadFile, "/tax/a.md") == Flow(Label.unknown("files:/tax"))


@pytest.mark.parametrize("code", [0xD800, 0xDFFF])
def test_guest_path_refuses_the_first_and_last_surrogate(code):
    with pytest.raises(MalformedInput, match="Unicode"):
        GuestPath.parse(f"/a/{chr(code)}")


@pytest.mark.parametrize(
    ("path", "listed"), [("/my notes/a", "/my%20notes"), ("/", ""), ("/a" * PATH_BYTES_MAX, "")]
)
def test_listing_shows_only_the_encoded_mount_name(path, listed):
    assert ReadFile.listed_in(path) == listed


def test_root_cannot_be_read_as_a_file():
    refusal = ReadFile.read("/").decide(spec(filesystem_allowed=("/srv/notes",)), None)
    assert "it is not a file" in refusal.reason


@pytest.mark.parametrize(
    ("after", "names", "cursor"), [("", ["a", "b"], "b"), ("a", ["b", "c"], None)]
)
def test_mounts_are_listed_in_pages(after, names, cursor):
    page = json.loads(list_mounts(["c", "a", "b"], after=after, limit=2))
    assert ([file["name"] for file in page["files"]], page["next"]) == (names, cursor)


async def test_root_lists_only_the_mounts_that_the_sender_may_read():
    agent = spec(filesystem_allowed=("/srv/diary", "/srv/menu"))
    context = SimpleNamespace(agent=agent, may_use=lambda use: use.target == "menu")
    page = json.loads(await ListFiles.read("/", "", 9).perform(context, ""))
    assert [file["name"] for file in page["files"]] == ["menu"]


async def test_secret_that_is_masked_in_a_file_is_reported():
    context = MagicMock(in_thread=AsyncMock())
    await ReadFile.read("/notes/a").perform(context, "/srv/notes")
    context.ports.secrets.redactor().mask().report.assert_called_once()


def test_summary_of_permissions_marks_writable_folders():
    agent = SimpleNamespace(filesystem_allowed=("/a", "/b"), filesystem_writable=("/b",))
    assert covers(agent) == ("/a", "/b (writable)")


def test_longest_path_is_still_parsed_for_its_mount_name():
    path = ("/notes" + ("/" + "a" * 200) * PATH_BYTES_MAX)[:PATH_BYTES_MAX]
    assert ReadFile.listed_in(path) == "/notes"


def test_listing_the_root_needs_permission_for_any_folder():
    assert ListFiles.read("/", "", 9).use("", None) == Use(Capability.FILESYSTEM, is_any=True)
