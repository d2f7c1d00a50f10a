"""Builds a stand-in for each image that the Dockerfile and docker-compose.yml would pull.

The programs come from Debian, conda-forge and PyPI, through this machine's settings for debootstrap and pip, and
through `RESCIND_CONDA_MIRROR`. `stand_ins/Dockerfile` assembles them.

The stand-ins are built on Debian 13, with start scripts of their own:

- `python` and `postgres` are conda-forge's builds of the same versions.
- `temporalio/server` and `temporalio/ui` are Temporal's development server 1.31 and its Web UI, on SQLite.
- `temporalio/admin-tools` is Temporal's CLI, and a schema tool that only creates the databases.
- `versity/versitygw` is MinIO.
"""

import hashlib
import re
import shutil
import sys
from pathlib import Path

from rescind_dev._conda import ensure_pinned_package
from tests.deploy.offline.engine import Engine
from tests.deploy.runners import BUILD_STAGE, IMAGE_PACKAGES
from tests.install.environments import CONSTRAINTS, ROOT, run_command
from tests.support.compose_file import services
from tests.support.real_servers import find_minio

BASE_IMAGE = BUILD_STAGE.split()[0]
IMAGES = {BASE_IMAGE, *(service["image"] for service in services().values() if "image" in service)}
# What the project's Dockerfile and the stand-ins install with apt.
DEBIAN_PACKAGES = ("git", "openssh-client", "busybox", "nginx", "socat")
# For the project itself, and for dependencies that have no wheel.
BUILD_BACKENDS = ("hatchling", "setuptools", "wheel")


def bootstrap_debian(root: Path) -> None:
    """Install the base image's Debian release in `root`."""
    release = BASE_IMAGE.rpartition("-")[2]
    options = ("--variant=minbase", "--include=ca-certificates,netbase,tzdata")
    # In a mount namespace, an interrupted run leaves nothing mounted.
    run_command("unshare", "--mount", "debootstrap", *options, release, root, cwd=root.parent)
    run_command("chroot", root, "apt-get", "clean", cwd=root)


def download_debian_packages(root: Path, names: tuple[str, ...], target: Path) -> Path:
    """Create an apt repository in `target` with these packages, and the dependencies that `root` lacks."""
    options = ("--yes", "--download-only", "--no-install-recommends")
    run_command("chroot", root, "apt-get", "install", *options, *names, cwd=root)
    target.mkdir()
    entries = []
    for downloaded in root.glob("var/cache/apt/archives/*.deb"):
        package = downloaded.rename(target / downloaded.name)
        fields = run_command("dpkg-deb", "--field", package, cwd=target)
        digest = hashlib.sha256(package.read_bytes()).hexdigest()
        entries.append(
            f"{fields}Filename: ./{package.name}\nSize: {package.stat().st_size}\nSHA256: {digest}\n"
        )
    (target / "Packages").write_text("\n".join(entries))
    return target


def build_stand_ins(engine: Engine, root: Path, context: Path) -> None:
    """Give the engine each of `IMAGES`, on the Debian in `root`. `context` is a new folder for their files."""
    python = ensure_pinned_package("python", _find_series("python"))
    postgres = ensure_pinned_package("postgresql", _find_series("postgres"))
    shutil.copytree(Path(__file__).with_name("stand_ins"), context)
    shutil.copytree(python, context / "python", symlinks=True)
    shutil.copytree(postgres, context / "postgres", symlinks=True)
    shutil.copy(ensure_pinned_package("temporalio-cli", "1.7.0") / "bin/temporal", context)
    shutil.copy(find_minio(), context)
    download_debian_packages(root, DEBIAN_PACKAGES, context / "debs")
    _download_wheels(context / "python/bin/python", context / "wheels")

    import_debian = "tar --create --exclude='./var/lib/apt/lists/*_*' . | docker import - stand-in-debian"
    engine.run("bash", "-o", "pipefail", "-c", import_debian, cwd=root)
    prefixes = (f"--build-arg=PYTHON_PREFIX={python}", f"--build-arg=POSTGRES_PREFIX={postgres}")
    for image in sorted(IMAGES):
        stage = image.partition(":")[0].rpartition("/")[2]
        engine.run("docker", "build", f"--target={stage}", f"--tag={image}", *prefixes, context)


def _find_series(name: str) -> str:
    """Return an image's version without its patch number, because conda-forge publishes a patch later."""
    (version,) = re.findall(rf"(?m)^{name}:([\d.]+)", "\n".join(IMAGES))
    return version.rpartition(".")[0]


def _download_wheels(python: Path, target: Path) -> None:
    pip = (sys.executable, "-m", "pip", "--python", python, "--disable-pip-version-check")
    options = ("--constraint", CONSTRAINTS, "--dest", target)
    run_command(*pip, "download", *options, *IMAGE_PACKAGES, *BUILD_BACKENDS, cwd=ROOT)
