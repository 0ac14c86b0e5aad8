"""Runs the example's training, which pauses after step 6 unless it has resumed."""

import train
import transformers.trainer
from pause import pause


class Pause(transformers.TrainerCallback):
    def on_train_begin(self, args, state, control, **kwargs):
        self.has_resumed = state.global_step > 0

    def on_step_end(self, args, state, control, **kwargs):
        if state.global_step == 6 and not self.has_resumed:
            pause()


transformers.trainer.DEFAULT_CALLBACKS.append(Pause)
train.main()
