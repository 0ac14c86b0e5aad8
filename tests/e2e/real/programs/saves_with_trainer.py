"""Saves on SIGTERM with the lines of the manual. It waits for that at steps 3, 6 and 9."""

import shutil
from pathlib import Path

import torch
from pause import pause
from transformers import (
    BertConfig,
    BertForSequenceClassification,
    Trainer,
    TrainerCallback,
    TrainingArguments,
    set_seed,
)
from transformers.trainer_utils import get_last_checkpoint


class Pause(TrainerCallback):
    def on_optimizer_step(self, args, state, control, **kwargs):
        if state.global_step in (2, 5, 8):
            (saver,) = [
                it for it in trainer.callback_handler.callbacks if hasattr(it, "jit_manager")
            ]
            pause(lambda: saver.jit_manager.is_checkpoint_requested)


set_seed(0)
config = BertConfig(vocab_size=50, hidden_size=24, num_hidden_layers=1, intermediate_size=32)
model = BertForSequenceClassification(config)
rows = [{"input_ids": torch.randint(50, (6,)), "label": row % 2} for row in range(40)]
args = TrainingArguments("runs", max_steps=12, report_to="none", enable_jit_checkpoint=True)
trainer = Trainer(model, args, train_dataset=rows, callbacks=[Pause])

for mark in Path("runs").glob("*/checkpoint-is-incomplete.txt"):
    shutil.rmtree(mark.parent)
trainer.train(resume_from_checkpoint=get_last_checkpoint("runs"))
if trainer.state.global_step >= trainer.state.max_steps:
    weights = torch.nn.utils.parameters_to_vector(model.parameters())
    Path("runs/weights").write_text(str(weights.tolist()))
