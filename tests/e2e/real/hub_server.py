"""A server on 127.0.0.1 that answers as the Hugging Face Hub does, and asks for a token."""

import hashlib
import json
import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

TOKEN = "hf_of_the_test"

ABOUT = re.compile(r"/api/(models|datasets)/([^/]+/[^/]+)(?:/(revision|tree)/([^/]+))?/?")
FILE = re.compile(r"/(?:(datasets)/)?([^/]+/[^/]+)/(resolve)/([^/]+)/(.+)")


def digest(content):
    return hashlib.sha1(content).hexdigest()


class Hub(ThreadingHTTPServer):
    """The organizations `private` and `gated` need the token. All others are public."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"http://127.0.0.1:{self.server_port}"
        # For each repository, the commit and the files of each revision.
        self.repositories = {}
        self.requests = []
        self.downloads = []

    def push(self, name, files, revision="main"):
        """`name` begins with `models/` or `datasets/`."""
        commit = digest(repr(sorted(files.items())).encode())
        revisions = self.repositories.setdefault(name, {})
        revisions[revision] = revisions[commit] = (commit, files)


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        self.server.requests.append(self.path)

    def answer(self, status, body=b"", headers=()):
        self.send_response(status)
        for name, value in (("Content-Length", len(body)), *headers):
            self.send_header(name, str(value))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def refuse(self, status, code, *headers):
        self.answer(status, headers=[("X-Error-Code", code), *headers])

    def do_GET(self):
        path = urlsplit(self.path).path
        found = ABOUT.fullmatch(path) or FILE.fullmatch(path)
        if not found:
            return self.answer(404)
        kind, name, action, revision = found.groups()[:4]
        revisions = self.server.repositories.get(f"{kind or 'models'}/{name}")
        has_token = self.headers["Authorization"] == f"Bearer {TOKEN}"
        if not revisions or name.startswith("private/") and not has_token:
            return self.refuse(404 if has_token else 401, "RepoNotFound")
        is_gated = name.startswith("gated/")
        if action == "resolve" and is_gated and not has_token:
            return self.refuse(401, "GatedRepo")
        commit, files = revisions.get(unquote(revision or "main"), (None, None))
        if not commit:
            return self.refuse(404, "RevisionNotFound")
        if action == "resolve":
            return self.send_file(commit, files, unquote(found[5]))
        if action == "tree":
            body = [
                {"type": "file", "path": file, "size": len(content), "oid": digest(content)}
                for file, content in files.items()
            ]
        else:
            siblings = [{"rfilename": file} for file in files]
            body = {"id": name, "sha": commit, "gated": is_gated and "auto", "siblings": siblings}
        return self.answer(200, json.dumps(body).encode())

    do_HEAD = do_GET

    def send_file(self, commit, files, file):
        if file not in files:
            return self.refuse(404, "EntryNotFound", ("X-Repo-Commit", commit))
        if self.command == "GET":
            self.server.downloads.append(file)
        headers = [("X-Repo-Commit", commit), ("ETag", f'"{digest(files[file])}"')]
        return self.answer(200, files[file], headers)
