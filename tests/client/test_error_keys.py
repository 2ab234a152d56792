"""The keys of an error that a consumer supplies belong to its application."""

from penstock.client.types.job_details import _decode_error
from penstock.client.types.job_errors import make_job_error, pack_error


def test_a_key_called_host_is_kept_and_is_not_taken_for_the_host_of_the_job():
    packed = pack_error({"message": "no answer", "host": "database.example"})
    assert _decode_error(packed)["host"] == "database.example"
    assert str(make_job_error("q/1", packed, None)) == "job q/1 failed: no answer"
