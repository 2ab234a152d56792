"""The service as an async function under the asyncio consumer's `run`."""

import asyncio

import penstock

from .billing import Order, make_invoice


async def main() -> None:
    async with penstock.connect_async() as client:
        orders = await client.consumer("orders")
        invoices = await client.producer("invoices")

        async def bill(message: penstock.AsyncMessage) -> None:
            await invoices.send_json(make_invoice(message.json(Order)))

        await orders.run(bill)


if __name__ == "__main__":
    asyncio.run(main())
