"""`gpuvine pull NAME --to DIR` copies the data of a service as it was at one moment, or refuses."""

import contextlib
import sqlite3
from pathlib import Path

import pytest
from mesh import until
from serving_mesh import PATIENCE, call, need

POSTGRES = [*Path("/usr/lib/postgresql").glob("*/bin")][:1]

# It runs the Python code of each request. Its arguments are code that it runs at its start.
SERVER = """
import http.server, itertools, os, random, sqlite3, sys, threading
from pathlib import Path

def repeat(work):
    threading.Thread(target=lambda: [work(it) for it in itertools.count()]).start()

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        result = eval(self.rfile.read(int(self.headers["Content-Length"])), globals())
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(result).encode())

for code in sys.argv[1:]:
    exec(code)
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""

# Each transaction changes distant pages of a 20 MB file, and keeps the sum of all balances at 0.
BANK = """
db = sqlite3.connect(PATH, check_same_thread=False, timeout=60)
db.executescript(f'''
    pragma journal_mode = {MODE}; pragma synchronous = off; pragma wal_autocheckpoint = 20;
    create table if not exists accounts (id integer primary key, balance, padding);
    create table if not exists transfers (id integer primary key);
''')
with db:
    db.executemany("insert or ignore into accounts values (?, 0, zeroblob(4000))", zip(range(5000)))
last = 0

def transfer(_):
    global last
    with db:
        for pair in (1, random.randrange(5000)), (-1, random.randrange(5000)):
            db.execute("update accounts set balance = balance + ? where id = ?", pair)
        number = db.execute("insert into transfers default values").lastrowid
    last = number

repeat(transfer)
"""


def serve(lab, *options, shared="data", code=()):
    """Starts or updates the service, and returns a function that runs code in it."""
    (lab.root / "project/store.py").write_text(SERVER)
    command = ["--", "python3", "store.py", *code]
    lab.typed("ada", "serve", "-Jdb", "-G0", "--out-shared", shared, *options, *command).output()
    port = lab.connect("ada", "db")

    def run(code):
        status, answer = call(port, body=code)
        assert status == 200, answer
        return answer

    return run


def pull(lab, to="backup"):
    return lab.typed("ada", "pull", "db", "--to", f"../{to}")


def files(lab, folder="backup"):
    top = lab.root / folder
    return {str(it.relative_to(top)): it.read_bytes() for it in top.rglob("*") if it.is_file()}


def refusal(process):
    assert process.wait() == 1 and not process.stdout, process
    *progress, line = process.stderr.splitlines()
    assert all(told.startswith("gpuvine: getting the files of job ") for told in progress), process
    return line


def until_asleep(lab):
    def is_asleep():
        lines = lab.typed("ada", "disk").output().splitlines()
        return any("shared" in it and "undelivered results, a job needs" in it for it in lines)

    until("the data is undelivered and not in use", is_asleep, PATIENCE)


@pytest.mark.parametrize(("mode", "path"), [("delete", "bank.db"), ("wal", "data/bank.db")])
def test_sqlite_is_whole_and_current_under_constant_writes_and_after_an_update(lab, mode, path):
    copied = 0
    for _version in range(2):
        run = serve(lab, shared=path.split("/")[0], code=[f"MODE, PATH = {mode, path}", BANK])
        for _backup in range(2):
            until("it writes", lambda run=run, copied=copied: int(run("last")) > copied, PATIENCE)
            committed = int(run("last"))
            pull(lab).output()
            assert list(files(lab)) == [path]
            with contextlib.closing(sqlite3.connect(lab.root / "backup" / path)) as db:
                assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
                assert db.execute("select sum(balance) from accounts").fetchone() == (0,)
                (copied,) = db.execute("select count(*) from transfers").fetchone()
            assert copied >= committed


def test_a_backup_has_unchanged_files_and_loses_deleted_ones(lab):
    (lab.root / "project/data").mkdir()
    (lab.root / "project/data/given").write_text("0")
    run = serve(lab, "--idle=1s")
    run("Path('data/old').write_text('1')")
    pull(lab).output()
    assert files(lab) == {"data/given": b"0", "data/old": b"1"}

    (lab.root / "backup/data/mine").write_text("2")
    run("os.rename('data/old', 'data/new')")
    until_asleep(lab)
    pull(lab).output()
    assert files(lab) == {"data/given": b"0", "data/new": b"1", "data/mine": b"2"}

    plain = lab.typed("ada", "pull", "db")
    plain.output()
    assert "gpuvine pull db --to DIR" in plain.stderr
    lab.typed("ada", "clean").output()
    assert run("sorted(os.listdir('data'))") == "['given', 'new']"


def test_the_backup_of_a_stopped_service_needs_only_its_own_node(lab):
    serve(lab)("Path('data/index').write_text('1')")
    lab.typed("ada", "services", "stop", "db").output()
    lab.add("spare", "--gpus", "sim:1xA100-80G")
    until("ada knows the node", lambda: "spare" in lab.typed("ada", "nodes").output(), PATIENCE)
    lab.daemons["spare"].kill()

    assert pull(lab).wait() == 0
    assert files(lab) == {"data/index": b"1"}


def test_a_refused_backup_leaves_the_one_before(lab):
    run = serve(lab)
    run("Path('data/index').write_text('1')")
    pull(lab).output()

    run("Path('data/index').write_text('2'), (table := open('data/table', 'w'))")
    assert "no consistent backup: db is writing data/table; " in refusal(pull(lab))
    assert files(lab) == {"data/index": b"1"}

    # No file is open now, but one changes while the node reads the large table.
    run("table.truncate(200_000_000), table.close(), repeat(lambda _: os.utime('data/index'))")
    assert "db is writing data/index; " in refusal(pull(lab))
    assert files(lab) == {"data/index": b"1"}

    serve(lab, "--fresh")("Path('data/index').write_text('3')")
    assert "give --to a new directory" in refusal(pull(lab))
    assert files(lab) == {"data/index": b"1"}


def test_postgresql_is_refused_while_it_writes_and_each_advice_works(lab):
    need(POSTGRES, "Debian's postgresql")
    tools = POSTGRES[0]
    script = f"""[ -e pg/PG_VERSION ] || {tools}/initdb --no-sync -D pg -U lab
        chmod 700 pg; exec {tools}/postgres -D pg -p "$PORT" -k '' -h 127.0.0.1"""

    def start(name, folder):
        options = ["-J", name, "-G0", "--idle=2s", "--out-shared=pg", "--project=."]
        lab.on("ada", "serve", *options, "sh", "-c", script, folder=lab.root / folder).output()
        return f"postgresql://lab@127.0.0.1:{lab.connect('ada', name)}/postgres"

    address = start("db", "project")
    session = lab.start([tools / "psql", address, "-c", "create table t as select 4711", "-f-"])
    session.until_printed("SELECT 1")
    told = refusal(pull(lab))
    assert "no consistent backup" in told and "pg_dump" in told and not files(lab)
    assert "4711" in lab.start([tools / "pg_dump", address]).output()
    session.kill()

    until_asleep(lab)
    pull(lab).output()
    lab.typed("ada", "services", "stop", "db").output()
    pull(lab, "stopped").output()
    assert files(lab, "stopped") == files(lab)
    query = [tools / "psql", start("restored", "backup"), "-Atc", "table t"]
    assert lab.start(query).output() == "4711\n"
