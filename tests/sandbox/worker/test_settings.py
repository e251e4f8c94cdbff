"""The engine rejects, by name, the wasm features that no supported toolchain needs."""

import pytest
from wasmtime import Config, wat2wasm

from sandbox.runtimes.wasm.code_cache import engine_id
from sandbox.worker import settings
from sandbox.worker.contract import ContractBroken
from sandbox.worker.guest import WasmEngine
from tests.sandbox.worker import components

USES = {
    "(type (struct))": "garbage collection",
    "(type (sub (func)))": "garbage collection",
    "(rec (type (func)) (type (func)))": "garbage collection",
    "(func (drop (ref.i31 (i32.const 1))))": "garbage collection",
    "(table 1 externref)": "externref",
    "(tag)": "exception handling",
    "(func (try_table))": "exception handling",
    "(func try catch_all end)": "exception handling",
    "(func (param exnref))": "exception handling",
    "(type $t (func)) (func (param (ref $t)))": "typed function references",
    "(func (drop (ref.as_non_null (ref.null func))))": "typed function references",
}


@pytest.fixture(scope="module")
def engine():
    return WasmEngine()


@pytest.mark.parametrize("wat", USES)
def test_a_component_with_a_feature_that_is_off_is_refused(engine, wat):
    with pytest.raises(
        ContractBroken, match=f"^the component uses .*{USES[wat]}.*build it without$"
    ):
        engine.compile(components.component(components.SILENT, extra=wat))


def test_wasi_program_with_disabled_feature_gets_the_same_error(engine):
    program = wat2wasm('(module (tag) (memory (export "memory") 1) (func (export "_start")))')
    with pytest.raises(
        ContractBroken, match=r"^the component uses WebAssembly's exception handling"
    ):
        engine.compile(bytes(program))


def test_unrelated_validation_error_is_not_blamed_on_a_feature(engine):
    twice = '(func (export "gc")) (func (export "gc"))'
    with pytest.raises(ContractBroken, match="duplicate export"):
        engine.compile(components.component(components.SILENT, extra=twice))


def test_what_compilers_emit_by_default_is_accepted(engine):
    usual = """(table 1 funcref) (func (result i32 i32)
        (drop (ref.null func)) (drop (v128.const i64x2 0 0))
        (memory.fill (i32.const 0) (i32.const 0) (i32.const 0))
        (i32.extend8_s (i32.const 0)) (i32.trunc_sat_f32_s (f32.const 0)))"""
    assert engine.compile(components.component(components.SILENT, extra=usual))


def test_wasmtime_knows_each_setting():
    """A `Config` accepts any attribute, so a renamed setting would silently do nothing."""
    for name, _ in settings.ENGINE:
        assert isinstance(getattr(Config, name), property)


def test_engine_id_changes_with_engine_settings(monkeypatch):
    before = engine_id()
    monkeypatch.setattr(settings, "ENGINE", settings.ENGINE[:-1])
    assert engine_id() != before


@pytest.mark.parametrize(
    ("wat", "feature", "other"),
    [
        ("(type (struct))", "gc", "exceptions"),
        ("(func (try_table))", "exceptions", "gc"),
        ("(type $t (func)) (func (param (ref $t)))", "function-references", "exceptions"),
    ],
)
def test_an_allowed_feature_compiles_and_allows_no_other(wat, feature, other):
    wasm = components.component(components.SILENT, extra=wat)
    assert WasmEngine(features=frozenset({feature})).compile(wasm)
    with pytest.raises(ContractBroken) as refused:
        WasmEngine(features=frozenset({other})).compile(wasm)
    assert settings.feature_named_in(str(refused.value)) == {feature}
