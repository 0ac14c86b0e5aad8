"""Updates, failures, load and faults."""

import time

import pytest
from mesh import until
from serving_mesh import PATIENCE, Load, call, free_port, send


@pytest.mark.parametrize("lacks", ["a GPU", "the port"])
def test_an_update_without_room_fails_no_request_and_a_bad_one_leaves_the_old(lab, lacks):
    port, options = (None, []) if lacks == "a GPU" else (free_port(), ["--gpus=0"])
    lab.serve("v1", *options, port=port).output()
    lab.typed("bob", "submit", "--no-upload", "sleep", "1000").output()
    load = Load(lab.connect("ada", "chat"))
    assert load.next().version == "v1"
    lab.serve("v2", *options, port=port).output()
    assert load.next().version == "v2"
    for bad, told in [("crash", "chat | no weights"), ("unready", "--start-timeout of 3s")]:
        limit = ["--start-timeout=3s"] * (bad == "unready")
        serve = lab.serve(bad, *options, *limit, port=port)
        assert serve.wait() == 1 and told in serve.stderr, serve
        assert load.next().version == "v2"
    assert load.stop() == []
    lab.until_service(state="ready")


def test_a_drain_and_a_killed_controller_fail_no_request(large_lab):
    lab = large_lab
    controller = lab.json("bob", "status")["controller"]["name"]
    lab.serve("v1", "--allow=bob", "--paths=/slow", "--exclude", controller).output()
    lab.daemons["ada"].kill()
    load = Load(lab.connect("bob", "chat"))
    first = load.next().node
    lab.on(first, "drain").output()
    lab.daemons[controller].kill()
    until("it has moved", lambda: load.next().node != first, PATIENCE)
    until("the first replica has ended", lambda: len(lab.replicas()) == 1, PATIENCE)
    assert load.stop() == []


def test_a_killed_node_fails_only_what_it_was_answering(large_lab):
    lab = large_lab
    lab.serve("v1", "--allow=bob", "--paths=/slow").output()
    lab.daemons["ada"].kill()
    load = Load(lab.connect("bob", "chat"))
    first = load.next().node
    lab.daemons[first].kill()
    killed = time.monotonic()
    assert load.next().node not in (first, None)
    assert all(it.began < killed and it.error != "not whole" for it in load.stop())


def test_replicas_follow_the_load_and_share_a_gpu(lab):
    options = ["--replicas=0-3", "--concurrency=2", "--idle=2s", "--share", "--gpu-mem=10G"]
    lab.serve("v1", *options).output()
    port = lab.connect("ada", "chat")
    held = [send(port, "/hold") for _ in range(4)]
    lab.until_service(replicas_ready=2, connections=4)
    held += [send(port, "/hold") for _ in range(10)]
    lab.until_service(replicas_ready=3, connections=14)
    for connection in held:
        connection.close()
    lab.until_free()
    lab.until_service(state="idle")
    assert "an idle service" in lab.typed("ada", "why", "chat").output()
    assert "this is v1" in lab.typed("ada", "logs", "chat").output()


def test_a_service_that_keeps_crashing_pauses_and_shows_its_last_lines(lab):
    assert lab.serve("crash").wait() == 1
    status, body = call(lab.connect("ada", "chat"))
    assert status == 503 and "keeps failing" in body and "exit code 1" in body
    listed = lab.typed("ada", "services")
    assert "failures in a row" in listed.output() and "chat | no weights" in listed.stderr
    assert lab.typed("bob", "services", "stop", "ada/chat").wait() == 1
    lab.typed("ada", "services", "stop", "chat").output()
    assert lab.json("bob", "services") == []


def test_replicas_count_against_the_limit_and_waits_have_limits(lab):
    lab.serve("v1", "--idle=1s").output()
    lab.serve("v1", "--idle=1s", "--max-wait=3s", name="brief").output()
    lab.until_free()
    lab.on("n0", "limits", "set", "ada", "--gpus=0").output()
    status, body = call(lab.connect("ada", "brief"))
    assert status == 503 and "--max-wait of 3s" in body, body
    port = lab.connect("ada", "chat")
    waiting = [send(port) for _ in range(512)]
    until("all wait", lambda: lab.json("ada", "services")[1]["connections"] == 512, PATIENCE)
    assert call(port)[0] == 429
    lab.on("n0", "limits", "set", "ada", "--gpus=1").output()
    assert {connection.getresponse().status for connection in waiting} == {200}


def test_a_preemptible_replica_finishes_its_requests_before_it_gives_way(large_lab):
    large_lab.serve("v1", "--preemptible").output()
    load = Load(large_lab.connect("ada", "chat"))
    first = load.next().node
    large_lab.on(first, "drain").output()
    until("it has moved", lambda: load.next().node != first, PATIENCE)
    assert load.stop() == []


def test_a_server_gets_requests_only_while_it_answers(lab):
    lab.serve("v1", "-G0", "--ready=/up").output()
    assert lab.serve("silent", "-G0", "--start-timeout=8s").wait() == 1
    held = send(lab.connect("ada", "chat"), "/hold")
    assert held.getresponse().readline() == b"v1 n0\n"
    held.close()
    lab.until_service(state="starting", replicas_ready=0)


def test_a_mistyped_command_is_named(lab):
    serve = lab.typed("ada", "serve", "--name=chat", "nosuch")
    assert serve.wait() == 1 and "nosuch: command not found" in serve.stderr, serve


def test_options_that_a_service_cannot_follow_are_refused(lab):
    file = lab.root / "nested.toml"
    file.write_text('file = "other.toml"')
    for option, cause in [("--retries=2", "--retries"), (f"--file={file}", "another one")]:
        refused = lab.typed("ada", "serve", "--name=x", option, "true")
        assert refused.wait() == 2 and cause in refused.stderr
