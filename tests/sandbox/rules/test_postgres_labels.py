"""Which labels may reach a database."""

import pytest

from sandbox.errors import MalformedInput
from sandbox.rules.labels import CLEAN, OTHERS, Label, LabelRules
from sandbox.rules.postgres_labels import label_of, use_rule, why_barred

USE = "use postgres:stock"
TO_ANY = "use postgres:stock to *"
OWN = Label.unknown("postgres:stock")
PARTNER = Label.from_outside("peer:partner")
PAYROLL = Label(private=frozenset({"https://payroll.example"}))


def test_rules_are_written_as_the_configuration_reads_them():
    written = (use_rule("stock"), use_rule("stock", to_any=True))
    assert LabelRules(allow=written).allow == (USE, TO_ANY)


@pytest.mark.parametrize(
    "line",
    ["use postgres", "use postgres:", "use postgres:*", f"{USE} to x", f"{USE} to", "use mcp:a"],
)
def test_a_malformed_rule_is_refused_with_the_right_form(line):
    with pytest.raises(MalformedInput, match=r"use postgres:NAME \[to \*\]"):
        LabelRules(allow=(line,))


def test_a_database_is_outside_and_private_unless_the_owner_vouches_for_it():
    assert label_of("stock", LabelRules()) == OWN
    assert label_of("stock", LabelRules(trusted=("postgres:stock",))).outside == frozenset()
    assert label_of("stock", LabelRules(public=("postgres:stock",))).private == frozenset()


@pytest.mark.parametrize(
    ("allow", "label", "needed"),
    [
        ((), CLEAN, USE),  # the first rows would be outside data
        (("use postgres:other to *",), CLEAN, USE),
        ((USE,), CLEAN, ""),
        ((USE,), OWN | PARTNER, ""),
        ((), PAYROLL, TO_ANY),
        ((USE,), OWN | PAYROLL, TO_ANY),
        ((USE,), Label.unknown("postgres:other"), TO_ANY),
        ((USE,), Label(private=frozenset({OTHERS})), TO_ANY),
        ((TO_ANY,), OWN | PARTNER | PAYROLL, ""),
    ],
)
def test_a_refusal_names_the_rule_that_the_label_needs(allow, label, needed):
    why = why_barred(LabelRules(allow=allow), "stock", label)
    assert (f"add {needed!r} to" in why) if needed else not why


def test_a_refusal_names_only_the_sources_that_bar_the_database():
    why = why_barred(LabelRules(allow=(USE,)), "stock", OWN | PARTNER | PAYROLL)
    assert "private data from https://payroll.example," in why
    assert "partner" not in why


def test_a_trusted_database_needs_no_rule_until_other_data_is_read():
    rules = LabelRules(trusted=("postgres:stock",))
    assert not why_barred(rules, "stock", Label(private=OWN.private))
    assert why_barred(rules, "stock", PARTNER)


def test_an_agent_without_labels_is_never_barred():
    assert not why_barred(None, "stock", PAYROLL)
