"""Bugs that the laws of values have to find."""

import json

from ..jobs.bugs import bug


def do_nothing(right, *arguments, **keywords):
    return None


def list_nothing(right, *arguments):
    return []


def name_nothing(right, *arguments, **keywords):
    return ""


def read_plainly(right, body, *arguments):
    return json.loads(body)


FIRST = bug("a class loses its slots and aliases", {"penstock.capture.objects.reducers.complete_class": do_nothing})
EDITED = bug("declarations do not count", {"penstock.capture.fingerprint.list_declarations": list_nothing})
TASK = bug("an enum loses its class silently", {"penstock.protocol.values._split_with_class": do_nothing})
EVENT = bug("events stay plain", {"penstock.client.values.event_reader.read_event": read_plainly})
CARRIED = bug("a job does not name its classes", {"penstock.protocol.headers.format_classes": name_nothing})
