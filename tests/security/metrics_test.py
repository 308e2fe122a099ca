"""Who may read the metrics."""

import base64
import contextlib
import http.client

from backups import client
from nodes import HOST
from waiting import eventually


def test_a_user_who_may_run_info_reads_the_metrics_and_nothing_else(start_cluster):
    def status(login, path="/metrics"):
        with contextlib.closing(http.client.HTTPConnection(HOST, node.http_port)) as connection:
            connection.request("GET", path, headers={"Authorization": b"Basic " + base64.b64encode(login.encode())})
            return connection.getresponse().status

    node = start_cluster(1).await_writer()
    with client(node.port) as call:
        call("CONFIG", "SET", "requirepass", "main")
        for rules in "shop on >a ~* +@read", "locked off >a +info", "open on nopass +info", "watch on >a:b +info":
            call("ACL", "SETUSER", *rules.split())
        assert eventually(lambda: status("watch:a:b") == 200)
        assert {status(login) for login in ("watch:a", "watch", "shop:a", "locked:a", "open:", "default:", "nobody:")} == {401}
        assert {status("watch:a:b", path) for path in ("/", "/token", "/events")} == {401}
        call("ACL", "DELUSER", "watch")
        assert eventually(lambda: status("watch:a:b") == 401) and status("default:main") == 200
