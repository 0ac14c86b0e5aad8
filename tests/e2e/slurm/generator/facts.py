"""Turns the raw result of a script into named facts. README.md lists what is left out."""

import re
from collections.abc import Iterable
from typing import Any, NamedTuple

from .script import STEPS, Script

Facts = dict[str, str]
# The environment of one process, and what the probe has added in lower case.
Record = dict[str, str]

UNSET = "(unset)"
COMPARED = re.compile(r"SLURMD?_.*|LR|MODE|FROM_.*|GPUs|host|folder|arguments")
# Addresses, process ids and settings of Slurm's own daemons and plugins.
OF_SITE = re.compile(
    r"SLURM_(CONF|CLUSTER_NAME|WORKING_CLUSTER|NODE_ALIASES|TOPOLOGY_.*|TASK_PID|PRIO_PROCESS|UMASK"
    r"|LAUNCH_NODE_IPADDR|SRUN_COMM_.*|STEP_LAUNCHER_PORT|RLIMIT_.*|SCRIPT_CONTEXT|CPU_BIND.*)"
)
# Slurm's programs pass these to each other. The manual pages do not list them as output.
INTERNAL = re.compile(
    r"SLURMD_(TRES_.*|DEBUG)|SLURM_(.*_PACK_GROUP_0|LABELIO|OPEN_MODE|GET_USER_ENV|HINT|MPI_TYPE"
    r"|NTASKS_PER_TRES|UNBUFFEREDIO|STD...?MODE|ACCTG_FREQ|NETWORK|WCKEY)"
)
# The site has defaults for these, so they count only if the script has the option.
DEFAULTS = {
    "SLURM_MEM_PER_CPU": "mem-per-cpu",
    "SLURM_JOB_ACCOUNT": "account",
    "SLURM_JOB_QOS": "qos",
}
GIVEN_FILES = {"hosts.txt": "n1\n", "input.txt": "said: old\n", "logs/old.log": "said: old\n"}


class Observation(NamedTuple):
    facts: Facts
    # Lines on the terminal or in files that the script has not printed itself.
    messages: list[str]


def joined(values: Iterable[str]) -> str:
    values = list(values)
    return values[0] if len(set(values)) == 1 else " | ".join(values)


def names_nodes(script: Script, place: str) -> bool:
    options = script.options(place)
    named = {"nodelist", "nodefile", "exclude", "constraint", "relative"} & set(options)
    return bool(named) or options.get("partition") == "big"


def gpus(record: Record) -> list[str]:
    return re.findall(r"(?<!-)\b\d+", record.get("CUDA_VISIBLE_DEVICES", ""))


def with_unbound_gpus(record: Record) -> Record:
    """With `--gpu-bind=none`, Slurm lists no GPUs, and a site's control groups hide the others."""
    own = ",".join(map(str, range(int(record.get("SLURM_GPUS_ON_NODE", 0)))))
    is_unbound = own and "none" in record.get("SLURMD_TRES_BIND", "").lower()
    return {"CUDA_VISIBLE_DEVICES": own, "SLURM_STEP_GPUS": own} | record if is_unbound else record


def without_choices(script: Script, record: Record, step: list[Record]) -> Record:
    """Hides which nodes and GPUs the scheduler has chosen."""
    label = record["label"]
    step = [it for it in step if it.get("SLURM_JOB_ID") == record.get("SLURM_JOB_ID")]
    used = sorted({gpu for it in step if it["host"] == record["host"] for gpu in gpus(it)})
    record = record | {"GPUs": ",".join(str(used.index(gpu)) for gpu in gpus(record)) or "none"}
    is_free = not names_nodes(script, "batch")
    if label != "batch" and record.get("SLURM_JOB_NODELIST") not in ("n0", "n1"):
        is_free = len({it["host"] for it in step}) == 1 and not names_nodes(script, label)
    for name, value in record.items():
        if name == "SLURM_SUBMIT_HOST":
            record[name] = value.replace("laptop", "n0")
        elif name == "SLURM_JOB_PARTITION":
            record[name] = value.split(",")[0]
        elif name in ("SLURM_JOB_GPUS", "SLURM_STEP_GPUS"):
            record[name] = re.sub(r"\d+", "N", value)
        elif name in ("SLURM_STEP_ID", "SLURM_STEPID") and script.texts("parallel"):
            record[name] = "N"
        elif is_free and value == record["node"]:
            record[name] = "NODE"
    return record


def of_processes(script: Script, label: str, records: list[Record]) -> Facts:
    step = [
        with_unbound_gpus(it) | {"node": it["host"]} for it in records if it.get("label") == label
    ]
    step.sort(
        key=lambda it: [it.get(f"SLURM_{k}", "").zfill(3) for k in ("ARRAY_TASK_ID", "PROCID")]
    )
    step = [without_choices(script, record, step) for record in step]
    facts = {f"{label} processes": str(len(step))} if step else {}
    if codes := sorted(it["code"] for it in records if it.get("failed") == label):
        facts[f"{label} exit"] = joined(codes)
    options = script.options() | script.options(label)
    for name in sorted({name for record in step for name in record}):
        is_default = name in DEFAULTS and DEFAULTS[name] not in options
        is_left_out = is_default or OF_SITE.fullmatch(name) or INTERNAL.fullmatch(name)
        if COMPARED.fullmatch(name) and not is_left_out:
            facts[f"{label} {name}"] = joined(record.get(name, UNSET) for record in step)
    return facts


def job_ids(job: str, records: list[Record]) -> dict[str, str]:
    ids = {job: "JOB"}
    for record in records:
        if index := record.get("SLURM_ARRAY_TASK_ID"):
            # Slurm gives the id of an array to the element that starts last.
            is_last = index == record.get("SLURM_ARRAY_TASK_MAX")
            ids.setdefault(record.get("SLURM_JOB_ID", job), "JOB" if is_last else f"JOB+{index}")
    return ids


def is_output(line: str) -> bool:
    return "said:" in line and not line.startswith("gpuvine:")


def observe(script: Script, way: str, result: dict[str, Any]) -> Observation:
    if not isinstance(result["exit"], int):
        return Observation({"accepted": "no answer"}, [])
    code, job, answer, shown, *probes = result["stdout"].split("\f")[:-1]
    records = [dict(re.findall(r"(?m)^(\w+)=(.*)", text)) for text in probes]
    ids, is_attached = job_ids(job, records), way == "run" and not script.detaches

    def general(text: str) -> str:
        text = text.replace(result["folder"], "DIR")
        return re.sub(r"\d{7,}", lambda number: ids.get(number[0], number[0]), text)

    files = result["files"].items()
    texts = {f"file {name}": text for name, text in files if GIVEN_FILES.get(name) != text}
    texts["terminal"] = f"{result['stderr']}\n{answer if is_attached else ''}"
    lines = [general(line) for text in texts.values() for line in text.splitlines()]
    messages = list(dict.fromkeys(line for line in lines if line and not is_output(line)))
    if not job and " runs on " not in result["stderr"]:
        return Observation(
            {"accepted": "no answer" if code == "124" else "no"}, messages + [answer]
        )

    if way == "slurm" and (never := re.search(r"Reason=(Partition|BadConstraints)\w*", shown)):
        return Observation({"accepted": "no"}, [f"error: waits for ever with {never[0]}"])

    facts = {"accepted": "yes"}
    for field in ("JobState", "TimeLimit"):
        facts[field] = joined(sorted(re.findall(rf"\b{field}=(\S+)", shown)))
    facts["exit"] = joined(sorted(re.findall(r"\bExitCode=(\d+)", shown)))
    if is_attached:
        facts["exit"] = code
    if script.waits and (begin := re.search(r"EligibleTime=(2099\S+)", shown)):
        facts["EligibleTime"] = begin[1]
    records = [{name: general(value) for name, value in it.items()} for it in records]
    for label in ["batch", *STEPS]:
        facts |= of_processes(script, label, records)
    for name, text in sorted(texts.items()):
        name = re.sub(r"\bn[01]\b", "NODE", general(name))
        output = [*facts.get(name, "").splitlines(), *filter(is_output, text.splitlines())]
        facts[name] = "\n".join(sorted(output))
    return Observation(facts, messages)
