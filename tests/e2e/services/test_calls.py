"""Protocols, routing by model, and who gets in."""

import http.client
import json
import os
import socket
import sys

import pytest
from mesh import LAPTOP, until
from serving_mesh import PATIENCE, call, send
from websockets.sync.client import connect

WEBSOCKET = """
import os
from websockets.sync.server import serve
serve(lambda peer: [peer.send(it * 2) for it in peer], "127.0.0.1", int(os.environ["PORT"])).serve_forever()
"""

GREETER = """
import os, socketserver
class Greeter(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"hello\\n")
        self.wfile.write(self.rfile.read()[::-1])
socketserver.ThreadingTCPServer(("127.0.0.1", int(os.environ["PORT"])), Greeter).serve_forever()
"""


def test_streams_websockets_and_other_protocols_pass(lab):
    lab.serve("v1").output()
    port = lab.connect("ada", "chat")
    held = send(port, "/hold")
    assert held.getresponse().readline() == b"v1 n0\n"
    held.close()
    until("the server sees that", lambda: call(port, "/left") == (200, "1"), PATIENCE)

    for name, script in [("echo", WEBSOCKET), ("greeter", GREETER)]:
        lab.typed("ada", "serve", "-G0", "--name", name, sys.executable, "-c", script).output()
    with connect(f"ws://localhost:{lab.connect('ada', 'echo')}", proxy=None) as peer:
        peer.send("ab")
        assert peer.recv() == "abab"
    address, data = ("127.0.0.1", lab.connect("ada", "greeter")), b"\0" + os.urandom(3_000_000)
    with socket.create_connection(address) as raw:
        assert raw.recv(6) == b"hello\n"
        raw.sendall(data)
        raw.shutdown(socket.SHUT_WR)
        assert raw.makefile("rb").read() == data[::-1]


def test_one_address_routes_by_model(lab):
    lab.serve("v1", "-G0", "--allow=all").output()
    lab.serve("v2", "-G0", name="private").output()
    port = lab.connect("bob")
    assert [it["id"] for it in json.loads(call(port, "/v1/models")[1])["data"]] == ["org/v1:latest"]
    form = '--x\r\nContent-Disposition: form-data; name="model"\r\n\r\n%s\r\n--x--\r\n'
    for body in ['{"z": {"model": 1}, "model" : "%s", "a": 1.0}', form]:
        for asked, sent in [("org/v1", "org/v1"), ("chat", "org/v1:latest")]:
            assert json.loads(call(port, "/v1/completions", body % asked)[1])[:2] == [
                "v1",
                body % sent,
            ]
    assert call(port, "/v1/completions", '{"model": "org/v2"}')[0] == 404
    assert call(port, "/v1/completions", '{"model": "private"}')[0] == 403
    assert call(port, "/v1/completions", "{}")[0] == 400
    assert call(port, "/v1/completions", "", Content_Length=str(101 << 20))[0] == 413

    named = lab.connect("bob", "chat")
    lab.serve("v3", "-G0", "--allow=all", user="n0").output()
    lab.add("carol", *LAPTOP, user="carol")
    assert (
        "ada/chat, ops/chat" in lab.typed("carol", "connect", "chat").until_printed("ops/").stderr
    )
    assert call(lab.connect("carol"), "/v1/completions", '{"model": "chat"}')[0] == 409
    assert call(named) == (200, "v1 n0\n")


def test_only_allowed_users_and_their_own_programs_get_in(lab):
    lab.add("carol", *LAPTOP, user="carol")
    lab.on("n0", "limits", "set", "@vision", "--members", "bob").output()
    lab.serve("v1", "--allow=@vision").output()
    for line in (["connect", "chat"], ["run", "-G0", "--service=chat", "true"]):
        refused = lab.typed("carol", *line)
        assert refused.wait() == 1 and "you may not call chat" in refused.stderr, refused
    port = lab.connect("bob", "chat")
    assert call(port, Origin=f"http://127.0.0.1:{port}", Sec_Fetch_Site="same-origin")[0] == 200
    for page in [
        {"Origin": "https://example.org"},
        {"Origin": "http://127.0.0.1:1"},
        {"Host": f"example.org:{port}"},
        {"Sec_Fetch_Site": "cross-site"},
    ]:
        assert call(port, **page)[0] == 403, page
    if os.geteuid() == 0:
        other = ["setpriv", "--reuid=65534", "curl", "-s", "--noproxy", "*", f"localhost:{port}"]
        assert "another account" in lab.start(other).output()
    lab.serve("v2").output()
    assert call(port)[0] == 403


def test_other_machines_need_a_key_that_can_be_revoked(lab):
    lab.serve("v1", "--paths=/").output()
    assert lab.typed("ada", "connect", "chat", "--listen", "127.0.0.1:0").wait() == 2
    key = lab.json("ada", "services", "add-key", "robot")["key"]
    port = lab.connect("ada", "chat", "--listen", "127.0.0.1:0")
    assert call(port)[0] == call(port, Authorization=f"Bearer {key}0")[0] == 401
    assert call(port, "/", "x", Authorization=f"Bearer {key}") == (200, '["v1", "x", null]')
    held = send(port, "/hold", X_Api_Key=key)
    response = held.getresponse()
    lab.json("ada", "services", "revoke-key", "robot")
    assert call(port, X_Api_Key=key)[0] == 401
    with pytest.raises(http.client.IncompleteRead):
        response.read()
