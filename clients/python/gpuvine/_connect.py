"""Gives a service an address on localhost."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ._daemon import Daemon, answer_of


@contextmanager
def connect(name: str | None = None, *, pass_key: bool = False) -> Iterator[str]:
    """Gives the address of the service `NAME` or `OWNER/NAME`. It works until the block ends.

    The address is a URL, or `HOST:PORT` for another protocol than HTTP. Without a name, it is the
    `base_url` of an OpenAI-compatible server with all models that you may call.

    With `pass_key`, the owner of the named service gets the API key in your requests.
    """
    named = [] if name is None else ["--", name]
    options = ["--pass-key"] if pass_key else []
    with Daemon.find().start(["connect", "--port=0", *options, *named]) as process:
        try:
            printed, answer = "", {}
            for line in process.stdout or ():
                printed += line
                with suppress(json.JSONDecodeError):
                    answer = json.loads(printed)
                    break
            if "address" not in answer:
                _, stderr = process.communicate()
                answer_of("connect", process.returncode or 1, printed, stderr)
            yield answer["address"]
        finally:
            process.kill()
