"""Sends notes for no input before the service begins its work. Some of them are too large for their queue."""

from contextlib import suppress
from random import Random

import penstock

from .history import History
from .plan import LARGE_NOTES_MAX, NOTE_SIZE_MAX, NOTES
from .styles import STYLES


async def send_notes(history: History, client) -> None:
    """Send the notes in the service's first life, and record the outcome of each receipt."""
    plan = history.plan
    if history.large_notes:
        return

    style = STYLES[plan.style]
    chance = Random(f"{plan.seed} large notes")
    history.large_notes = set(chance.sample(range(NOTES), chance.randint(1, LARGE_NOTES_MAX)))
    producer = await style.do(client.producer("notes", linger=plan.linger, batch_max=plan.batch_max))
    receipts = []
    for number in range(NOTES):
        body = b"%-*d" % (NOTE_SIZE_MAX + (number in history.large_notes), number)
        options = {plan.send: str(number)} if plan.send in ("id", "once") and number % 5 == 0 else {}
        receipts.append(await style.do(producer.send(body, **options)))

    for number, receipt in enumerate(receipts):
        try:
            history.note_outcomes[number] = await style.do(receipt.wait())
        except penstock.PenstockError as error:
            history.note_outcomes[number] = error
    with suppress(penstock.TooLarge):
        await style.do(producer.close())
