"""Money, spending limits and refusals. Spending is denied wherever nothing is configured."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import FaultCode, MalformedInput
from sandbox.rules.budget import (
    BUDGET_EXCEEDED,
    DAY_MS,
    INFERENCE,
    KILL_SWITCH,
    LEDGER,
    MICRO_MAX,
    NO_BUDGET,
    PER_ACTION,
    RAIL_CHARS_MAX,
    RAIL_NOT_ALLOWED,
    RAILS_MAX,
    Account,
    Allowance,
    Cost,
    Headroom,
    Money,
    Reservation,
    ReservationState,
    SpendPolicy,
    check_rail,
    currency_warning,
    day_of,
    refusal,
    room,
)

currencies = st.sampled_from(["EUR", "USD", "USDC"])
micros = st.integers(0, MICRO_MAX) | st.sampled_from([0, 1, 10**6, MICRO_MAX])
moneys = st.builds(Money, micros, currencies)
rails = st.sampled_from([LEDGER, INFERENCE, "card", ""])
costs = st.builds(Cost, moneys, rails, st.just("shop"))
policies = st.builds(
    lambda daily, per, names, simulation: SpendPolicy(
        daily, None if per is None else Money(per, daily.currency), tuple(names), simulation
    ),
    moneys,
    st.none() | micros,
    st.lists(st.sampled_from([LEDGER, "card"]), max_size=2),
    st.booleans(),
)
amounts = st.lists(moneys, max_size=3).map(tuple)
accounts = st.builds(
    Account,
    amounts,
    amounts,
    st.none() | moneys,
    st.lists(
        st.builds(Allowance, st.just("did:key:z6"), st.none() | moneys, amounts), max_size=2
    ).map(tuple),
)

EURO = Money.parse("1.00EUR")
POLICY = SpendPolicy(Money.parse("2.00EUR"), EURO, (LEDGER,))
COST = Cost(EURO, LEDGER, "shop")


def why(
    policy: SpendPolicy | None = POLICY, account: Account | None = None, **changed: object
) -> str:
    cost = replace(COST, **changed)  # type: ignore[arg-type]
    refused = refusal(policy, account or Account(), cost, killed=False)
    return "" if refused is None else refused[1].partition(":")[0]


@given(moneys)
def test_money_parse_and_str_are_inverse(money: Money) -> None:
    assert Money.parse(str(money)) == money


@given(st.text(max_size=30) | st.from_regex(r"[-+0-9.eE_NainfEURUSD ]{1,12}"))
def test_money_parse_round_trips_or_raises_malformed(text: str) -> None:
    try:
        money = Money.parse(text)
    except MalformedInput:
        return
    assert Money.parse(str(money)) == money
    assert 0 <= money.micro <= MICRO_MAX


@pytest.mark.parametrize(
    "text",
    [
        *("", "1", "EUR", "-1EUR", "+1EUR", "1e3EUR", "NaNEUR", "infEUR", "0.0000001EUR"),
        *("1.EUR", ".5EUR", "1,00EUR", "1_000EUR", "1 EUR", " 1EUR", "1EUR\n", "1eur", "1EU"),
        *("\u0663EUR", "1.0\u20ac", "9007199254.740992EUR", "99999999999999999EUR", "0x10EUR"),
    ],
)
def test_money_parse_refuses_invalid_text(text: str) -> None:
    with pytest.raises(MalformedInput):
        Money.parse(text)


@pytest.mark.parametrize("micro", [True, 1.0, -1, MICRO_MAX + 1, "1", None])
def test_micro_units_are_whole_numbers_in_range(micro: object) -> None:
    with pytest.raises(MalformedInput):
        Money(micro, "EUR")  # type: ignore[arg-type]


def test_money_parse_accepts_largest_and_smallest_amount() -> None:
    assert Money.parse("9007199254.740991EUR").micro == MICRO_MAX
    assert Money.parse("0.000001EUR").micro == 1


def test_policy_rejects_mixed_currencies_and_invalid_rails() -> None:
    with pytest.raises(MalformedInput):
        SpendPolicy(EURO, Money.parse("1USD"))
    with pytest.raises(MalformedInput):
        SpendPolicy(EURO, rails=("Not A Rail",))
    with pytest.raises(MalformedInput):
        SpendPolicy(EURO, rails=("a",) * 17)


def test_refusal_has_the_right_reason() -> None:
    assert why() == ""
    assert refusal(POLICY, Account(), COST, killed=True) == (
        FaultCode.NOT_ALLOWED,
        f"{KILL_SWITCH}: all paid actions are halted",
    )
    assert why(policy=None) == NO_BUDGET
    assert why(rail="card") == RAIL_NOT_ALLOWED
    assert why(policy=replace(POLICY, rails=())) == RAIL_NOT_ALLOWED
    assert why(money=Money.parse("1USD")) == NO_BUDGET
    assert why(money=Money(EURO.micro + 1, "EUR")) == PER_ACTION
    assert why(account=Account(agent=(EURO,))) == ""
    assert why(account=Account(agent=(Money(EURO.micro + 1, "EUR"),))) == BUDGET_EXCEEDED
    assert why(account=Account(agent=(Money.parse("9USD"),))) == ""


def test_inference_needs_a_budget_and_no_rail() -> None:
    assert why(policy=replace(POLICY, rails=()), rail=INFERENCE) == ""
    assert why(policy=None, rail=INFERENCE) == NO_BUDGET


def test_node_wide_spending_limit_applies() -> None:
    cap = Money.parse("1.50EUR")
    assert why(account=Account(node_cap=cap)) == ""
    assert why(account=Account(node=(EURO,), node_cap=cap)) == BUDGET_EXCEEDED
    assert why(account=Account(node=(EURO,))) == ""
    assert why(account=Account(node_cap=Money.parse("9USD"))) == NO_BUDGET


def test_budget_of_the_originator_limits_the_payment() -> None:
    """A grant without a budget allows no spending, and every grant in the chain must cover it."""
    rich = Allowance("did:key:zRich", Money.parse("9EUR"))
    poor = Allowance("did:key:zPoor", Money.parse("0.99EUR"))
    assert why(account=Account(others=(rich,))) == ""
    assert why(account=Account(others=(rich, poor))) == BUDGET_EXCEEDED
    assert why(account=Account(others=(rich, replace(rich, cap=None)))) == NO_BUDGET
    assert why(account=Account(others=(replace(rich, cap=Money.parse("9USD")),))) == NO_BUDGET
    assert why(account=Account(others=(replace(rich, spent=(Money.parse("8.5EUR"),)),))) == (
        BUDGET_EXCEEDED
    )


@given(st.none() | policies, accounts, costs, st.booleans())
def test_refusal_never_allows_more_than_a_cap(
    policy: SpendPolicy | None, account: Account, cost: Cost, killed: bool
) -> None:
    refused = refusal(policy, account, cost, killed)
    if refused is not None:
        assert refused[1].partition(":")[0] in {
            *("no_budget_configured", "budget_exceeded", "per_action_limit_exceeded"),
            *("rail_not_allowed", "kill_switch"),
        }
        return
    assert not killed
    assert policy is not None
    spent = [a.micro for a in account.agent if a.currency == cost.money.currency]
    assert sum(spent) + cost.money.micro <= policy.daily.micro
    assert policy.daily.currency == cost.money.currency
    assert cost.rail == INFERENCE or cost.rail in policy.rails
    assert all(
        allowance.cap is not None and cost.money <= allowance.cap for allowance in account.others
    )


NOW = Reservation(20_000, Money(500, "EUR"))
steps = st.lists(st.sampled_from(["commit", "release", "lose"]), max_size=8)


@given(steps, st.integers(0, 1000))
def test_reservation_never_counts_less_than_may_have_been_paid(
    names: list[str], actual: int
) -> None:
    """The oracle: the final amount is what was paid, or what may have been paid."""
    one, counted = NOW, NOW.money.micro
    for name in names:
        if name == "commit":
            one, change = one.commit(Money(actual, "EUR"))
        elif name == "release":
            one, change = one.release()
        else:
            one, change = one.lose(), 0
        counted += change
    assert counted >= 0
    if not names or names[0] == "lose":
        assert counted >= NOW.money.micro
    if "commit" in names:
        assert counted >= actual
    if one.state is ReservationState.UNKNOWN:
        assert counted >= NOW.money.micro
    assert counted == (0 if one.state is ReservationState.RELEASED else one.money.micro)


def test_second_release_returns_nothing() -> None:
    released, back = NOW.release()
    assert (back, released.state) == (-500, ReservationState.RELEASED)
    assert released.release() == (released, 0)


def test_lost_reservation_stays_counted() -> None:
    lost = NOW.lose()
    assert lost.state is ReservationState.UNKNOWN
    assert lost.release() == (lost, 0)
    assert lost.commit(Money(100, "EUR")) == (lost, 0)
    more, change = lost.commit(Money(600, "EUR"))
    assert (more.state, more.money.micro, change) == (ReservationState.UNKNOWN, 600, 100)


def test_settled_reservation_cannot_be_lost() -> None:
    committed, back = NOW.commit(Money(300, "EUR"))
    assert (committed.state, back) == (ReservationState.COMMITTED, -200)
    assert committed.lose() == committed
    assert committed.release() == (committed, 0)


def test_commit_after_release_is_still_counted() -> None:
    released, _ = NOW.release()
    paid, change = released.commit(Money(500, "EUR"))
    assert (paid.state, change) == (ReservationState.COMMITTED, 500)


def test_clock_set_back_does_not_reopen_an_earlier_day() -> None:
    assert day_of(20_000 * DAY_MS, 0) == 20_000
    assert day_of(20_001 * DAY_MS - 1, 20_000) == 20_000
    assert day_of(19_000 * DAY_MS, 20_000) == 20_000


def test_unknown_state_fails_commit_and_releases_nothing() -> None:
    odd = replace(NOW, state="odd")  # type: ignore[arg-type]
    with pytest.raises(AssertionError):
        odd.commit(Money(1, "EUR"))
    assert odd.release() == (odd, 0)


def test_headroom_is_set_by_the_tightest_limit():
    def micros(amount):
        return Money(amount, "EUR")

    assert room(None, Account(), "EUR") == Headroom()
    policy = SpendPolicy(micros(100), per_action=micros(30))
    account = Account(agent=(micros(10),), node=(micros(20),), node_cap=micros(100))
    assert room(policy, account, "EUR") == Headroom(30, 80)
    guest = Allowance("did:key:z", micros(25), (micros(5),))
    assert room(policy, replace(account, others=(guest,)), "EUR") == Headroom(20, 20)


@pytest.mark.parametrize("amount", ["2.00EURO/day", "2EUROS"])
def test_currency_word_gets_a_warning_with_its_code(amount):
    assert currency_warning(amount).endswith("did you mean EUR?")


@pytest.mark.parametrize("amount", ["2.00EUR/day", "2TOKENS", "2"])
def test_other_currency_gets_no_warning(amount):
    assert currency_warning(amount) is None


def test_rails_may_reach_their_limits():
    rails = tuple(f"r{at}" for at in range(RAILS_MAX))
    assert SpendPolicy(EURO, rails=rails).rails == rails
    assert check_rail("a" * RAIL_CHARS_MAX) == "a" * RAIL_CHARS_MAX
    with pytest.raises(MalformedInput):
        check_rail("a" * (RAIL_CHARS_MAX + 1))


def test_daily_budget_alone_limits_the_room():
    assert room(SpendPolicy(EURO), Account(), "EUR") == Headroom(EURO.micro, EURO.micro)


def test_overdrawn_budget_has_nothing_left():
    account = Account(agent=(Money.parse("3.00EUR"),))
    found = refusal(policy=POLICY, account=account, cost=Cost(EURO, LEDGER, "shop"), killed=False)
    assert "and 0.00EUR is left" in str(found)


def test_certain_cost_replaces_an_unknown_outcome() -> None:
    actual = Money(1, NOW.money.currency)
    assert NOW.lose().resolve(actual) == NOW.resolve(actual) == NOW.commit(actual)


def test_certain_cost_never_lowers_a_committed_one() -> None:
    committed, _ = NOW.commit(NOW.money)
    assert committed.resolve(Money(1, "EUR")) == (committed, 0)


def test_certain_cost_of_a_released_reservation_counts_in_full() -> None:
    released, _ = NOW.release()
    assert released.resolve(Money(700, "EUR"))[1] == 700
