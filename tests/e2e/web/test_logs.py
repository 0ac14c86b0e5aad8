"""The pane with the output of a job."""

from playwright.sync_api import expect
from web_mesh import open_job

# Writes as tqdm does: two bars on stderr, which it clears for each line on stdout. The same script
# is in `tests/it/watching/top.rs`.
NESTED_BARS = r"""seq -f 'warning %g.' 30 >&2
for n in 1 2; do
  printf '\r          \r\n\r         \r\033[A' >&2
  echo epoch $n loss
  printf '\repochs %s/2\n\rsteps %s/9\033[A' $n $n >&2
done
echo DONE"""


def lines_of(page, label="output"):
    return page.get_by_role("region", name=label).locator("> div > div")


def open_ended_job(shared, page, name, script):
    job = shared.submit("desk", name, "", "sh", "-c", script)
    shared.on("desk", "wait", job).output()
    open_job(page, shared.web("desk"), job)


def test_progress_bars_erase_no_line_of_stdout(shared, page):
    open_ended_job(shared, page, "bars", NESTED_BARS)
    expect(lines_of(page).filter(has_text="DONE")).to_have_count(1)
    warnings = [f"warning {number}." for number in range(1, 31)]
    stderr = [*warnings, "epochs 2/2", "steps 2/9"]
    stdout = ["epoch 1 loss", "epoch 2 loss", "DONE"]
    shown = [line.strip() for line in lines_of(page).all_text_contents() if line.strip()]
    assert [line for line in shown if line not in stdout] == stderr
    assert [line for line in shown if line in stdout] == stdout


def test_both_streams_are_in_the_order_in_which_the_job_wrote_them(shared, page):
    script = "echo one; sleep 0.3; echo two >&2; sleep 0.3; echo three"
    open_ended_job(shared, page, "both", script)
    expect(lines_of(page)).to_have_text(["one", "two", "three"])


def test_search_and_download_have_the_output_that_is_left_out(shared, page):
    open_ended_job(shared, page, "loud", "echo needle; seq 30000")
    expect(lines_of(page).last).to_have_text("30000")
    expect(page.get_by_text("earlier output is left out")).to_be_visible()
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    assert download.value.path().read_text().split() == ["needle", *map(str, range(1, 30001))]

    page.get_by_label("Search the log").fill("NEEDLE")
    page.keyboard.press("Enter")
    expect(lines_of(page, "lines that were found")).to_have_text(["needle"])


def test_only_web_addresses_become_links(shared, page):
    run = "https://wandb.ai/lab/llama/runs/a1"
    script = f"""cat <<'END'
wandb: View run at {run}
javascript:alert(1) data:text/html,x <a href="javascript:alert(2)">a</a> <img src=x>
END
printf '\\033]8;;javascript:alert(3)\\007hidden\\033]8;;\\007\\n'"""
    open_ended_job(shared, page, "links", script)
    expect(lines_of(page).nth(1)).to_contain_text('<a href="javascript:alert(2)">a</a> <img src=x>')
    expect(lines_of(page).nth(2)).to_have_text("hidden")
    pane = page.get_by_role("region", name="output")
    expect(pane.locator("a, img")).to_have_text([run])
    # The details of the job name the run, too.
    expect(page.locator(f"a[href='{run}']")).to_have_count(2)


def test_redraws_do_not_erase_the_note_that_earlier_output_is_left_out(shared, page):
    bars = r"for n in $(seq 3000); do printf '\r\033[A\033[2Ktrain %s\neval' $n; done"
    open_ended_job(shared, page, "redraws", f"seq 3000; {bars}")
    expect(lines_of(page)).to_have_text([*map(str, range(1002, 3000)), "train 3000", "eval"])
    expect(page.get_by_text("earlier output is left out")).to_be_visible()
