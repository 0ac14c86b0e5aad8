"""The options of sbatch and srun in Slurm 22.05, with values and how often scripts have them."""

from typing import NamedTuple


class Option(NamedTuple):
    name: str
    letter: str
    # Percent of the scripts, and of the calls of srun.
    in_sbatch: float
    in_srun: float
    # Values, separated by spaces. `~` is a space within a value, and `_` alone is no value.
    usual: str = "_"
    unusual: str = ""
    # A pattern of the facts that a warning about this option explains, besides its own variable.
    affects: str = ""


GPUS = "GPU|accepted|exit"
# After `srun --mem=0`, Slurm sets no SLURM_DISTRIBUTION.
MEMORY = "_MEM_|accepted|exit|DISTRIBUTION"
CPUS = "CPU|_MEM_"
# Together with --nodes, a number of threads makes Slurm set a number of tasks.
THREADS = "CPU|THREADS|_CORE|TASKS|NPROCS|processes"
FILES = "^file"
LAYOUT = "processes|host|NODE|TASK|PROC|LOCALID|GTIDS|DIST|CPU|GPU|_MEM_|^file|exit|State|accepted"
RARE = 0.15

# Values of --begin that do not arrive while a script is watched.
LATER = "now+1hour now+90minutes now+2days now+1week now+3600 NOW+1HOUR tomorrow midnight noon "
LATER += "teatime fika 16:00 9:00 4:30pm 23:15:30 2099-01-20 2099-01-20T12:34 2099-01-20T12:34:56"
OUTPUT = "%j.out %x-%j.out logs/%x_%j.log %A_%a.out logs/%x-%A-%a.out train.log old.log"
PATTERNS = "%J.log %u-%j.log %N.%j.log %3a.log %A.log 100%%-%j.log %j-%n-%t.log %j.%s.log a~b.log "
PATTERNS += "./logs/../%j.log %j-%2t.log /dev/null missing/%j.log $USER-%j.log %z-%j.log none"
BINDINGS = "map_gpu:1,0 map_gpu:0*2,1 mask_gpu:0x1,0x2 mask_gpu:3 verbose,single:1 single:2 NONE"

# fmt: off
OPTIONS = {option.name: option for option in [
    Option("job-name", "J", 60, 3, "train llama-7b exp_1", "my~job a#b 1 bert.v2 lr=0.1 übung a,b"),
    Option("time", "t", 55, 2, "10 01:00:00 48:00:00 1-00:00:00 30:00",
           "2-12 1-2:30 0 0:90 1:2:3 UNLIMITED infinite -1 0-00:05 100:00:00 1h", "TimeLimit"),
    Option("output", "o", 50, 5, OUTPUT, PATTERNS, f"{FILES}|batch processes"),
    Option("error", "e", 22, 2, "%j.err logs/%x-%j.err %A_%a.err", f"{OUTPUT} /dev/null",
           f"{FILES}|batch processes"),
    Option("open-mode", "", 4, 1, "append truncate", "APPEND a t Truncate", FILES),
    Option("input", "i", 0.7, 1, "input.txt /dev/null", "none 0 all",
           f"{FILES}|^exit|JobState|TimeLimit"),
    Option("array", "a", 12, 0, "0-1 1-3 0-2%1 1,3", "0 7 0-4:2 1-2,5 3,1 0-4:4%2 01-02 [1-2] 2-1"),
    Option("nodes", "N", 45, 14, "1 1 1 2 2", "1-1 2-2 1-2 01", LAYOUT),
    Option("ntasks", "n", 30, 25, "1 1 2 2 4", "3 5 8 10 02 0", LAYOUT),
    Option("ntasks-per-node", "", 25, 8, "1 1 2 4", "3 8", LAYOUT),
    Option("tasks-per-node", "", 1.5, RARE, "1 2", "", LAYOUT),
    Option("ntasks-per-gpu", "", 1, 0.5, "1 2", "", LAYOUT),
    Option("cpus-per-task", "c", 42, 9, "1 2 2 4", "3 8 64", f"{CPUS}|processes"),
    Option("cpus-per-gpu", "", 3, 0.5, "1 2", "4", f"{CPUS}|exit|TASKS_PER_NODE"),
    Option("mem", "", 38, 3, "1G 2G 4G 500M 2000 4GB", "1g 2gb 512m 600MB 1048576K 0 0 8g 1T 1.5G",
           MEMORY),
    Option("mem-per-cpu", "", 9, 1, "500M 1G 200", "1g 1GB 300mb 0 4G", MEMORY),
    Option("mem-per-gpu", "", 2, 0.5, "1G 500M", "2gb 1000", MEMORY),
    Option("gres", "", 42, 7, "gpu:1 gpu:1 gpu:2 gpu:4 gpu:a100:1 gpu:a100:2",
           "gpu gpu:a100 gpu:0 gpu:a100:3 GPU:1 none gpu:3 gpu:8 gpu:h100:1", GPUS),
    Option("gpus", "G", 12, 5, "1 2 4 a100:2", "0 3 6 8 a100:1", GPUS),
    Option("gpus-per-node", "", 12, 2, "1 2 4 a100:2", "0 3", GPUS),
    Option("gpus-per-task", "", 7, 5, "1 1 2", "a100:1 0", GPUS),
    Option("gpu-bind", "", 3, 7, "closest none single:1 map_gpu:0,1 per_task:1", BINDINGS, GPUS),
    Option("export", "", 9, 5, "ALL ALL NONE ALL,LR=0.1 all",
           "none All LR=0.1 FROM_SHELL LR=0.1,ALL ALL,LR=1,MODE=a~b ALL,FROM_SHELL=new ALL,LR= "
           "all,LR=a=b NIL", "LR|MODE|FROM_|EXPORT|exit"),
    Option("begin", "b", 4, RARE, "now now now+1 now+0 NOW now+1second today 2020-01-01", LATER),
    Option("partition", "p", 30, 1, "all", "big all,big", "host|NODELIST|NODENAME|^file|accepted"),
    Option("account", "A", 14, 0.5, "lab", "Lab-1"),
    Option("qos", "q", 5, RARE, "normal"),
    Option("mail-type", "", 9, RARE, "ALL END,FAIL BEGIN", "end NONE TIME_LIMIT_80"),
    Option("mail-user", "", 9, RARE, "ada@example.org"),
    Option("nodelist", "w", 4, 2, "n0 n1", "n[0-1] n0,n1 n1,n0 n[1] ./hosts.txt", LAYOUT),
    Option("exclude", "x", 3, 0.5, "n0 n1", "n[0] ./hosts.txt", LAYOUT),
    Option("constraint", "C", 3, RARE, "fast", "fast|fast fast&fast [fast] fast*1", LAYOUT),
    Option("chdir", "D", 3, 2, ". logs ./", "logs/ ./logs/..", "folder|^file"),
    Option("exclusive", "", 5, 6, "_", "user", f"{CPUS}|{GPUS}"),
    Option("signal", "", 4, RARE, "USR1@30 B:USR1@30 SIGUSR1@20", "B:10 usr2@5 R:TERM@9 b:INT@9"),
    Option("requeue", "", 3, 0),
    Option("no-requeue", "", 2, 0),
    Option("comment", "", 2, RARE, "test two~words", "a#b it's"),
    Option("dependency", "d", 1, 0, "singleton", "SINGLETON"),
    Option("distribution", "m", 1, 2, "block cyclic", "block:block cyclic:cyclic plane=2 * BLOCK",
           LAYOUT),
    Option("hint", "", 2, 1, "nomultithread", "multithread compute_bound", THREADS),
    Option("nice", "", 1, RARE, "_ 100 0", "10000"),
    Option("hold", "H", 0.5, 0),
    Option("overcommit", "O", 0.5, 0.7, affects=LAYOUT),
    Option("oversubscribe", "s", 0.5, 0.5),
    Option("parsable", "", 0.5, 0),
    Option("label", "l", 0, 7, affects=FILES),
    Option("unbuffered", "u", 0, 7),
    Option("kill-on-bad-exit", "K", 0, 5, "_ 1", "0"),
    Option("cpu-bind", "", 0, 5, "none cores", "threads verbose,none v"),
    Option("cpu_bind", "", 0, 1, "none cores"),
    Option("overlap", "", 0, 4),
    Option("exact", "", 0, 4, affects=CPUS),
    Option("mpi", "", 0, 2, "none none pmi2"),
    Option("wait", "W", 0, 1.5, "60 0"),
    Option("relative", "r", 0, 0.7, "0 1", "", LAYOUT),
    Option("jobid", "", 0, 1.5, "$SLURM_JOB_ID"),
    Option("preserve-env", "E", 0, 0.5, affects=LAYOUT),
    Option("quiet", "Q", 0, 0.5),
    Option("verbose", "v", RARE, 0.5, affects="DEBUG"),
    Option("accel-bind", "", 0, RARE, "g", "", GPUS),
    Option("acctg-freq", "", RARE, RARE, "task=30"),
    Option("cluster-constraint", "", RARE, 0, "fast"),
    Option("clusters", "M", RARE, 0, "cluster"),
    Option("compress", "", 0, RARE),
    Option("contiguous", "", RARE, RARE),
    Option("core-spec", "S", RARE, 0, "0", "", LAYOUT),
    Option("cores-per-socket", "", RARE, RARE, "2", "", THREADS),
    Option("cpu-freq", "", RARE, RARE, "high"),
    Option("deadline", "", RARE, 0, "2099-12-31", "", "TimeLimit"),
    Option("delay-boot", "", RARE, 0, "1"),
    Option("disable-status", "X", 0, RARE),
    Option("epilog", "", 0, RARE, "none /bin/true"),
    Option("extra-node-info", "B", RARE, RARE, "1:2", "", THREADS),
    Option("get-user-env", "", 0.5, 0, "_", "10L", "FROM_"),
    Option("gpu-freq", "", RARE, RARE, "high"),
    Option("gpus-per-socket", "", RARE, RARE, "1", "", GPUS),
    Option("gres-flags", "", 0.5, RARE, "enforce-binding disable-binding", "", "CPU"),
    Option("ignore-pbs", "", RARE, 0),
    Option("immediate", "I", 0, RARE, "10"),
    Option("kill-on-invalid-dep", "", RARE, 0, "yes no"),
    Option("licenses", "L", RARE, 0, "matlab:1"),
    Option("mem-bind", "", RARE, RARE, "local none"),
    Option("mincpus", "", RARE, RARE, "2", "", LAYOUT),
    Option("msg-timeout", "", 0, RARE, "20"),
    Option("network", "", RARE, RARE, "system"),
    Option("no-kill", "k", RARE, RARE, "_", "off"),
    Option("nodefile", "F", RARE, 0, "hosts.txt", "", LAYOUT),
    Option("ntasks-per-core", "", 0.5, RARE, "1", "", CPUS),
    Option("ntasks-per-socket", "", RARE, RARE, "2", "", LAYOUT),
    Option("prefer", "", RARE, 0, "fast"),
    Option("priority", "", RARE, 0, "1"),
    Option("profile", "", RARE, RARE, "none"),
    Option("prolog", "", 0, RARE, "none /bin/true"),
    Option("propagate", "", RARE, RARE, "_ STACK NONE"),
    Option("quit-on-interrupt", "", 0, RARE),
    Option("reservation", "", RARE, 0, "course"),
    Option("slurmd-debug", "", 0, RARE, "quiet"),
    Option("sockets-per-node", "", RARE, RARE, "1", "", THREADS),
    Option("spread-job", "", RARE, RARE, affects=LAYOUT),
    Option("switches", "", RARE, 0, "1 1@10"),
    Option("task-epilog", "", 0, RARE, "/bin/true"),
    Option("task-prolog", "", 0, RARE, "/bin/true"),
    Option("threads", "T", 0, RARE, "4"),
    Option("threads-per-core", "", 0.5, RARE, "1", "", THREADS),
    Option("time-min", "", RARE, RARE, "2", "", "TimeLimit"),
    Option("tmp", "", RARE, RARE, "0"),
    Option("use-min-nodes", "", RARE, 0, affects=LAYOUT),
    Option("wait-all-nodes", "", 0.5, 0, "1 0"),
    Option("wckey", "", RARE, RARE, "submitit"),
]}
# fmt: on

# Most scripts have only one option of each group.
ALTERNATIVES = [
    {"gres", "gpus", "gpus-per-node", "gpus-per-task"},
    {"mem", "mem-per-cpu", "mem-per-gpu"},
    {"cpus-per-task", "cpus-per-gpu"},
    {"ntasks", "ntasks-per-node", "tasks-per-node", "ntasks-per-gpu"},
    {"nodelist", "exclude", "constraint"},
]
