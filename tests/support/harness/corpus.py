"""Maintains the corpus: recorded runs of real stores, each an archive with the outline of its verdict beside it.

python -m tests.support.harness.corpus add NAME RUN_FOLDER
python -m tests.support.harness.corpus update
"""

import gzip
import io
import platform
import re
import sys
import tarfile
import tempfile
from pathlib import Path

from splitbrain.harness.runner.reanalysis import outline_verdict, reanalyze_run
from tests.support.source_tree import ROOT

CORPUS = ROOT / "tests/corpus"
SUFFIX = ".tar.xz"
KEPT_FILES = ("run.json", "run-log.json.gz", "*.jsonl", "checks/*", "nodes/*/*.log", "nodes/*/*.jsonl")
MACHINE_FOLDER = re.compile(
    rb"(?<![\w.])/(?:home|root|tmp|work|opt|mnt|srv)(?:/[\w.@+=-]+)*?(?=/nodes/|/[\w.@+=-]*[^\w.@+=/-]|[^\w.@+=/-])"
)


def list_names(corpus=CORPUS):
    return sorted(path.name.removesuffix(SUFFIX) for path in corpus.glob(f"*{SUFFIX}"))


def unpack(name, parent, corpus=CORPUS):
    with tarfile.open(corpus / f"{name}{SUFFIX}") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(parent / name)  # noqa: S202 - our own archive
    return parent / name


def outline(folder):
    return "\n".join([*outline_verdict(reanalyze_run(folder).current), ""])


def read_plain(path):
    return gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()


def anonymize(content):
    """Keeps the length, because a run refers to its logs by offsets. A library's folder tells its frames apart."""
    content = MACHINE_FOLDER.sub(lambda path: re.sub(rb"[^/]+", _blank_name, path[0]), content)
    return content.replace(platform.release().encode(), b"x" * len(platform.release()))


def _blank_name(name):
    is_standard = re.fullmatch(rb"lib|python3\.\d+|site-packages|\.cargo|registry", name[0])
    return name[0] if is_standard else b"x" * len(name[0])


def pack(name, folder, corpus=CORPUS):
    with tarfile.open(corpus / f"{name}{SUFFIX}", "w:xz") as archive:
        for path in sorted(path for pattern in KEPT_FILES for path in folder.glob(pattern)):
            content = anonymize(read_plain(path))
            if path.suffix == ".gz":
                content = gzip.compress(content, compresslevel=0, mtime=0)  # xz does better
            member = tarfile.TarInfo(str(path.relative_to(folder)))
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


def add(name, folder):
    pack(name, folder)
    with tempfile.TemporaryDirectory() as parent:
        result = reanalyze_run(unpack(name, Path(parent)))
        if (differences := result.list_differences()) or result.current.findings != result.original.findings:
            (CORPUS / f"{name}{SUFFIX}").unlink()
            sys.exit("\n".join([f"{name} was not added: its analysis differs from the live one", *differences]))
    update([name])


def update(names):
    for name in names:
        with tempfile.TemporaryDirectory() as parent:
            (CORPUS / f"{name}.txt").write_text(outline(unpack(name, Path(parent))))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["add", name, folder]:
            add(name, Path(folder))
        case ["update"]:
            update(list_names())
        case _:
            sys.exit(__doc__)
