"""Saves on SIGTERM with the lines of the manual. It waits for that at steps 5, 10 and 17."""

import os
from pathlib import Path

import lightning
import torch
from autoencoder import AutoEncoder
from lightning.pytorch.callbacks import ModelCheckpoint
from pause import pause
from torch.utils.data import DataLoader, TensorDataset


class Pause(lightning.Callback):
    def on_train_batch_start(self, trainer, module, batch, index):
        if trainer.global_step in (5, 10, 17):
            pause(lambda: trainer.received_sigterm)


lightning.seed_everything(0)
model = AutoEncoder()
loader = DataLoader(TensorDataset(torch.randn(32, 16)), batch_size=8)
saver = ModelCheckpoint("runs", save_on_exception=True)
trainer = lightning.Trainer(
    max_epochs=6, logger=False, enable_progress_bar=False, callbacks=[saver, Pause()]
)
newest = max(Path("runs").glob("*.ckpt"), key=os.path.getmtime, default=None)
trainer.fit(model, loader, ckpt_path=newest)
weights = torch.nn.utils.parameters_to_vector(model.parameters())
Path("runs/weights").write_text(str(weights.tolist()))
