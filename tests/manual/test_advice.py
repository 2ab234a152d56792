"""The advice of the manual holds: what a page promises about its code is true under faults."""

import subprocess
import sys
from importlib import import_module

import pytest
from kit.examples import write_files, write_recipe

from penstock.testing import Broker, simulate

pytestmark = pytest.mark.slow

REMINDED = """
import penstock, reminders
from penstock.testing import invariant, setup
from reminders import remind

mails = []
reminders.send = lambda address, text: mails.append(address)

@setup
def submit():
    with penstock.connect() as client:
        remind.submit(client, "ana", 17)

@invariant
def nobody_is_forgotten():
    assert {"ana", "office"} == set(mails)
"""

PAID = """
import penstock, payouts
from payouts import pay_out
from penstock.testing import invariant, setup

paid = []
payouts.pay = lambda account, cents: paid.append(account)

@setup
def submit():
    with penstock.connect() as client:
        for account in ("ana", "bob", "ana"):
            pay_out.submit(client, account, 100, "may")

@invariant
def nobody_is_paid_twice_and_who_was_not_is_named():
    assert len(paid) == len(set(paid))
    with penstock.connect() as client:
        marks = {row.key: row.value for row in client.table("paid").scan()}
    assert {"ana", "bob"} - set(paid) <= {key.removesuffix("/may") for key, mark in marks.items() if mark == "started"}
"""


@pytest.mark.long
def test_side_effects_happen_as_often_as_the_page_says(tmp_path, monkeypatch):
    write_files("jobs/side-effects.md", tmp_path)
    write_recipe("payouts.py", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    for name, text in (("reminded.py", REMINDED), ("paid.py", PAID)):
        (tmp_path / name).write_text(text)
        simulate(tmp_path / name, seeds=20)


def test_a_step_that_was_done_is_not_repeated(tmp_path, monkeypatch):
    write_files("jobs/side-effects.md", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    reminders = import_module("reminders")
    mails = []

    def send(address: str, text: str):
        mails.append(address)
        if mails == ["ana", "office"]:
            raise OSError("the mail server is full")

    monkeypatch.setattr(reminders, "send", send)
    with Broker() as broker:
        job = reminders.remind.submit(broker.connect(), "ana", 17)
        broker.run_tasks("reminders", [reminders.remind])
        assert (job.status(), mails) == ("done", ["ana", "office", "office"])


@pytest.mark.long
def test_an_idempotency_key_fixes_the_simulated_shop(tmp_path):
    (shop,) = write_files("messaging/simulating.md", tmp_path)
    fixed = shop.read_text().replace("booked = []", "booked = {}").replace("sorted(booked)", "sorted(booked.values())")
    fixed = fixed.replace("charge(order)", "charge(order, key)").replace("booked.append(order)", "booked[key] = order")
    shop.write_text(fixed.replace("charge(message.arguments)", "charge(message.arguments, message.idempotency_key)"))
    simulate(shop, seeds=30)


def test_the_test_broker_needs_no_pytest():
    program = "import sys\nsys.modules['pytest'] = None\nfrom penstock.testing import Broker\nBroker().close()"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
