"""Builds a guest's three disks. The root and the kernel's modules are cached; the project's is new at each boot."""

import hashlib
import lzma
import re
import shutil
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from splitbrain.harness.bootstrap import find_package_installers
from tests.guests.catalog import PYTHON, PYTHON_VERSION, ROOT_SUITE, Architecture, Guest
from tests.guests.debian_archive import DebianArchive
from tests.guests.host_tools import GuestError, run_tool

HERE = Path(__file__).resolve().parent
PROJECT = HERE.parents[1]
PROJECT_FOLDERS = [
    *("checker", "docker", "harness", "packaging", "raftnode", "requirements", "workloads"),
    *("tests/guests", "tests/support"),
]
ROOT_PACKAGES = [
    *("base-files", "bash", "busybox-static", "coreutils", "dash", "grep", "kmod", "libc-bin", "libdw1", "libstdc++6"),
    *("python3", "util-linux"),
]
TEST_LIBRARIES = ("iniconfig", "pluggy", "pytest", "pytest-timeout")
BOOT_MODULES = ("virtio_pci", "virtio_blk", "ext4")
INITRD_SCRIPT = """\
#!/busybox sh
set -e
for module in /*.ko; do /busybox insmod $module; done
/busybox mount -t devtmpfs dev /dev
/busybox mount -t ext4 /dev/vda /root
/busybox mkdir -p /root/usr/lib/modules /root/project
/busybox mount -t ext4 /dev/vdb /root/usr/lib/modules
/busybox mount -t ext4 /dev/vdc /root/project
exec /busybox switch_root /root /bin/busybox sh /project/tests/guests/inside/init.sh
"""


class ImageCache:
    """Keeps each image in a folder whose name has a digest of its ingredients."""

    def __init__(self, folder: Path, mirror: str) -> None:
        self._folder = folder
        self._mirror = mirror

    def prepare_root(self, architecture: Architecture) -> Path:
        """Returns a folder with `root.img` and `busybox`."""
        name = f"root-{ROOT_SUITE}-{architecture.name}"
        return self._build_once(name, (ROOT_PACKAGES, read_requirements()), partial(self._build_root, architecture))

    def prepare_kernel(self, guest: Guest) -> Path:
        """Returns a folder with `vmlinuz`, `initrd` and `modules.img`."""
        name = f"kernel-{guest.kernel_suite}-{guest.architecture.name}"
        return self._build_once(name, (BOOT_MODULES, INITRD_SCRIPT), partial(self._build_kernel, guest))

    def _build_once(self, name: str, ingredients: object, build: Callable[[Path, Path], None]) -> Path:
        folder = self._folder / f"{name}-{hashlib.sha256(repr(ingredients).encode()).hexdigest()[:8]}"
        if not folder.exists():
            print(f"downloading and building {folder}")
            self._folder.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=self._folder) as scratch:
                output = Path(scratch, "output")
                output.mkdir()
                build(Path(scratch), output)
                output.rename(folder)
        return folder

    def _build_root(self, architecture: Architecture, scratch: Path, output: Path) -> None:
        root = scratch / "root"
        archive = DebianArchive(scratch / "apt", self._mirror, ROOT_SUITE, architecture)
        archive.unpack_with_dependencies(ROOT_PACKAGES, root)
        libraries = root / "usr/local/lib" / PYTHON / "dist-packages"
        install_libraries(architecture, libraries, scratch)
        (libraries / "splitbrain.pth").write_text("/project/packaging\n")
        compile_bytecode(root / "usr/lib" / PYTHON, libraries)
        shutil.copy(root / "bin/busybox", output)
        make_disk(root, output / "root.img")

    def _build_kernel(self, guest: Guest, scratch: Path, output: Path) -> None:
        root, initrd = scratch / "root", scratch / "initrd"
        DebianArchive(scratch / "apt", self._mirror, guest.kernel_suite, guest.architecture).unpack_kernel(root)
        shutil.copy(next(path for path in root.rglob("vmlinuz*") if not path.is_symlink()), output / "vmlinuz")
        (modules,) = (root / "lib/modules").iterdir()
        run_tool("depmod", "--basedir", root, modules.name)
        make_disk(modules.parent, output / "modules.img")

        for name in ("dev", "root"):
            (initrd / name).mkdir(parents=True)
        commands = run_tool("modprobe", "-d", root, "-S", modules.name, "--all", "--show-depends", *BOOT_MODULES)
        for position, path in enumerate(dict.fromkeys(re.findall(r"insmod (.+\.ko\S*)", commands))):
            content = Path(path).read_bytes()
            (initrd / f"{position:02}.ko").write_bytes(lzma.decompress(content) if path.endswith(".xz") else content)
        shutil.copy(self.prepare_root(guest.architecture) / "busybox", initrd)
        (initrd / "init").write_text(INITRD_SCRIPT)
        (initrd / "init").chmod(0o755)
        names = "\n".join(path.name for path in initrd.iterdir())
        run_tool("cpio", "--create", "--format=newc", "-O", output / "initrd", cwd=initrd, stdin=names)


def read_requirements() -> str:
    """Returns the locked libraries of a run, and those of pytest."""
    test_entries = (PROJECT / "requirements/test.lock").read_text().replace("\\\n", "").splitlines()
    needed = [entry for entry in test_entries if entry.partition("==")[0] in TEST_LIBRARIES]
    return "\n".join([(PROJECT / "requirements/run.lock").read_text(), *needed])


def install_libraries(architecture: Architecture, target: Path, scratch: Path) -> None:
    uv = next((installer for installer in find_package_installers(PROJECT) if installer.is_uv), None)
    if uv is None:
        raise GuestError("uv is missing: type `./splitbrain --version`, which installs it")
    requirements = scratch / "requirements.txt"
    requirements.write_text(read_requirements())
    process = uv.install(
        f"--python-platform={architecture.machine}-manylinux_2_36",
        f"--python-version={PYTHON_VERSION}",
        f"--target={target}",
        f"--requirements={requirements}",
        "--only-binary=:all:",
        "--require-hashes",
        "--no-deps",
    )
    if process.returncode:
        raise GuestError(f"uv failed:\n{process.stdout}")


def build_project_disk(architecture: Architecture, job: str, scratch: Path) -> Path:
    """Returns a disk with the working tree, the compiled stores, and the shell command `job`."""
    project = scratch / "project"
    compile_bytecode(*(PROJECT / name for name in PROJECT_FOLDERS))
    for name in PROJECT_FOLDERS:
        shutil.copytree(PROJECT / name, project / name, symlinks=True)
    go_variables = {"GOARCH": architecture.name, "CGO_ENABLED": "0"}
    run_tool("go", "build", "-o", project / "go_store", HERE / "inside/go_store.go", **go_variables)
    run_tool(architecture.gcc, "-g", "-o", project / "native_store", HERE / "inside/native_store.c")
    (project / "job").write_text(job)
    run_tool("chmod", "-R", "a+rX", project)
    make_disk(project, scratch / "project.img")
    return scratch / "project.img"


def compile_bytecode(*folders: Path) -> None:
    """Saves the guest minutes. Bytecode does not depend on the processor."""
    run_tool(PYTHON, "-m", "compileall", "-q", "-x", "dist-packages/.*/tests/", *folders)


def make_disk(folder: Path, image: Path) -> None:
    """Makes a sparse image. Without a journal, it also lacks `orphan_file`, which the oldest kernel does not know."""
    run_tool("mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", "-d", folder, image, "4G")
