"""Seeded ranges over values of mixed classes, as steps of `tests/record_cases.py`.

Plain Python gives the expected results, and the counts of records that could not be compared.
"""

import json
import random
import re

from tests.akshi_mesh.features.records.query_oracle import RANGES, Oracle
from tests.record_cases import INVALID, count, find, total, update

_SCALARS = [True, 7, 2.5, "10115", "9.50", "20-7", "A100", "M", "Æble", "Œuf", "Zoë", "Йод", "Иван"]
_SCALARS += ["2027-03-31", "2027-04-01", "2027-03-31 09:00:00+00", "2027-03-31 23:59:59 UTC"]
_SCALARS += ["2027-04-01T00:30+02:00[Europe/Paris]", "2027-03"]


def _generate():
    draw = random.Random(1)
    values = [None, [1], *_SCALARS]
    firsts = draw.sample(values, len(values))
    records = [
        {"id": f"r{number:02}", "value": {"a": first, "b": draw.choice(values), "n": number}}
        for number, first in enumerate(firsts)
    ]
    steps = [update(record["id"], record["value"]) for record in records]
    results = []
    omitted = set()
    for operand in _SCALARS:
        conditions = [["a", draw.choice(list(RANGES)), operand]]
        conditions += draw.choice([[], [["n", ">", draw.randrange(9)]], [["b", "<", "Z"]]])
        oracle = Oracle(records, conditions)
        step, result = draw.choice(
            [
                (find(*conditions, order_by="a"), [found["id"] for found in oracle.sorted("a")]),
                (count(*conditions), len(oracle.matches)),
                (total("n", *conditions), int(oracle.sum("n")[0])),
            ]
        )
        steps.append(step)
        results.append(INVALID if oracle.is_refused() else result)
        if not oracle.is_refused():
            omitted |= oracle.uncompared().items()
    return steps, results, omitted


STEPS, _RESULTS, _OMITTED = _generate()


def check(results, notes):
    """Compare the `results` of all `STEPS`, and the text of their `notes`, with plain Python."""
    assert json.dumps(results[-len(_RESULTS) :]) == json.dumps(_RESULTS)
    found = re.findall(r"omits (\d+) records? whose '(\w)' could not be compared", notes)
    assert {(field, int(number)) for number, field in found} == _OMITTED
    assert len(_OMITTED) > 5
