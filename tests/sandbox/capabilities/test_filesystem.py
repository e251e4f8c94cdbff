"""Guest paths are absolute, plain and canonical."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.filesystem import GuestPath, ListFiles, ReadFile
from sandbox.errors import MalformedInput
from sandbox.rules.labels import Flow, Label, LabelRules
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
