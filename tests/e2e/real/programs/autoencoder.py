"""Trains with Lightning and DataLoader workers, and resumes from the newest checkpoint."""

import argparse
import os
from pathlib import Path

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint, OnExceptionCheckpoint
from pause import pause
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class AutoEncoder(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(16, 4), nn.ReLU(), nn.Linear(4, 16))

    def training_step(self, batch, index):
        (x,) = batch
        loss = nn.functional.mse_loss(self.layers(x), x)
        self.log("loss", loss)
        return loss

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.01)


class Pause(lightning.Callback):
    def on_train_batch_start(self, trainer, module, batch, index):
        if trainer.global_step == 9:
            trainer.logger.experiment.flush()
            pause(lambda: trainer.received_sigterm)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--epochs", type=int)
    parser.add_argument("--pause", action="store_true")
    args = parser.parse_args()

    newest = max(Path("runs").rglob("*.ckpt"), key=os.path.getmtime, default=None)
    print(f"resuming from {newest}" if newest else "starting", flush=True)
    lightning.seed_everything(0, workers=True)
    loader = DataLoader(TensorDataset(torch.randn(32, 16)), batch_size=8, num_workers=2)
    callbacks = [ModelCheckpoint(), OnExceptionCheckpoint("runs")]
    trainer = lightning.Trainer(
        default_root_dir="runs",
        max_epochs=args.epochs,
        log_every_n_steps=1,
        enable_progress_bar=False,
        enable_model_summary=False,
        callbacks=[*callbacks, Pause()] if args.pause and not newest else callbacks,
    )
    model = AutoEncoder()
    trainer.fit(model, loader, ckpt_path=newest)
    print("weights", nn.utils.parameters_to_vector(model.parameters()).tolist())


if __name__ == "__main__":
    main()
