"""Hugging Face's Trainer with several processes. Each of them saves its own random state."""

import argparse
import os
import time
from pathlib import Path

import torch
from transformers import (
    BertConfig,
    BertForSequenceClassification,
    Trainer,
    TrainerCallback,
    TrainingArguments,
    set_seed,
)
from transformers.trainer_utils import get_last_checkpoint

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=12)
parser.add_argument("--slow", action="store_true", help="take seconds in the first attempt")
options = parser.parse_args()


class Pace(TrainerCallback):
    def on_train_begin(self, args, state, control, **kwargs):
        print(f"starting at step {state.global_step}", flush=True)

    def on_step_begin(self, args, state, control, **kwargs):
        if options.slow and os.environ.get("GPUVINE_ATTEMPT") == "1":
            time.sleep(2)


set_seed(0)
config = BertConfig(vocab_size=50, hidden_size=24, num_hidden_layers=1, intermediate_size=32)
model = BertForSequenceClassification(config)
rows = [{"input_ids": torch.randint(50, (6,)), "label": row % 2} for row in range(1600)]
args = TrainingArguments(
    "runs",
    max_steps=options.steps,
    save_steps=1,
    save_total_limit=3,
    lr_scheduler_type="constant",
    use_cpu=True,
    ddp_backend="gloo",
    report_to="none",
)
trainer = Trainer(model, args, train_dataset=rows, callbacks=[Pace])

# On the CPU, Trainer loads the optimizer to `cpu:0`, which torch.load does not know.
torch.serialization.register_package(11, lambda _: None, lambda storage, _: storage)
Path("runs").mkdir(exist_ok=True)
trainer.train(resume_from_checkpoint=get_last_checkpoint("runs"))
if trainer.is_world_process_zero():
    weights = torch.nn.utils.parameters_to_vector(model.parameters())
    Path("runs/weights").write_text(str(weights.tolist()))
