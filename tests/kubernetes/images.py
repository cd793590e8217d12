"""Container images of programs of this machine. Nothing is pulled."""

import hashlib
import os
import pathlib
import subprocess

BUILD = pathlib.Path(__file__).parents[2] / "deploy/docker/build"


def build(program):
    """The name of an image with this program. Its tag is a hash, so another build has another image."""
    with open(program, "rb") as file:
        digest = hashlib.file_digest(file, "sha256")
    digest.update(BUILD.read_bytes())
    image = f"localhost/{pathlib.Path(program).name}:{digest.hexdigest()[:12]}"
    if subprocess.run(["podman", "image", "inspect", image], capture_output=True).returncode != 0:
        subprocess.run([BUILD, "--tag", image, program], env=os.environ | {"DOCKER": "podman"}, check=True)
    return image
