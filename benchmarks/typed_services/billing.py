"""The events and the function that all measured services share."""

from dataclasses import dataclass
from decimal import Decimal

PRICE = Decimal("2.50")


@dataclass
class Order:
    id: int
    count: int


@dataclass
class Invoice:
    order: int
    total: Decimal


def make_invoice(order: Order) -> Invoice:
    return Invoice(order.id, order.count * PRICE)
