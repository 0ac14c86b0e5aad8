"""Gets a repository of Hugging Face into its cache. Prints the snapshot's folder, or why not."""

import re
import sys

try:
    import huggingface_hub as hub
except ImportError:
    sys.exit(3)

# Weights that a model with safetensors has a second time.
OTHER_FORMATS = [
    *("*.h5", "*.msgpack", "*.ot", "*.tflite", "*.onnx"),
    *("coreml/*", "onnx/*", "openvino/*", "original/*"),
]

LOG_IN = "log in with `hf auth login`, or set HF_TOKEN"
NOT_PUBLIC = "a project can name only public repositories; to use your token, type that option"
CAUSES = {
    "GatedRepoError": f"it is gated: accept its terms on huggingface.co, and {LOG_IN}",
    "RepositoryNotFoundError": f"there is no such model or data set; if it is private, {LOG_IN}",
    "RevisionNotFoundError": "it has no such revision",
}


def repeated(files: list[str]) -> list[str]:
    """Patterns for the weights of a model that are also there as safetensors."""
    twins = [
        re.fullmatch(r"(.*/|)(diffusion_pytorch_)?model([-_].*)?\.safetensors", it) for it in files
    ]
    bins = [f"{it[1]}{it[2] or 'pytorch_'}model*.bin*" for it in twins if it]
    return bins + OTHER_FORMATS if bins else []


def fetch(name: str, kind: str, revision: str, is_public: bool) -> str:
    token = False if is_public else None
    place = {"repo_id": name, "repo_type": kind, "revision": revision, "token": token}
    try:
        about = hub.repo_info(**place, timeout=20)
    except Exception as error:
        if type(error).__name__ in CAUSES or is_public:
            raise
        try:
            skipped = [*OTHER_FORMATS, "*pytorch_model*.bin*"] if kind == "model" else None
            return str(
                hub.snapshot_download(**place, local_files_only=True, ignore_patterns=skipped)
            )
        except OSError:
            raise error from None
    if is_public and about.gated:
        raise PermissionError(NOT_PUBLIC)
    ignored = repeated([it.rfilename for it in about.siblings]) if kind == "model" else None
    return str(hub.snapshot_download(**place, ignore_patterns=ignored))


def main(name: str, revision: str, allowed: str) -> None:
    if allowed == "public":
        CAUSES.update(GatedRepoError=NOT_PUBLIC, RepositoryNotFoundError=NOT_PUBLIC)
    kinds = ["model", "dataset"]
    if name.startswith("datasets/"):
        name, kinds = name.split("/", 1)[1], ["dataset"]
    causes = []
    for kind in kinds:
        try:
            print(fetch(name, kind, revision, allowed == "public"))
            return
        except Exception as error:  # noqa: BLE001
            causes.append(CAUSES.get(type(error).__name__) or " ".join(str(error).split())[:300])
            if type(error).__name__ != "RepositoryNotFoundError":
                break
    print(causes[-1] if causes[-1] in CAUSES.values() else causes[0])
    sys.exit(1)


main(*sys.argv[1:])
