"""The outbox: jobs that were enqueued inside a transaction, and that the broker may not have yet."""

from django.db import models


class OutboxJob(models.Model):
    """A job in the outbox.

    `token` identifies the job across all attempts to submit it. `call` holds the packed task, arguments and options.
    `replaces` is the job's id if it has `if_exists="replace"`. `error` says why the broker last refused the job.
    """

    token = models.CharField(max_length=32, unique=True)
    queue = models.CharField(max_length=255)
    call = models.BinaryField()
    replaces = models.CharField(max_length=200, blank=True, default="")
    sweep_at = models.DateTimeField()
    error = models.TextField(blank=True, default="")

    class Meta:
        db_table = "penstock_outbox"
        default_permissions = ()

    def __str__(self) -> str:
        return f"job {self.token} for the queue {self.queue}"
