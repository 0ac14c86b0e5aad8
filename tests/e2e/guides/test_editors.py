"""What real vim and git do to a project reaches a job under `sync --watch`."""

from laptop import Laptop
from mesh import Process, until

# Seconds until an edit must have arrived.
PATIENCE = 120
CHECKSUMS = "find . -name .git -prune -o -type f -exec cksum {} + | sort | cksum"
COMMIT = "git add -A; git -c user.name=Ada -c user.email=ada@example.org commit -qm files"


def create_project(laptop: Laptop) -> None:
    laptop.run("git init --initial-branch main project")
    laptop.directory /= "project"


def start_watched_job(laptop: Laptop) -> Process:
    """The job prints a checksum of its files, so that looking at them cannot send any edits."""
    loop = f"while sleep 0.5; do {CHECKSUMS}; done 2>/dev/null"
    job = laptop.start(f"gpuvine run --name work -- sh -c '{loop}'")
    until_equal(laptop, job)
    laptop.start("gpuvine sync work --watch")
    return job


def until_equal(laptop: Laptop, job: Process) -> None:
    local = laptop.run(CHECKSUMS)
    until("the job has the laptop's files", lambda: job.stdout.endswith(local), PATIENCE)


def test_a_file_that_vim_saves_by_renaming_arrives_each_time(laptop: Laptop) -> None:
    create_project(laptop)
    module = laptop.directory / "model.py"
    module.write_text("layers = 1\n")
    job = start_watched_job(laptop)
    for layers in range(2, 6):
        inode = module.stat().st_ino
        options = "set writebackup backupcopy=no backupskip= swapfile updatecount=1"
        laptop.run(f"vim --clean -es -c '{options}' -c 's/[0-9]/{layers}/' -c wq model.py")
        assert module.read_text() == f"layers = {layers}\n"
        assert module.stat().st_ino != inode, "vim has replaced the file"
        until_equal(laptop, job)


def test_a_checkout_that_adds_changes_and_deletes_500_files_arrives(laptop: Laptop) -> None:
    def commit(numbers: range, text: str) -> None:
        for number in numbers:
            path = laptop.directory / f"package_{number // 30}/module_{number}.py"
            path.parent.mkdir(exist_ok=True)
            path.write_text(f"{text} = {number}\n")
        laptop.run(COMMIT)

    create_project(laptop)
    commit(range(400), "old")
    laptop.run("git checkout -b other; git rm -r .")
    commit(range(100, 500), "new")
    laptop.run("git checkout main")
    changes = laptop.run("git diff --name-status --no-renames main other | cut -c 1")
    assert [changes.count(kind) for kind in "AMD"] == [100, 300, 100]
    job = start_watched_job(laptop)
    for branch in ("other", "main", "other"):
        laptop.run(f"git checkout {branch}")
        until_equal(laptop, job)
