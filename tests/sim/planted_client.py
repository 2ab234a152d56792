"""Planted bugs in the client."""

from penstock.client.session.merging import Submission

from .planting import plant


@plant("jobs with a key are merged", 31, "penstock.client.session.merging.make_submission", "order by key")
def _(right, args, body, header):
    return Submission(args, body, header)


@plant("the ids of merged jobs are permuted", 31, "penstock.client.session.merging.Merged.seal", "unique ids")
def _(right, merged):
    request = right(merged)
    if ids := request.args.get("ids"):
        request.args = {**request.args, "ids": [*ids[1:], ids[0]]}
    return request
