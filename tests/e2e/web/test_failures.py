"""Finding, reading and repeating what has failed, and the other actions on jobs."""

from playwright.sync_api import expect
from web_mesh import open_job

ERROR = "ValueError: <img src=x onerror=alert(1)> javascript:alert(2)"


def test_the_failed_element_of_a_thousand_is_found_read_and_repeated(lab, page):
    lab.join("server", "ada", "--gpus", "sim:8xA100-80G")
    project = lab.root / "project"
    project.mkdir()
    failing = f"[ $SLURM_ARRAY_TASK_ID != 637 ] || {{ echo '{ERROR}' >&2; exit 1; }}"
    (project / "step.sh").write_text(failing)
    submit = ["submit", "--name", "sweep", "--array", "0-999", "sh", "step.sh"]
    job = lab.on("server", *submit, folder=project).output().strip()
    assert lab.on("server", "wait", job).wait() == 1

    page.goto(lab.web("server"))
    page.get_by_role("link", name="Jobs").click()
    expect(page.get_by_role("row").filter(has_text="sweep")).to_contain_text(ERROR)
    page.get_by_role("link", name="sweep").click()
    expect(page.get_by_role("region", name="Failure")).to_contain_text(ERROR)
    expect(page.get_by_role("region", name="output")).to_have_text(ERROR)
    first = page.locator(".elements tbody tr").first
    for text in ("637", "failed", "server", ERROR):
        expect(first).to_contain_text(text)
    expect(page.locator("main img, a[href^='javascript']")).to_have_count(0)

    (project / "step.sh").write_text("echo mended $SLURM_ARRAY_TASK_ID")
    first.get_by_role("button", name="Rerun").click()
    page.locator("#confirm").click()
    expect(page.get_by_role("region", name="output")).to_have_text("mended 637")
    [again] = [other for other in lab.json("server", "jobs") if other["id"] != job]
    assert again["array"]["spec"] == "637"


def test_a_job_is_held_and_released_and_then_shows_its_processes(shared, page):
    job = shared.submit("desk", "held", "--hold", "tail", "-f", "/dev/null")
    open_job(page, shared.web("desk"), job)
    page.get_by_role("button", name="Release").click()
    expect(page.get_by_role("row").filter(has_text="tail")).to_contain_text("iB")

    later = shared.submit("desk", "later", f"--after {job}", "true")
    page.goto(page.url.replace(job, later))
    page.get_by_role("button", name="Hold").click()
    expect(page.get_by_role("button", name="Release")).to_be_visible()
    shared.on("desk", "cancel", later, job).output()


def test_jobs_are_sorted_by_a_column_and_show_their_id_and_model(lab, page):
    lab.join("server", "ada", "--gpus", "sim:1xA100-80G")
    ids = {name: lab.submit("server", name, "--hold --gpus a100:1", "true") for name in "bca"}
    page.goto(lab.web("server"))
    page.get_by_role("link", name="Jobs").click()
    rows = page.locator("tbody tr")
    for order in ("abc", "cba"):
        page.locator("th button").first.click()
        expect(rows).to_contain_text([ids[name] for name in order])
    expect(rows.first).to_contain_text("a100", ignore_case=True)
