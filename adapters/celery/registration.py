"""Registers the `penstock://` transport with kombu.

kombu has entry points for serializers, but not for transports. It loads the serializers, and with them this module,
whenever Celery imports it. This module uses that moment to add the transport, so applications need no extra import.
kombu is only partly imported at that point, so this module may import only its table of transports.
"""

from typing import Final

from kombu.transport import TRANSPORT_ALIASES

from ...protocol import values

TRANSPORT_ALIASES["penstock"] = "penstock.adapters.celery.transport:Transport"

# The serializer "penstock": msgpack with NumPy arrays, dates, tuples and sets, and never pickle.
SERIALIZER: Final = (values.pack, values.unpack, "application/x-penstock", "binary")
