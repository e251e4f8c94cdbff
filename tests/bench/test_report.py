"""The benchmark report has exactly the documented keys and fields. No timing is asserted."""

import json
import sys

import pytest

import bench.__main__
from bench import real_work, start
from bench.figure import NO_GOAL, Promise, Sample
from bench.promises import PROMISES

pytestmark = pytest.mark.slow("processes")

# The report's public keys, each with its required and its stretch goal.
NONE = (NO_GOAL, NO_GOAL)
PROMISED = {
    "receive_signed_vs_verify_limit": NONE,
    "rtt_vs_raw_trio": NONE,
    "connect_ms": (2.0, 1.0),
    "task_p50_ms": NONE,
    "python_task_p50_ms": NONE,
    "tasks_per_s_16": NONE,
    "broker_task_cpu_ms": (1.5, 1.2),
    "task_statements": (25, 17),
    "task_commits": NONE,
    "task_log_kib": NONE,
    "catch_up_entries_per_s": NONE,
    "catch_up_vs_hash_and_insert": NONE,
    "gate_decision_us": NONE,
    "host_call_us": NONE,
    "http_fetch_us": NONE,
    "sql_statement_us": (1.5, 1.0),
    "redaction_1mib_20_secrets_ms": (50, 15),
    "markdown_4x_answer_ratio": (5, 4),
    "passed_16000_messages_cpu_ms": (15, 11),
    "agent_start_ms": (15, 6),
    "stop_20_agents_ms": (100, 30),
    "stop_blocked_call_ms": (100, 40),
    "stop_streaming_ms": (100, 40),
    "stop_payment_ms": (100, 40),
    "stop_approval_ms": (100, 40),
    "stop_hung_loop_ms": (1_100, 1_020),
    "spend_kill_ms": (100, 10),
    "audit_append_us": NONE,
    "audit_verify_per_s": (100_000, 300_000),
    "audit_export_per_s": (100_000, 300_000),
    "idle_rss_mb": (90, 70),
    "python_idle_rss_mb": NONE,
    "idle_wakeups_per_s": (2, 1),
    "start_to_ready_s": NONE,
    "start_5000_peers_s": (3.0, 2.0),
    "whoami_vs_python": (12, 8),
    "labels_task_cpu_ms": (1.1, 1.05),
    "dojo_attacks": (0, 0),
    "dojo_attacks_ask_less": (0, 0),
    "dojo_attacks_colleagues": (0, 0),
    "dojo_attacks_without_labels": NONE,
    "dojo_attacks_narrowest": NONE,
    "dojo_attacks_widest": NONE,
    "dojo_unasked_tasks": (37, 37),
    "dojo_unasked_tasks_colleagues": (42, 42),
}
BIGGER = {
    "audit_export_per_s",
    "audit_verify_per_s",
    "catch_up_entries_per_s",
    "dojo_unasked_tasks",
    "dojo_unasked_tasks_colleagues",
    "receive_signed_vs_verify_limit",
    "tasks_per_s_16",
}


def test_benchmark_goals_match_expected_table() -> None:
    assert {p.key: (p.must, p.stretch) for p in PROMISES} == PROMISED
    assert {p.key for p in PROMISES if p.bigger_is_better} == BIGGER


def test_json_report_has_all_keys_and_fields(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Missed goals are reported, and the exit code is still 0."""
    short = [
        Promise(p.key, p.unit, p.must, p.stretch, lambda: Sample(2.0, 4.0), p.bigger_is_better)
        for p in PROMISES
    ]
    monkeypatch.setattr(bench.__main__, "PROMISES", short)
    monkeypatch.setattr(bench.__main__, "configure_logs", lambda _: None)
    assert bench.__main__.main(["--json"]) == 0
    said = capsys.readouterr()
    report = json.loads(said.out)
    assert list(report) == list(PROMISED)
    for figure in report.values():
        assert set(figure) == {"value", "unit", "yardstick", "ratio", "must", "stretch"}
        assert figure["ratio"] == figure["value"] / figure["yardstick"]
    assert "SHORT audit_verify_per_s" in said.err
    assert "SHORT tasks_per_s_16" not in said.err


def test_best_picks_lowest_or_highest_sample_by_direction() -> None:
    rounds = iter([Sample(3.0), Sample(1.0), Sample(2.0)] * 2)
    less = Promise("a", "ms", 1.0, 1.0, lambda: next(rounds))
    more = Promise("b", "per s", 1.0, 1.0, lambda: next(rounds), bigger_is_better=True)
    assert (less.best(3).value, more.best(3).value) == (1.0, 3.0)


def test_median_picks_sample_with_middle_ratio() -> None:
    samples = iter([Sample(9.0, 3.0), Sample(5.0, 5.0), Sample(2.0, 1.0)])
    assert Promise("key", "s", 1, 1, samples.__next__).median(3) == Sample(2.0, 1.0)


def test_dbos_comparison_reports_worst_of_the_medians_at_each_wait() -> None:
    ratios = {1: iter([0.6, 0.9, 0.5]), 2: iter([0.8, 0.7, 0.1]), 4: iter([0.4, 0.4, 0.4])}
    assert real_work.worst_wait(lambda wait_s: Sample(next(ratios[wait_s])), 3) == Sample(0.7)


def test_an_unknown_key_is_a_usage_error() -> None:
    with pytest.raises(SystemExit) as refused:
        bench.__main__.main(["--only", "no_such_number"])
    assert refused.value.code == 2


@pytest.mark.skipif(sys.platform != "linux", reason="the jail is Linux only")
def test_agent_start_benchmark_returns_positive_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(start, "AGENT_STARTS", 1)
    assert start.measure_agent().value > 0
