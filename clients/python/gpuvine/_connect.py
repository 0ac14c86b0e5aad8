"""Gives a service an address on localhost."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ._daemon import Daemon, answer_of


@contextmanager
def connect(name: str | None = None) -> Iterator[str]:
    """Gives the address of the service `NAME` or `OWNER/NAME`. It works until the block ends.

    The address is a URL, or `HOST:PORT` for another protocol than HTTP. Without a name, it is the
    `base_url` of an OpenAI-compatible server with all models that you may call.
    """
    named = [] if name is None else ["--", name]
    with Daemon.find().start(["connect", "--port=0", *named]) as process:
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
