"""The checklist for production has a procedure for each critical alert, and the alerts advise commands that exist."""

import re

import click
import pytest
import yaml
from kit.examples import DOCS

from penstock.cli.main import cli
from penstock.cli.metrics.metrics import ALERTS

RULES = {rule["alert"]: rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]}
PAGE = (DOCS / "operating/production.md").read_text()


def test_the_page_names_the_critical_alerts_and_no_others():
    critical = {alert for alert, rule in RULES.items() if rule["labels"]["severity"] == "critical"}
    assert set(re.findall(r"\bPenstock[A-Z]\w*", PAGE)) == critical


@pytest.mark.parametrize("alert", RULES)
def test_the_commands_in_the_description_of_an_alert_exist(alert):
    """tests/test_docs.py checks the commands on the page. A description has no backticks to mark a command's end."""
    for advice in re.split(r"\bpenstock ", RULES[alert]["annotations"]["description"])[1:]:
        words = re.findall(r"[\w-]+", advice)
        command = cli
        while isinstance(command, click.Group):
            command = command.commands[words.pop(0)]
        options = {name for parameter in command.params for name in parameter.opts} | {"--help"}
        assert {word for word in words if word.startswith("--")} <= options
