"""The curves of jobs, and the comparison of runs."""

import pytest
from playwright.sync_api import expect
from web_mesh import open_job

MARKUP = "<img src=x onerror=alert(1)>loss"

# The loss is lowest for the value 31, and NaN for the value 7.
TRAIN = """
awk -v rate="$1" 'BEGIN { for (step = 1; step <= 40; step++)
  print "step", step, "loss", rate == 7 ? "nan" : sprintf("%.4f", 1 / step + (rate - 31) ^ 2 / 900) }'
"""


def submit(lab, node, script, *options):
    project = lab.root / f"project-{node}"
    project.mkdir(exist_ok=True)
    (project / "train.sh").write_text(script)
    return lab.on(node, "submit", *options, folder=project).output().strip()


@pytest.mark.parametrize(("width", "theme"), [(1440, "light"), (390, "dark")])
def test_the_best_of_fifty_runs_is_found_and_three_are_overlaid(lab, page, width, theme):
    lab.join("server", "ada", "--gpus", "sim:8xA100-80G")
    job = submit(lab, "server", TRAIN, "--each", "lr=1..50", "sh", "train.sh", "{lr}")
    lab.on("server", "wait", job).output()
    page.set_viewport_size({"width": width, "height": 900})
    page.emulate_media(color_scheme=theme)
    open_job(page, lab.web("server"), job)

    rows, legend = page.locator(".runs tbody tr"), page.locator(".metric-legend > div")
    expect(rows).to_have_count(50)
    for text in ("best", "31", "0.025"):
        expect(rows.first).to_contain_text(text)
    expect(rows.last.locator(".nan")).to_have_text("NaN")
    expect(legend).to_contain_text(["lr=31", "lr=30", "lr=32"])

    page.get_by_role("button", name="Show run 29 in the chart").click()
    expect(legend).to_have_count(2)
    page.get_by_role("button", name="Show run 0 in the chart").click()
    page.get_by_role("button", name="Log", exact=True).click()
    page.get_by_label("Smoothing").fill("0.6")
    expect(legend).to_contain_text(["lr=31", "lr=32", "lr=1"])
    expect(page.locator(".metric-plot canvas")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") <= width


def test_a_running_job_is_followed_by_its_user_alone_and_markup_stays_text(shared, page):
    script = f"""printf 'step,{MARKUP}\\n1,0.9\\n2,0.8\\n' > log.csv
                 until [ -e go ]; do sleep 0.1; done; echo 3,0.125 >> log.csv; exec sleep 600"""
    job = submit(shared, "desk", script, "sh", "train.sh")
    open_job(page, shared.web("desk"), job)
    expect(page.get_by_role("heading", name="train.sh")).to_be_visible()
    metrics = page.get_by_role("region", name="Metrics")
    expect(metrics.get_by_role("heading", name=MARKUP)).to_be_visible()
    expect(metrics).to_contain_text("from log.csv")
    shared.on("desk", "exec", job, "--", "touch", "go").output()
    expect(metrics).to_contain_text("0.125")
    expect(page.locator("main img")).to_have_count(0)
    shared.on("desk", "cancel", job).output()

    job = submit(shared, "server", "echo step 1 loss 0.75", "sh", "train.sh")
    shared.on("server", "wait", job).output()
    page.goto(f"{page.url.split('#')[0]}#/compare/{job}")
    expect(page.locator("main .notice")).to_be_visible()
    expect(page.locator("main")).not_to_contain_text("0.75")
