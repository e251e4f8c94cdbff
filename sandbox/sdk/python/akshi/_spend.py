"""Payments."""

import json

from akshi_values import Charge, Json
from wit_world.imports import spend as _spend

from akshi._host import runtime
from akshi._turns import _async


class spend:
    """Make payments within the agent's budget. This needs the `spend` capability.

    Amounts are integers, in millionths of the currency unit. The returned dicts are specified in
    docs/spec/agent-abi.md.
    """

    @staticmethod
    def balance() -> Json:
        """Return today's budget, including `daily_micros`, `spent_micros` and `left_micros`."""
        return dict(json.loads(runtime.call(_spend.balance)))

    @staticmethod
    def quote(charge: Charge) -> Json:
        """Check a payment without making it. The result includes `allowed` and `why`."""
        return dict(json.loads(runtime.call(_spend.quote, str(charge))))

    @staticmethod
    def charge(charge: Charge) -> Json:
        """Make a payment, and return its receipt. The `payment` key contains its ID."""
        return dict(json.loads(runtime.call(_spend.charge, str(charge))))

    balance_async = staticmethod(_async(balance))
    quote_async = staticmethod(_async(quote))
    charge_async = staticmethod(_async(charge))
