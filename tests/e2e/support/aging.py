"""A mesh whose clock can skip days, and whose disks can be small. It needs root and a debug build."""

import os
import shutil
import subprocess

from mesh import Mesh

# The clock of the program begins so far in the past, and stops skipping at the present.
DAYS_BEHIND = 400


class AgingMesh(Mesh):
    def __init__(self, root):
        super().__init__(root)
        (root / "bin").mkdir()
        program = root / "bin/gpuvine"
        try:
            program.hardlink_to(self.program)
        except OSError:
            shutil.copy(self.program, program)
        self.program = program
        self.clock = root / "bin/skipped-seconds"
        self.clock.touch()

    def skip(self, days):
        os.truncate(self.clock, self.clock.stat().st_size + days * 86_400)

    def is_behind(self):
        """Whether the times of new files are in the future for the program."""
        return self.clock.stat().st_size < DAYS_BEHIND * 86_400

    def mount(self, folder, size, mode):
        """Puts an empty disk of so many bytes at a folder."""
        folder.mkdir(exist_ok=True)
        options = f"size={size},mode={mode}"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "disk", folder], check=True)
