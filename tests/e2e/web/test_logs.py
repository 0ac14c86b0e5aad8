"""The panes of stdout and stderr."""

from playwright.sync_api import expect
from web_mesh import open_job

# Writes as tqdm does: two bars on stderr, which it clears for each line on stdout. The same script
# is in `tests/it/top.rs`.
NESTED_BARS = r"""seq -f 'warning %g.' 30 >&2
for n in 1 2; do
  printf '\r          \r\n\r         \r\033[A' >&2
  echo epoch $n loss
  printf '\repochs %s/2\n\rsteps %s/9\033[A' $n $n >&2
done
echo DONE"""


def lines_of(page, stream):
    return page.get_by_role("region", name=stream).locator("> div > div")


def test_progress_bars_and_warnings_on_stderr_do_not_mix_with_stdout(shared, page):
    job = shared.submit("desk", "bars", "", "sh", "-c", NESTED_BARS)
    shared.on("desk", "wait", job).output()
    open_job(page, shared.web("desk"), job)
    stdout, stderr = lines_of(page, "stdout"), lines_of(page, "stderr")
    expect(stdout).to_have_text(["epoch 1 loss", "epoch 2 loss", "DONE"])
    warnings = [f"warning {number}." for number in range(1, 31)]
    expect(stderr).to_have_text([*warnings, "epochs 2/2", "steps 2/9"])
    stderr.last.evaluate("(line) => line.closest('.screens').scrollIntoView()")
    expect(stderr.last).to_be_in_viewport()
    expect(stderr.nth(20)).not_to_be_in_viewport()
    for button, has_room in (("Enlarge stderr", True), ("Enlarge stdout", False)):
        page.get_by_role("button", name=button).click()
        line = expect(stderr.nth(20))
        (line.to_be_in_viewport if has_room else line.not_to_be_in_viewport)()
        expect(stderr.last).to_be_in_viewport()
        expect(stdout.last).to_be_in_viewport()


def test_a_stream_without_output_has_no_pane(shared, page):
    job = shared.submit("desk", "loud", "", "sh", "-c", "seq 3000 >&2")
    shared.on("desk", "wait", job).output()
    open_job(page, shared.web("desk"), job)
    stderr = lines_of(page, "stderr")
    expect(stderr.last).to_have_text("3000")
    expect(stderr.first).to_contain_text("earlier output is left out")
    expect(page.locator(".screen")).to_have_count(1)


def test_redraws_do_not_erase_the_note_that_earlier_output_is_left_out(shared, page):
    bars = r"for n in $(seq 3000); do printf '\r\033[A\033[2Ktrain %s\neval' $n; done"
    job = shared.submit("desk", "redraws", "", "sh", "-c", f"seq 3000; {bars}")
    shared.on("desk", "wait", job).output()
    open_job(page, shared.web("desk"), job)
    left_out = "[earlier output is left out; see `gpuvine logs`]"
    lines = [left_out, *map(str, range(1002, 3000)), "train 3000", "eval"]
    expect(lines_of(page, "stdout")).to_have_text(lines)
