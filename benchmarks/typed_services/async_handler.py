"""The service as an async handler."""

import penstock

from .billing import Invoice, Order, make_invoice


@penstock.handler("orders", send_to="invoices")
async def bill(order: Order) -> Invoice:
    return make_invoice(order)
