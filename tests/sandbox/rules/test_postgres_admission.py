"""Which tasks the node admits to a database."""

from dataclasses import replace

import pytest

from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.config.limits import with_default_limits
from identity.trust import CapRight
from sandbox.errors import Fault, FaultCode
from sandbox.postgres.address import DatabaseAddress
from sandbox.rules.labels import CLEAN, Label, LabelRules
from sandbox.rules.permissions import Permissions
from sandbox.rules.postgres_admission import refusal
from sandbox.rules.postgres_grants import PostgresGrant

GRANT = PostgresGrant("stock", DatabaseAddress.parse("postgresql://q@db.example/shop"), "password")
AGENT = replace(
    with_default_limits(spec_of("quoter", "quoter.py", {}), 2),
    postgres=(GRANT,),
    labels=LabelRules(allow=("use postgres:stock",)),
)
PERMITTED = Permissions("ann", frozenset({CapRight.parse("postgres:stock")}))
OTHER = Permissions("bob", frozenset({CapRight.parse("postgres:payroll")}))
PRIVATE = Label(private=frozenset({"files:/notes"}))


def refused(name="stock", parties=(PERMITTED,), label=CLEAN, stopped=None, is_later_grant=False):
    return refusal(AGENT, name, parties, label, stopped=stopped, is_later_grant=is_later_grant)


def test_the_owner_and_a_permitted_sender_are_admitted():
    assert refused(parties=()) is None
    assert refused() is None


@pytest.mark.parametrize(
    ("case", "words"),
    [
        ({"name": "payroll", "parties": ()}, "may no longer use postgres:payroll"),
        ({"parties": (PERMITTED, OTHER)}, "bob may not use postgres:stock"),
        ({"is_later_grant": True}, "earlier code"),
        ({"label": PRIVATE}, "'use postgres:stock to *'"),
        # A sender without the permission learns nothing about the code or the label.
        ({"parties": (OTHER,), "is_later_grant": True, "label": PRIVATE}, "bob may not"),
    ],
)
def test_each_check_refuses_by_itself(case, words):
    fault = refused(**case)
    assert fault.code is FaultCode.NOT_ALLOWED
    assert words in fault.why


def test_the_kill_switch_refuses_even_the_owner():
    assert refused(parties=(), stopped="halted") == Fault(FaultCode.CANCELLED, "halted")
