"""The service as a plain handler."""

import penstock

from .billing import Invoice, Order, make_invoice


@penstock.handler("orders", send_to="invoices")
def bill(order: Order) -> Invoice:
    return make_invoice(order)
