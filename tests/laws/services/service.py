"""The service that a plan describes. It uses only the public API, and records each send."""

import random
import time
from contextlib import nullcontext, suppress

import penstock

from .history import History, Send
from .notes import send_notes
from .plan import CONCURRENT, DELAY_S, PUT_OFF, SINGLE_SENDS
from .styles import STYLES, WORKERS

BODY_SIZE, MAX_MESSAGE = 80, 500


async def serve(history: History) -> None:
    """Run the service once, until it ends or raises."""
    plan, style = history.plan, STYLES[history.plan.style]
    group = "service" if plan.source == "topic" else ""
    if plan.notes == "own_client":
        async with style.connect() as client:
            await send_notes(history, client)
    async with (
        style.connect() as client,
        style.connect() if "second_client" in plan.sender else nullcontext(client) as sending_client,
        style.using(client.consumer("in", group=group, prefetch=plan.prefetch, lease=plan.lease)) as consumer,
        style.using(sending_client.producer("out", linger=plan.linger, batch_max=plan.batch_max)) as first,
        style.using(sending_client.producer("out2", linger=plan.linger, batch_max=plan.batch_max)) as second,
        style.helper() if "helper" in plan.sender else nullcontext(lambda coroutine: coroutine) as delegate,
    ):
        if plan.notes == "service_client":
            await send_notes(history, client)
        producers = dict(zip(plan.output_queues, (first, second), strict=False))
        service = Service(history, client, consumer, producers, sending_client, delegate)
        if plan.event == "stop" and not history.restarts:
            style.call_later(plan.moment / 200, service.stop)
        if plan.receive in ("workers", "run_workers"):
            await style.together(lambda _: service.work(), range(WORKERS))
        else:
            await service.work()


class Service:
    def __init__(self, history, client, consumer, producers, sending_client, delegate):
        self.history, self.plan, self.style = history, history.plan, STYLES[history.plan.style]
        self.client, self.consumer, self.producers = client, consumer, producers
        self.sending_client = sending_client
        self.delegate = delegate  # Runs a coroutine in the thread or task that sends.
        self.do = self.style.do
        self.uses_run = self.plan.receive in ("run", "run_workers")
        self.chain = object()
        self.is_stopped = False

    def stop(self):
        self.is_stopped = True
        self.consumer.stop()

    async def work(self):
        try:
            await (self.do(self.consumer.run(self.style.callback(self.handle_one))) if self.uses_run else self.loop())
        except Exception:
            self.stop()
            raise

    async def loop(self):
        limit = 6 if self.plan.receive in ("many", "gather") else 1
        timeout = 5 if self.plan.receive == "until_empty" else None
        while not self.is_stopped and (messages := await self.do(self.consumer.receive_many(limit, timeout))):
            if self.plan.receive == "gather":
                await self.style.together(self.handle_one, messages)
            else:
                await self.handle(messages)

    async def handle_one(self, message):
        try:
            await self.handle([message])
        except penstock.QueueFull, penstock.NotFound:
            self.chain = object()  # The program was told that its send failed, so later sends may overtake that one.
            raise

    async def handle(self, messages):
        plan, later = self.plan, []
        for message in messages:
            number = message.json() if plan.send == "json" else int(message.body)
            self.history.runs[number] += 1
            if plan.put_off and self.uses_run and number in PUT_OFF:
                self.put_off(number)
            if not await self.check(message, number) or not await self.insist(message, number):
                continue
            if plan.settle == "ack_many":
                later.append(message)
            elif plan.settle == "complete" and plan.source == "queue":
                await self.do(message.complete(1))
            elif plan.settle == "ack_wait":
                receipt = await self.do(message.ack())
                await self.do(receipt.wait())
            elif not self.uses_run:
                await self.do(message.ack())
        if later:
            await self.do(self.consumer.ack_many(later))

    def put_off(self, number):
        if number not in self.history.put_off:
            self.history.put_off[number] = time.monotonic()
            raise penstock.RetryLater(DELAY_S)
        if time.monotonic() < self.history.put_off[number] + 0.9 * DELAY_S:  # The broker's clock moves in steps.
            self.history.early.add(number)

    async def check(self, message, number):
        """Do the work, and return whether the message is to be forwarded."""
        if self.plan.work:
            await self.style.sleep(self.plan.work)
        if number not in self.plan.bad_inputs or self.plan.bad == "too_large":
            return True
        error = BadInput(number)
        match self.plan.bad:
            case "raise":
                raise error
            case "not_found":
                await self.do(self.client.job("out/999999").result(timeout=5))
            case "nack":
                await self.do(message.nack(error=error))
            case way:
                await self.do(message.reject(error if way == "reject_error" else str(error)))
        return False

    async def insist(self, message, number):
        """Call `forward`. If a queue is full, begin again after a pause, or leave that to `Consumer.run`."""
        while True:
            try:
                return await self.forward(message, number)
            except penstock.NotFound:
                self.history.crashed_on.add(number)
                raise
            except penstock.QueueFull:
                self.history.restarts.append("told of a full queue")
                if self.uses_run:
                    raise
                await self.style.sleep(0.3 + random.random())

    async def forward(self, message, number):
        """Send the outputs, and return whether the message still has to be settled."""
        plan, sent, lines = self.plan, self.history.sent, self.plan.lines_of(number)
        chain = object() if plan.receive in CONCURRENT or plan.send == "outputs" else self.chain
        size = MAX_MESSAGE + 100 if plan.bad == "too_large" and number in plan.bad_inputs else BODY_SIZE
        settles = plan.send in ("transaction", "outputs")
        for queue in self.producers:
            bodies = [b"%-*d" % (size, len(sent) + at) for at in range(len(lines))]
            sent.extend(Send(chain, queue, line) for line in lines)
            if settles:
                await self.send_and_settle(queue, bodies, message)
            elif plan.marker != "none":
                if plan.may_refuse:
                    sent[-1] = sent[-1]._replace(chain=object())
                await self.send_with_marker(queue, bodies, message.key)
            else:
                await self.delegate(self.send(queue, bodies, [*map(str, lines)], message.key))
        if plan.work_after:
            await self.style.sleep(plan.work_after)
        if plan.settle == "flush_ack":
            for producer in self.producers.values():
                with suppress(penstock.AlreadyExists):
                    await self.do(producer.flush())
        return not settles

    async def send(self, queue, bodies, ids, key):
        way, producer = self.plan.send, self.producers[queue]
        if way == "shared_ids" and self.plan.receipt != "ignore":
            way = "id"  # If the program looks at the receipt, a taken id refuses the whole batch.
        match way:
            case "json":
                for body in bodies:
                    await self.put(producer.send_json, {"index": body.decode()}, key=key)
            case _ if way in SINGLE_SENDS:
                for body, name in zip(bodies, ids, strict=True):
                    sender = await self.do(self.sending_client.producer(queue)) if way == "new_producer" else producer
                    await self.put(sender.send, body, key=key, **({way: name} if way in ("id", "once") else {}))
            case "send_many":
                await self.put(producer.send_many, bodies, key=key)
            case "ids" | "shared_ids":
                await self.put(producer.send_many, bodies, key=key, ids=ids)
            case "send_all":
                await self.do(producer.send_all(bodies, key=key))
            case "head_and_all":
                await self.put(producer.send, bodies[0], key=key)
                await self.do(producer.send_all(bodies[1:], key=key))
            case "submit":
                await self.do(self.client.submit_many(queue, bodies))
            case "with_producer":
                async with self.style.using(self.sending_client.producer(queue)) as own:
                    for body in bodies:
                        await self.put(own.send, body, key=key)

    async def send_with_marker(self, queue, bodies, key):
        for body in bodies[:-1]:
            await self.put(self.producers[queue].send_many, [body], key=key)
        if self.plan.marker == "submit":
            await self.do(self.client.submit(queue, bodies[-1]))
            return
        async with self.style.using(self.client.transaction()) as transaction:
            transaction.send(queue, bodies[-1])

    async def send_and_settle(self, queue, bodies, message):
        if self.plan.send == "outputs" and self.plan.source == "queue":
            await self.put(message.complete, None, outputs={queue: bodies})
            return
        async with self.style.using(self.client.transaction()) as transaction:
            for body in bodies:
                transaction.send(queue, body)
            transaction.ack(message)

    async def put(self, send, *args, **options):
        """Call `send`. A careful program waits for the receipt, and repeats the call while the queue is full."""
        while True:
            receipt = await self.do(send(*args, **options))
            if self.plan.receipt == "ignore":
                return
            has_result = self.plan.receipt == "result" and self.plan.send != "outputs"
            try:
                with suppress(penstock.AlreadyExists):
                    await self.do(receipt.result() if has_result else receipt.wait())
            except penstock.QueueFull:
                await self.style.sleep(0.25)
            else:
                assert receipt.done(), "the receipt has not waited"
                return


class BadInput(ValueError):
    """The program's own error."""
