"""The page with 300 nodes, 2,400 GPUs and 10,000 jobs. The test answers in the daemon's place.

`tests/e2e/run web -s -k large` prints how long the browser takes.
"""

import json
import random
import re
from urllib.parse import parse_qs, urlsplit

from mesh import until
from playwright.sync_api import expect
from web_mesh import PATIENCE

NOW = "2026-12-01T12:00:00Z"
USERS = ["ada", "ben", "chen", "dara", "emil", "femi", "gita", "hugo", "ines", "jon", "kim"]

# Notes when the browser has painted each new headline, and when the last picture had arrived.
OBSERVER = """
window.painted = [];
new MutationObserver(() => {
  const text = document.querySelector("h1")?.textContent;
  if (!text || text === window.headline) return;
  window.headline = text;
  const answers = performance.getEntriesByType("resource");
  const arrived = answers.findLast((it) => new URL(it.name).pathname === "/v1/mesh").responseEnd;
  requestAnimationFrame(() => setTimeout(() => painted.push([arrived, performance.now()])));
}).observe(document, { subtree: true, childList: true, characterData: true });
"""


def gpu(node, index, is_free):
    owner = USERS[(node * 7 + index // 4) % len(USERS)]
    job = {"id": f"{node}-{index}", "name": "train", "owner": owner, "since": NOW, "ends_by": None}
    return {
        "index": index,
        "uuid": f"GPU-{node}-{index}",
        "model": "NVIDIA H100",
        "memory_bytes": 80 << 30,
        "state": "free" if is_free else "leased",
        "why": None,
        "utilization": 0 if is_free else random.randint(40, 100),
        "memory_used_bytes": 0 if is_free else 60 << 30,
        "power_watts": 400,
        "temperature": 60,
        "jobs": [] if is_free else [job],
    }


def picture(version, free):
    """A mesh in which so many GPUs are free. The load of all others differs each time."""
    nodes = [
        {
            "id": f"id-{node}",
            "name": f"node-{node:03}",
            "state": "serving",
            "is_silent": False,
            "gpus": [gpu(node, at, (node * 37 % 300) * 8 + at < free) for at in range(8)],
        }
        for node in range(300)
    ]
    counts = {"jobs_running": 2400 - free, "jobs_waiting": 7600 + free}
    return json.dumps({"version": version, "jobs_version": 1, "at": NOW, "nodes": nodes, **counts})


def test_a_large_mesh_is_shown_whole_and_its_jobs_are_listed_once(shared, page):
    pictures = [picture(version, 100 + version) for version in range(6)]
    limits = []

    def answer_mesh(route):
        after = parse_qs(urlsplit(route.request.url).query).get("after", ["-1"])
        # After the last picture, the request stays open as a long poll does.
        for body in pictures[int(after[0]) + 1 :][:1]:
            route.fulfill(body=body)

    def answer_jobs(route):
        limits.append(int(parse_qs(urlsplit(route.request.url).query)["limit"][0]))
        job = {"name": "sweep", "owner": "ada", "state": "waiting", "gpus_needed": 8, "gpus": []}
        jobs = [{**job, "id": str(at), "position": at + 1} for at in range(limits[-1])]
        route.fulfill(json={"jobs": jobs, "total": 7700, "next": "x", "silent": []})

    page.route(re.compile(r"/v1/mesh(\?|$)"), answer_mesh)
    page.route(re.compile(r"/v1/mesh/jobs\?"), answer_jobs)
    page.add_init_script(OBSERVER)
    tools = page.context.new_cdp_session(page)
    tools.send("Performance.enable", {"timeDomain": "threadTicks"})
    page.goto(shared.web("desk"))
    expect(page.locator("h1")).to_have_text("105 of 2,400 GPUs free")
    expect(page.locator(".cell")).to_have_count(2400)
    expect(page.locator(".cell.free")).to_have_count(105)
    expect(page.get_by_role("region", name="Queue")).to_contain_text("7,680 more")
    assert limits == [20]
    until("it is painted", lambda: page.evaluate("painted.length") > 1, PATIENCE)
    (_, first), *changes = page.evaluate("painted")
    metrics = {it["name"]: it["value"] for it in tools.send("Performance.getMetrics")["metrics"]}
    print(f"\n{metrics['TaskDuration'] * 1000:.0f} ms of CPU time for {len(pictures)} pictures")
    slowest = max(painted - arrived for arrived, painted in changes)
    print(f"first picture after {first:.0f} ms; a change at most {slowest:.0f} ms after its answer")
    page.keyboard.type("/node-007")
    expect(page.locator(".tile")).to_have_count(8)
