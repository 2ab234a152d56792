"""The answer to an unknown path says where to find the right one."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("method", "path"), [("POST", "/predict"), ("GET", "/docs"), ("GET", "/v1/tasks")])
@pytest.mark.parametrize("accept", ["*/*", "text/html"])
def test_an_unknown_path_leads_to_the_description_of_the_api(web, method, path, accept):
    response = web.request(method, path, headers={"Accept": accept})
    assert response.status_code == 404
    assert "/openapi.json" in response.text
    assert ("/v1/queues/QUEUE/call" in response.text) == (method == "POST")


def test_the_advised_paths_exist(web):
    assert "post" in web.get("/openapi.json").json()["paths"]["/v1/queues/{name}/call"]
