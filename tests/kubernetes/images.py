"""Container images of programs of this machine. Nothing is pulled."""

import hashlib
import pathlib
import re
import shutil
import subprocess
import tempfile

LOADER = "/lib64/ld-linux-x86-64.so.2"
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"


def build(program):
    """The name of an image with this program, the libraries that it needs, CA certificates, and BusyBox for the tests.

    The tag is the hash of the program, so another build has another image.
    """
    program = pathlib.Path(program)
    with open(program, "rb") as file:
        image = f"localhost/{program.name}:{hashlib.file_digest(file, 'sha256').hexdigest()[:12]}"
    if subprocess.run(["docker", "image", "inspect", image], capture_output=True).returncode == 0:
        return image
    with tempfile.TemporaryDirectory() as root:
        fill(pathlib.Path(root), program)
        archive = subprocess.Popen(["tar", "-C", root, "--owner=0", "--group=0", "-c", "."], stdout=subprocess.PIPE)
        settings = [f'--change=ENTRYPOINT ["/bin/{program.name}"]', "--change=USER 10001:10001"]
        command = ["docker", "import", *settings, "-", image]
        subprocess.run(command, stdin=archive.stdout, check=True, capture_output=True)
        assert archive.wait() == 0, "tar failed"
    return image


def fill(root, program):
    for directory in ["bin", "etc", "tmp"]:
        (root / directory).mkdir()
    subprocess.run(["strip", "-o", root / "bin" / program.name, program], check=True)
    libraries = subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
    for path in {LOADER, CERTIFICATES, *re.findall(r"(/\S+) \(0x", libraries)}:
        copy = root / path.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
    (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
    shutil.copy("/bin/busybox", root / "bin/busybox")
    for tool in subprocess.run(["busybox", "--list"], capture_output=True, text=True, check=True).stdout.split():
        if not (root / "bin" / tool).exists():
            (root / "bin" / tool).symlink_to("busybox")
