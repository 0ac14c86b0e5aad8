"""A server whose answers say which version and node has given them: server.py VERSION [PORT]"""

import json
import os
import select
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

VERSION = sys.argv[1]
LEFT = []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def begin(self):
        self.send_response(503 if VERSION == "unready" or self.path == "/up" and LEFT else 200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()

    def piece(self, text):
        self.wfile.write(b"%x\r\n%s\r\n" % (len(text.encode()), text.encode()))

    def do_GET(self):
        self.begin()
        if self.path == "/v1/models":
            self.piece(json.dumps({"data": [{"id": f"org/{VERSION}:latest"}]}))
        elif self.path == "/left":
            self.piece(str(len(LEFT)))
        else:
            self.piece(f"{VERSION} {os.environ['GPUVINE_NODE']}\n")
        if self.path == "/hold":
            select.select([self.connection], [], [])
            return LEFT.append(1)
        if self.path == "/slow":
            for number in range(5):
                time.sleep(0.05)
                self.piece(str(number))
        self.piece("")

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.begin()
        self.piece(json.dumps([VERSION, body, self.headers["Authorization"]]))
        self.piece("")

    def log_message(self, *_):
        pass


print("this is", VERSION, flush=True)
if VERSION == "crash":
    sys.exit("no weights")
ThreadingHTTPServer.request_queue_size = 1024
port = int([*sys.argv[2:], os.environ["PORT"]][0])
server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
if VERSION == "silent":
    select.select([], [], [])
server.serve_forever()
