"""A chain that is mended and repeated until it succeeds leaves the same files as it does locally."""

import editing


def check_files(lab, chain):
    found, local = editing.contents(chain.project), editing.contents(chain.local)
    lab.counts["files of chains compared"] += len(local)
    differing = {path for path in {*found, *local} if found.get(path) != local.get(path)}
    read = {path for run in lab.witnesses.events("ran", chain.name) for path, _ in run["inputs"]}
    differing |= {f"work/{path}" for path in read} - local.keys()
    for path in sorted(differing):
        details = f"{path} is {found.get(path)!r}, but locally {local.get(path)!r}"
        if path in found or path in local:
            chain.diverge("a chain leaves other files than locally", details)
        else:
            chain.diverge("a job reads a file that an earlier job has deleted", path)


def check(lab):
    for chain in lab.chains.values():
        while chain.rerun(["mend", "--detach"]):
            pass
        if chain.has_diverged:
            continue
        if code := lab.finish(chain.start("wait", *map(chain.job_name, chain.parents))):
            chain.diverge("a job does not succeed", f"wait exits with {code}")
        check_files(lab, chain)
