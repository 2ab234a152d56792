"""Planted bugs in the client."""

from penstock.client.session.merging import Merged

from .planting import plant


@plant("later jobs overtake a merged request", 31, "penstock.client.session.window.Window._must_follow", "order by key")
def _(right, window, request):
    return request.op != "append" or isinstance(request, Merged)


@plant("the ids of merged jobs are permuted", 31, "penstock.client.session.merging.Merged.seal", "unique ids")
def _(right, merged):
    request = right(merged)
    if ids := request.args.get("ids"):
        request.args = {**request.args, "ids": [*ids[1:], ids[0]]}
    return request
