"""Bugs that the laws of values have to find."""

from ..jobs.bugs import bug


def do_nothing(right, *arguments, **keywords):
    return None


def list_nothing(right, *arguments):
    return []


def name_nothing(right, *arguments, **keywords):
    return ""


FIRST = bug("a class loses its slots and aliases", {"penstock.capture.objects.reducers.complete_class": do_nothing})
EDITED = bug("declarations do not count", {"penstock.capture.fingerprint.list_declarations": list_nothing})
TASK = bug(
    "an enum loses its class silently", {"penstock.compute.tasks.typed_results.Decoder._warn_of_enum": do_nothing}
)
EVENT = bug("events stay plain", {"penstock.client.values.json_events.from_json": lambda right, plain, _: plain})
CARRIED = bug("a job does not name its classes", {"penstock.protocol.headers.format_classes": name_nothing})
