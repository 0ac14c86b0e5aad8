"""Trains with DistributedDataParallel under torchrun, and resumes from its snapshot."""

import argparse
import os
import sys
from pathlib import Path

import torch
from pause import pause
from torch import distributed, nn

parser = argparse.ArgumentParser()
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--snapshot", type=Path, default="runs/snapshot.pt")
parser.add_argument("--pause", action="store_true")
args = parser.parse_args()

# Gloo greets from each process in any order. That goes to standard error, which is not compared.
sys.stdout = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)
distributed.init_process_group("gloo")
rank = distributed.get_rank()
torch.manual_seed(rank)
x = torch.randn(32, 8)
model = nn.Linear(8, 1)
start = 0
if args.snapshot.exists():
    snapshot = torch.load(args.snapshot)
    model.load_state_dict(snapshot["model"])
    start = snapshot["epochs"]
parallel = nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.SGD(parallel.parameters(), lr=0.1)
if rank == 0:
    print(f"starting at epoch {start}", flush=True)

for epoch in range(start, args.epochs):
    optimizer.zero_grad()
    loss = nn.functional.mse_loss(parallel(x), x.sum(1, keepdim=True))
    loss.backward()
    optimizer.step()
    if rank == 0:
        print(f"epoch {epoch}, loss {loss.item()}", flush=True)
        args.snapshot.parent.mkdir(exist_ok=True)
        torch.save({"model": model.state_dict(), "epochs": epoch + 1}, args.snapshot)
        if args.pause and epoch == 1:
            pause()
distributed.barrier()
distributed.destroy_process_group()
