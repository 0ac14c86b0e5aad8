"""Rules for all suites that use pytest. Each suite has its fixtures in its own folder."""

import os
import signal
import tempfile

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    # Stop the daemons also when `timeout` ends the tests.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Commands in the background of a shell ignore Ctrl-C, and their children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # By default, pytest keeps its temporary folders of the last three runs.
    if not config.option.basetemp:
        folder = tempfile.TemporaryDirectory(prefix="gpuvine-pytest-")
        config.option.basetemp = folder.name
        config.add_cleanup(folder.cleanup)


def fail_if_skipped_in_ci(report):
    if report.skipped and os.environ.get("CI") == "true":
        report.outcome = "failed"
        report.longrepr = f"no test may be skipped in CI: {report.longrepr}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    return fail_if_skipped_in_ci((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return fail_if_skipped_in_ci((yield))
