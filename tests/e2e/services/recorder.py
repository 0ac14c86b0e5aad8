"""A server that answers each request with what it has got: recorder.py OWNER [TRAIT...]

Traits: `model=NAME` lists a model; `key` needs a key below /v1, as vLLM does; `local` refuses other
hosts than localhost, as Ollama does; `slow` needs 4 s for /health, as SGLang may; `open` listens on
all addresses; `variable` takes its port from ADDRESS; `failing` answers /v1/models with 500.
"""

import json
import os
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

OWNER, *TRAITS = sys.argv[1:]
MODELS = [{"id": it.removeprefix("model=")} for it in TRAITS if it.startswith("model=")]
PATHS = []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def reply(self, status, value, *headers):
        body = json.dumps(value).encode()
        self.send_response(status)
        for header in [("Content-Length", len(body)), ("Content-Type", "text/plain"), *headers]:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        if self.path == "/upload":
            return self.reply(413, "too large", ("Connection", "close"))
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        host = self.headers["Host"] or "localhost"
        PATHS.append(self.path)
        got = {name.lower(): value for name, value in self.headers.items()}
        got = {"id": f"resp_{OWNER}", "owner": OWNER, "path": self.path, "body": body, **got}
        if self.path == "/health" and "slow" in TRAITS:
            time.sleep(4)
        if "local" in TRAITS and host.partition(":")[0] not in ("localhost", "127.0.0.1"):
            self.reply(403, "wrong host")
        elif "key" in TRAITS and "/v1" in self.path and got.get("authorization") != "Bearer right":
            self.reply(401, "wrong key")
        elif self.path == "/v1/models" and "failing" in TRAITS:
            self.reply(500, "not loaded")
        elif self.path == "/v1/models" and MODELS:
            self.reply(200, {"data": MODELS})
        elif "x-forbid" in got:
            self.reply(403, "forbidden")
        elif "x-redirect" in got:
            self.reply(307, "", ("Location", got["x-redirect"]))
        elif self.path == "/login":
            cookies = [f"session={OWNER}; HttpOnly", f"theme_of_{OWNER}=dark"]
            cookies = [("Set-Cookie", cookie) for cookie in cookies]
            self.reply(303, "", ("Location", f"http://{host}/home"), *cookies)
        else:
            self.reply(200, PATHS if self.path == "/paths" else got)

    do_POST = do_DELETE = do_GET

    def log_message(self, *_):
        pass


port = os.environ["ADDRESS"].partition(":")[2] if "variable" in TRAITS else os.environ["PORT"]
ThreadingHTTPServer(("" if "open" in TRAITS else "127.0.0.1", int(port)), Handler).serve_forever()
