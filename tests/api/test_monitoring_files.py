"""Checks the files in deploy/monitoring against each other and against the manual. Needs no cluster."""

import re

import yaml

from harness.cluster import REPOSITORY
from harness.programs import run_program
from harness.prometheus import MONITORING, alert_rules, dashboard_queries

# A unit test of the daemon keeps the manual's lists equal to the daemon's.
MANUAL = (REPOSITORY / "docs/reference/monitoring.md").read_text()
RUNBOOKS = (REPOSITORY / "docs/runbooks.md").read_text()
# Other rules cover these conditions with more specific metrics.
KINDS_WITHOUT_RULE = {
    "no-quorum",
    "node-lost",
    "node-quarantined",
    "node-suspect",
    "path-lost",
    "reports-unknown",
    "root-ends",
    "storage-fault",
    "storage-refuses",
    "vm-backup-failed",
    "vm-backup-overdue",
    "volume-silent",
}


def test_promtool_accepts_the_configuration_and_the_rule_tests_pass() -> None:
    run_program("promtool", "check", "config", MONITORING / "prometheus.yml")
    run_program("promtool", "test", "rules", MONITORING / "alerts.test.yml")


def test_each_rule_is_tested_firing_and_not_firing() -> None:
    tests = yaml.safe_load((MONITORING / "alerts.test.yml").read_text())["tests"]
    cases = {(case["alertname"], "exp_alerts" in case) for test in tests for case in test["alert_rule_test"]}
    assert cases == {(rule["alert"], fires) for rule in alert_rules() for fires in (False, True)}


def test_each_rule_links_to_its_runbook() -> None:
    runbooks = re.findall(r"^### (.+)$", RUNBOOKS, re.MULTILINE)
    assert sorted(runbooks) == sorted(rule["alert"] for rule in alert_rules())
    for rule in alert_rules():
        assert rule["annotations"]["runbook_url"].endswith(f"/docs/runbooks.md#{rule['alert'].lower()}")


def test_queries_use_only_documented_metrics() -> None:
    documented = set()
    for name, kind in re.findall(r"^\| `(clusterd_\w+)\S* \| (\w+)", MANUAL, re.MULTILINE):
        documented |= {name + suffix for suffix in (["_bucket", "_sum", "_count"] if kind == "histogram" else [""])}
    for query in [rule["expr"] for rule in alert_rules()] + dashboard_queries():
        assert set(re.findall(r"clusterd_\w+", query)) <= documented, query


def test_the_rules_cover_every_kind_of_alert() -> None:
    with_runbook = " ".join(re.findall(r"^Kind: [^.]+", RUNBOOKS, re.MULTILINE))
    others = RUNBOOKS.split("\n## Other alerts\n")[1]
    kinds = set(re.findall(r"`([a-z-]+)`", with_runbook) + re.findall(r"^\| `([a-z-]+)`", others, re.MULTILINE))
    patterns = re.findall(r'clusterd_alerts\{kind=~"(.+?)"', " ".join(rule["expr"] for rule in alert_rules()))
    assert set("|".join(patterns).split("|")) == kinds - KINDS_WITHOUT_RULE
