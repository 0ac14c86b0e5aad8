"""The job in the pictures. It prints and writes what a training run would."""

import math
import sys
import time
from pathlib import Path

STEPS = 7

Path("checkpoints").mkdir()
Path("config.yaml").write_text("model: llama-3-8b\nlearning_rate: 2.0e-5\n")
print("\x1b[36mINFO\x1b[0m loaded 8.03B parameters, bf16, 52,002 examples", flush=True)
end = time.monotonic() + float(sys.argv[1].removeprefix("--seconds="))
for step in range(1_000_000):
    epoch, done = step // STEPS + 1, step % STEPS + 1
    loss = 0.6 + 1.9 * math.exp(-step / 70)
    bar = f"\x1b[35m{'━' * 5 * done}\x1b[90m{'━' * 5 * (STEPS - done)}\x1b[0m"
    print(f"\repoch {epoch:2} {bar} {done / STEPS:4.0%}  loss {loss:.3f}", end="", flush=True)
    if done == STEPS:
        print(f"  \x1b[32mval_loss {loss * 1.06:.3f}\x1b[0m", flush=True)
        Path(f"checkpoints/epoch-{epoch}.pt").write_bytes(bytes(1000))
        with Path("metrics.csv").open("a") as metrics:
            metrics.write(f"{epoch},{loss:.4f}\n")
    if time.monotonic() > end:
        break
    time.sleep(1)
