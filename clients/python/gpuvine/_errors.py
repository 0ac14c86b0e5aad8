"""The exceptions of this package."""

from __future__ import annotations


class Error(Exception):
    """A request has failed. `code` is one of those in docs/reference/errors.md."""

    def __init__(self, message: str, code: str = "failed") -> None:
        super().__init__(message)
        self.code = code


class Unreachable(Error):
    """The daemon or a node does not answer. The job may still be running."""


class JobError(Error):
    """A job has ended without a result. `code` is its state, such as `cancelled` or `lost`."""

    def __init__(
        self, message: str, code: str = "failed", job_id: str = "", exit_code: int | None = None
    ) -> None:
        super().__init__(message, code)
        self.job_id = job_id
        self.exit_code = exit_code


class RemoteError(Error):
    """A call could not start, or its result or exception could not be sent back."""


class RemoteTraceback(Exception):
    """The traceback on the node. It is the `__cause__` of the exception that a future raises."""
