"""The service as a plain function under `Consumer.run`."""

import penstock

from .billing import Order, make_invoice


def main() -> None:
    with penstock.connect() as client, client.consumer("orders") as orders, client.producer("invoices") as invoices:

        def bill(message: penstock.Message) -> None:
            invoices.send_json(make_invoice(message.json(Order)))

        orders.run(bill)


if __name__ == "__main__":
    main()
