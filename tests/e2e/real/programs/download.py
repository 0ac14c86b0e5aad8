"""Gets a model from the Hub, and says whether it was in the cache, and where it is."""

import sys
from pathlib import Path

from huggingface_hub import hf_hub_download, try_to_load_from_cache

model = sys.argv[1]
was_cached = try_to_load_from_cache(model, "model.safetensors") is not None
for name in ("config.json", "tokenizer.json", "tokenizer_config.json", "model.safetensors"):
    path = Path(hf_hub_download(model, name))
snapshot = path.parent.relative_to(Path.home())
print("cached" if was_cached else "downloaded", snapshot, path.stat().st_mtime_ns)
