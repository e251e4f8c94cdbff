"""Frame parsing: any bytes yield frames or `ProtocolBroken`, in bounded memory."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import Fault, FaultCode, ProtocolBroken
from sandbox.hostcall import (
    FRAME_BYTES_MAX,
    FROM_COMPILER,
    FROM_NODE,
    FROM_WORKER,
    FUNCTIONS,
    IMAGES_BYTES_MAX,
    LONG_FRAME_BYTES_MAX,
    RESULT_BYTES_MAX,
    STARTABLE,
    TEXT_BYTES_MAX,
    Answer,
    AttemptLimits,
    Call,
    Chunk,
    Faulted,
    FaultKind,
    Frame,
    FrameKind,
    GuestReturned,
    Parser,
    Ready,
    Run,
    StepNote,
    decode,
    encode,
)

ANY_KIND = frozenset(FrameKind)
u16, u32 = st.integers(0, 2**16 - 1), st.integers(0, 2**32 - 1)
u64 = st.integers(0, 2**64 - 1)
texts = st.text(max_size=40)
limits = st.builds(AttemptLimits, u64, u32, u16, u16, u16, u32)

ARGUMENTS = {"u": u32, "s": texts, "j": st.binary(max_size=40)}


@st.composite
def calls(draw: st.DrawFn) -> Call:
    function = draw(st.sampled_from(list(FUNCTIONS)))
    arguments = tuple(draw(ARGUMENTS[kind]) for kind in FUNCTIONS[function])
    is_started = function in STARTABLE and draw(st.booleans())
    return Call(draw(u32), function, arguments, is_started=is_started, not_after_ms=draw(u64))


frames: st.SearchStrategy[Frame] = st.one_of(
    st.builds(Ready, st.booleans(), texts),
    st.builds(Run, limits, texts),
    calls(),
    st.builds(StepNote, u16, st.just("raised"), st.from_regex(r"\w{1,64}", fullmatch=True)),
    st.builds(Answer, u32, texts | st.builds(Fault, st.sampled_from(FaultCode), texts)),
    st.builds(GuestReturned, st.booleans(), texts, u64),
    st.builds(Faulted, st.sampled_from(FaultKind), texts),
    st.builds(Chunk, st.binary(max_size=40)),
)


def cut(data: bytes, sizes: list[int]) -> list[bytes]:
    parts = []
    for size in sizes:
        parts.append(data[:size])
        data = data[size:]
    return [*parts, data]


@given(st.lists(frames, max_size=5), st.lists(st.integers(0, 20), max_size=12))
def test_frames_are_read_from_a_stream_split_anywhere(sent: list[Frame], sizes: list[int]) -> None:
    parser = Parser(ANY_KIND)
    received = []
    for part in cut(b"".join(map(encode, sent)), sizes):
        parser.feed(part)
        received += iter(parser.next, None)
    assert received == sent


@given(st.binary(max_size=200))
def test_frame_decode_round_trips_or_raises_protocol_broken(payload: bytes) -> None:
    try:
        frame = decode(payload)
    except ProtocolBroken:
        return
    assert encode(frame)[4:] == payload


@given(st.binary(max_size=400), st.sampled_from([FROM_NODE, FROM_WORKER, FROM_COMPILER]))
def test_parser_yields_only_accepted_frames_for_arbitrary_bytes(
    data: bytes, accepted: frozenset[FrameKind]
) -> None:
    parser = Parser(accepted)
    parser.feed(data)
    try:
        for frame in iter(parser.next, None):
            assert encode(frame)[4] in accepted
    except ProtocolBroken:
        pass


@given(frames, st.data())
def test_one_changed_byte_never_gives_the_same_frame(frame: Frame, data: st.DataObject) -> None:
    payload = bytearray(encode(frame)[4:])
    at = data.draw(st.integers(0, len(payload) - 1))
    payload[at] ^= data.draw(st.integers(1, 255))
    with contextlib.suppress(ProtocolBroken):
        assert decode(bytes(payload)) != frame


@pytest.mark.parametrize("length", [0, LONG_FRAME_BYTES_MAX + 1, 2**32 - 1])
def test_impossible_frame_length_is_rejected_immediately(length: int) -> None:
    parser = Parser(ANY_KIND)
    parser.feed(length.to_bytes(4, "little"))
    with pytest.raises(ProtocolBroken, match=f"length {length}"):
        parser.next()


def test_frame_from_the_wrong_side_is_rejected_at_its_first_byte() -> None:
    """A worker that sends an ANSWER frame cannot make the node buffer a megabyte first."""
    parser = Parser(FROM_WORKER)
    parser.feed((1 << 20).to_bytes(4, "little") + bytes([FrameKind.ANSWER]))
    with pytest.raises(ProtocolBroken, match="from this side"):
        parser.next()


def test_largest_frames_fit_and_larger_ones_are_rejected() -> None:
    for frame in (
        Run(AttemptLimits(1), "x" * TEXT_BYTES_MAX),
        Call(0, "mcp.call-tool", ("a", "b", b"x" * (TEXT_BYTES_MAX - 2))),
        Call(0, "inference.prompt", (b"x" * (TEXT_BYTES_MAX + IMAGES_BYTES_MAX),)),
        Answer(0, "x" * RESULT_BYTES_MAX),
        GuestReturned(True, "x" * TEXT_BYTES_MAX, 0),
        Chunk(bytes(TEXT_BYTES_MAX)),
    ):
        parser = Parser(ANY_KIND)
        parser.feed(encode(frame))
        assert parser.next() == frame
    with pytest.raises(ProtocolBroken, match="exceeds its size limit"):
        decode(bytes([FrameKind.ANSWER]) + bytes(5) + b"x" * (RESULT_BYTES_MAX + 1))


@pytest.mark.parametrize(
    "short", [Call(0, "journal.append", ("a", "b")), GuestReturned(True, "x", 0), Chunk(b"x")]
)
def test_only_a_prompt_makes_the_node_buffer_more_than_a_megabyte(short: Frame) -> None:
    parser = Parser(ANY_KIND)
    parser.feed((FRAME_BYTES_MAX + 1).to_bytes(4, "little") + encode(short)[4:])
    with pytest.raises(ProtocolBroken, match="length"):
        parser.next()


def test_long_fault_reason_is_truncated_at_a_character_boundary() -> None:
    frame = decode(encode(Faulted(FaultKind.WORKER, "ü" * 5_000))[4:])
    assert frame == Faulted(FaultKind.WORKER, "ü" * 1_000)


@pytest.mark.parametrize("body", [b"1 began send me money", b"01 began pay", b"1 undid pay", b""])
def test_step_note_holds_only_a_name(body: bytes) -> None:
    with pytest.raises(ProtocolBroken):
        decode(bytes([FrameKind.STEP]) + body)
