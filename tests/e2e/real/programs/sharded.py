"""Trains with FSDP, and saves one shard for each process with `torch.distributed.checkpoint`."""

import argparse
import os
import shutil
import time
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=12)
parser.add_argument("--in-place", action="store_true", help="overwrite one checkpoint")
parser.add_argument("--slow", action="store_true", help="take seconds in the first attempt")
args = parser.parse_args()
is_slow = args.slow and os.environ.get("GPUVINE_ATTEMPT") == "1"


class Writer(dcp.FileSystemWriter):
    """One node after the other is late, so that a kill often falls into a save."""

    def write_data(self, plan, planner):
        if is_slow and step % 2 == dist.get_rank():
            time.sleep(0.7)
        return super().write_data(plan, planner)


def state():
    weights, moments = get_state_dict(model, optimizer)
    return {"weights": weights, "moments": moments, "step": step}


def checkpoints():
    """Nothing checks that these are whole, so an incomplete one makes the training fail."""
    return sorted(path for path in Path("runs").glob("*") if path.is_dir())


dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(16, 32), torch.nn.Tanh(), torch.nn.Linear(32, 2))
fully_shard(model, mesh=init_device_mesh("cpu", (dist.get_world_size(),)))
optimizer = torch.optim.Adam(model.parameters(), lr=0.01)

step = 0
if checkpoints():
    saved = state()
    dcp.load(saved, checkpoint_id=checkpoints()[-1])
    set_state_dict(
        model, optimizer, model_state_dict=saved["weights"], optim_state_dict=saved["moments"]
    )
    step = saved["step"]
print(f"starting at step {step}", flush=True)

while step < args.steps:
    step += 1
    torch.manual_seed(step * 10 + dist.get_rank())
    model(torch.randn(8, 16)).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()

    folder = "runs/last" if args.in_place else f"runs/step-{step:03}"
    dcp.save(state(), storage_writer=Writer(folder))
    if dist.get_rank() == 0:
        for old in checkpoints()[:-3]:
            shutil.rmtree(old)
    if is_slow:
        time.sleep(1.5)

weights = [parameter.full_tensor().tolist() for parameter in model.parameters()]
if dist.get_rank() == 0:
    Path("runs/weights").write_text(str(weights))
dist.destroy_process_group()
